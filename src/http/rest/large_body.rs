//! Reads large request bodies (values and commands) from authenticated clients.

use std::future::poll_fn;
use std::pin::Pin;

use axum::body::HttpBody;
use axum::extract::{FromRequest, Request};
use bytes::{Bytes, BytesMut};

use super::super::room::HeldRoom;
use super::failure::HttpRefusal;
use super::Node;

/// Bytes of a value, or of all commands of a request.
pub(super) const LARGE_BODY_BYTES_MAX: usize = 8 << 20;

/// A raw body and its share of the memory budget.
pub(super) struct LargeBody {
    pub bytes: Bytes,
    pub room: HeldRoom,
}

impl FromRequest<Node> for LargeBody {
    type Rejection = HttpRefusal;

    async fn from_request(request: Request, _: &Node) -> Result<Self, HttpRefusal> {
        read_body(request, LARGE_BODY_BYTES_MAX).await
    }
}

/// Reads a body of at most `bytes_max`.
pub(super) async fn read_body(
    request: Request,
    bytes_max: usize,
) -> Result<LargeBody, HttpRefusal> {
    let too_long = || HttpRefusal::too_large(format!("the body is longer than {bytes_max} bytes"));
    let mut body = request.into_body();
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_long());
    }
    let mut room = HeldRoom::default();
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let frame = frame.map_err(|error| {
            HttpRefusal::invalid(format!("cannot read the request body: {error}"))
        })?;
        let Ok(piece) = frame.into_data() else {
            continue;
        };
        if first.len() + all.len() + piece.len() > bytes_max {
            return Err(too_long());
        }
        room.grow(piece.len()).map_err(|_| no_room())?;
        // Usually there is a single chunk, which need not be copied.
        match first.is_empty() && all.is_empty() {
            true => first = piece,
            false => {
                all.extend_from_slice(&std::mem::take(&mut first));
                all.extend_from_slice(&piece);
            }
        }
    }
    let bytes = match all.is_empty() {
        true => first,
        false => all.freeze(),
    };
    Ok(LargeBody { bytes, room })
}

fn no_room() -> HttpRefusal {
    let reason = "too many large requests and responses are in progress; retry later";
    HttpRefusal::unavailable(reason)
}
