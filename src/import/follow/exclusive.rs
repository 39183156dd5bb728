//! Keeps other clients from writing to a cluster that a live import fills, because the source would overwrite their writes.

use std::sync::Arc;

use super::state::ConnectTo;
use crate::link::{Answer, LinkError, ServerLink};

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

/// Makes all nodes refuse the writes of other clients, or accept them again. Costs nothing if they do already.
pub(super) fn set(link: &mut ServerLink, is_on: bool) -> Result<(), LinkError> {
    ask(link, if is_on { b"BEGIN" } else { b"END" })
}

fn ask(link: &mut ServerLink, word: &[u8]) -> Result<(), LinkError> {
    match link.ask(&[b"RF.IMPORT", word])? {
        // A node of an earlier release refuses no writes.
        Answer::Error(error) if error.starts_with("ERR unknown") => Ok(()),
        Answer::Error(error) if error.starts_with("NOPERM") => Err(LinkError::Io(
            std::io::Error::other("a live import needs a user that may run REPLICAOF"),
        )),
        Answer::Error(error) => Err(LinkError::Io(std::io::Error::other(error))),
        _ => Ok(()),
    }
}
