//! Translates the replies to commands into responses of memcached's binary protocol.

use ringfort_protocol::memcached::{BinaryCommand, BinaryHeader, BinaryStatus, StoreMode};
use ringfort_protocol::parse_i64;
use ringfort_protocol::replies::Frame;

use super::answered::ItemAnswer;
use super::read::Whole;
use super::stats::{self, ItemNode};

/// Appends the response, if there is one. `text` is the key of a get, or the body of a fixed
/// response.
#[inline]
pub(super) fn write(
    header: BinaryHeader,
    (answer, text): (ItemAnswer, &[u8]),
    reply: Frame,
    node: &ItemNode,
    out: &mut Vec<u8>,
) {
    let (command, is_quiet) = header.command();
    let (status, cas, value) = match (answer, command, reply) {
        (ItemAnswer::Status(status), ..) => (status, 0, text),
        (_, BinaryCommand::Get { with_key } | BinaryCommand::GetAndTouch { with_key }, _) => {
            return write_item(header, if with_key { text } else { b"" }, reply, out);
        }
        (_, BinaryCommand::Touch, _) => return write_item(header, b"", reply, out),
        (ItemAnswer::Servers, _, Frame::Bulk(config)) => {
            return header.respond(BinaryStatus::Success, 0, [&[0; 4], b"", config], out);
        }
        (ItemAnswer::Stats(group), _, Frame::Bulk(_) | Frame::Int(_)) => {
            let mut stat = |name: &str, value: &str| {
                let body = [b"", name.as_bytes(), value.as_bytes()];
                header.respond(BinaryStatus::Success, 0, body, out);
            };
            stats::report(group, reply, node, &mut stat);
            (BinaryStatus::Success, 0, &b""[..])
        }
        (ItemAnswer::Count, _, Frame::Bulk(_)) if is_quiet => return,
        (ItemAnswer::Count, _, Frame::Bulk(item)) => {
            let item = Whole::read(item).unwrap_or_default();
            let number = unsigned(item.string).to_be_bytes();
            return header.respond(
                BinaryStatus::Success,
                item.version,
                [b"", b"", &number],
                out,
            );
        }
        (ItemAnswer::Login, _, Frame::Status(_)) => {
            (BinaryStatus::Success, 0, &b"Authenticated"[..])
        }
        (_, _, Frame::Error(error)) => return write_error(header, error, out),
        (_, _, Frame::Status(said)) if said.starts_with(b"STORED ") => {
            let cas = unsigned(&said[b"STORED ".len()..]);
            (BinaryStatus::Success, cas, &b""[..])
        }
        _ => {
            let status = status_of(command, reply);
            (status, 0, status.message().as_bytes())
        }
    };
    if !is_quiet || status != BinaryStatus::Success {
        header.respond(status, cas, [b"", b"", value], out);
    }
}

#[inline]
fn unsigned(digits: &[u8]) -> u64 {
    let large = || std::str::from_utf8(digits).ok()?.parse().ok();
    let number = parse_i64(digits).map(|number| number as u64);
    number.or_else(large).unwrap_or(0)
}

fn status_of(command: BinaryCommand, reply: Frame) -> BinaryStatus {
    match (command, reply) {
        (_, Frame::Status(b"OK") | Frame::Int(1)) => BinaryStatus::Success,
        (_, Frame::Status(b"EXISTS")) => BinaryStatus::Exists,
        (BinaryCommand::Store(StoreMode::Add), Frame::Status(b"NOT_STORED")) => {
            BinaryStatus::Exists
        }
        (BinaryCommand::Store(StoreMode::Append | StoreMode::Prepend), _) => {
            BinaryStatus::NotStored
        }
        _ => BinaryStatus::NotFound,
    }
}

/// The response to a get or touch. `key` is empty unless the client has asked for it.
#[inline]
fn write_item(header: BinaryHeader, key: &[u8], reply: Frame, out: &mut Vec<u8>) {
    let (_, is_quiet) = header.command();
    match reply {
        Frame::Bulk(item) => {
            let item = Whole::read(item).unwrap_or_default();
            let body = [&item.flags().to_be_bytes(), key, item.string];
            header.respond(BinaryStatus::Success, item.version, body, out);
        }
        // A failure counts as a miss too. Dalli would take an error for the end of its multi-get,
        // and then read the remaining values as the responses to later requests.
        _ if is_quiet => {}
        Frame::Error(error) => write_error(header, error, out),
        _ => {
            let status = BinaryStatus::NotFound;
            let message = if key.is_empty() { status.message() } else { "" };
            header.respond(status, 0, [b"", key, message.as_bytes()], out);
        }
    }
}

/// Uses memcached's message where it has one, and ringfort's otherwise.
#[cold]
fn write_error(header: BinaryHeader, error: &[u8], out: &mut Vec<u8>) {
    let standard = |status: BinaryStatus| (status, status.message().as_bytes());
    let (status, message) = match error.split(|byte| *byte == b' ').next() {
        _ if header.command().0 == BinaryCommand::SaslAuth => standard(BinaryStatus::AuthError),
        Some(b"CLIENT_ERROR") => standard(BinaryStatus::NotANumber),
        Some(b"OOM") => standard(BinaryStatus::OutOfMemory),
        Some(b"NOAUTH" | b"NOPERM") => (BinaryStatus::AuthError, error),
        _ => (
            BinaryStatus::InternalError,
            error.strip_prefix(b"ERR ").unwrap_or(error),
        ),
    };
    header.respond(status, 0, [b"", b"", message], out);
}
