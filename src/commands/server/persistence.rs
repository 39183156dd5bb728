//! On-demand snapshots, and shutdown.

use ringfort_protocol::Reply;
use ringfort_settings::Durability;

use super::super::{Call, CommandError, CommandResult, Host, Session};
use crate::framework::host::{Pending, Shutdown};

/// The node writes the reply, including the error if a snapshot is already in progress.
pub fn save(session: &mut Session, host: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    check_has_disk(host)?;
    session.pending = Some(Pending::Save);
    Ok(())
}

pub fn bgsave(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() == 2 && call.is_word(1, "CANCEL") {
        return Err(CommandError::new(
            "ERR BGSAVE CANCEL is not supported: snapshots do not fork, and the log needs them to stay short",
        ));
    }
    if call.len() > 2 || call.len() == 2 && !call.is_word(1, "SCHEDULE") {
        return Err(CommandError::Syntax);
    }
    check_has_disk(host)?;
    if !host.begin_snapshot() {
        return Err(CommandError::new("ERR Background save already in progress"));
    }
    reply.simple("Background saving started");
    Ok(())
}

pub fn bgrewriteaof(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_has_disk(host)?;
    if !host.begin_snapshot() {
        return Err(CommandError::new(
            "ERR Background append only file rewriting already in progress",
        ));
    }
    reply.simple("Background append only file rewriting started");
    Ok(())
}

pub fn lastsave(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    reply.int((host.report().log.last_snapshot.0 / 1_000) as i64);
    Ok(())
}

pub fn shutdown(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let mut wanted = Shutdown::default();
    let (mut abort, mut is_safe) = (false, false);
    for at in 1..call.len() {
        match () {
            () if call.is_word(at, "NOSAVE") && wanted.save != Some(true) => {
                wanted.save = Some(false)
            }
            () if call.is_word(at, "SAVE") && wanted.save != Some(false) => {
                wanted.save = Some(true)
            }
            () if call.is_word(at, "NOW") => wanted.now = true,
            () if call.is_word(at, "FORCE") => wanted.force = true,
            // Valkey's options for what a node does unless NOW is given.
            () if call.is_word(at, "SAFE") || call.is_word(at, "FAILOVER") => is_safe = true,
            () if call.is_word(at, "ABORT") => abort = true,
            () => return Err(CommandError::Syntax),
        }
    }
    if !abort {
        if wanted.save == Some(true) && !wanted.force {
            check_has_disk(host)?;
        }
        wanted.now &= !is_safe;
        session.pending = Some(Pending::Shutdown(wanted));
        return Ok(());
    }
    if wanted != Shutdown::default() || is_safe {
        return Err(CommandError::Syntax);
    }
    if !host.abort_shutdown() {
        return Err(CommandError::new("ERR No shutdown in progress."));
    }
    reply.ok();
    Ok(())
}

/// A node without durability loads nothing when it starts, so it cannot save.
fn check_has_disk(host: &dyn Host) -> CommandResult {
    match host.settings().startup().durability {
        Durability::None => Err(CommandError::new(
            "ERR this node runs with durability none, and keeps no keys on disk. Use `ringfort backup` to save them",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing_host::FakeConnection;

    /// SAVE answered OK, and the next start had no keys.
    #[test]
    fn a_node_without_durability_refuses_to_save() {
        let mut connection = FakeConnection::with_flags(&[("profile", "cache")]);
        for line in [
            "SAVE",
            "BGSAVE",
            "BGSAVE SCHEDULE",
            "BGREWRITEAOF",
            "SHUTDOWN SAVE",
        ] {
            assert!(connection.run(line).contains("durability none"), "{line}");
            assert_eq!(connection.session.pending, None);
        }
        for line in ["SHUTDOWN", "SHUTDOWN SAVE FORCE"] {
            assert_eq!(connection.run(line), "");
            assert!(connection.session.pending.take().is_some());
        }
    }
}
