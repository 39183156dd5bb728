//! Keeps other clients from writing to a cluster that a live import fills, because the source would overwrite their writes.

use std::sync::Arc;

use super::state::ConnectTo;
use crate::link::{Answer, LinkError, ServerLink};

pub(super) const UNSUPPORTED: &str = "a live import is refused until all nodes are upgraded";

/// Connections that may write during a live import.
pub fn as_importer(connect: ConnectTo) -> ConnectTo {
    Arc::new(move || {
        let mut link = ServerLink::new(connect()?);
        ask(&mut link, b"WRITER").map_err(|error| match error {
            LinkError::Io(error) => error.to_string(),
            error => error.to_string(),
        })?;
        Ok(link.into_stream())
    })
}

/// Makes all nodes refuse the writes of other clients. Costs nothing if they do already. Returns false if some cannot.
pub(super) fn begin(link: &mut ServerLink) -> Result<bool, LinkError> {
    ask(link, b"BEGIN")
}

/// Lets other clients write again.
pub(super) fn end(link: &mut ServerLink) -> Result<(), LinkError> {
    ask(link, b"END").map(drop)
}

/// Returns false if the cluster has nodes of an earlier release.
fn ask(link: &mut ServerLink, word: &[u8]) -> Result<bool, LinkError> {
    match link.ask(&[b"RF.IMPORT", word])? {
        Answer::Error(error)
            if error.starts_with("ERR unknown") || error.ends_with(UNSUPPORTED) =>
        {
            Ok(false)
        }
        Answer::Error(error) if error.starts_with("NOPERM") => Err(LinkError::Io(
            std::io::Error::other("a live import needs a user that may run REPLICAOF"),
        )),
        Answer::Error(error) => Err(LinkError::Io(std::io::Error::other(error))),
        _ => Ok(true),
    }
}
