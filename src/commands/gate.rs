//! The permission checks that the node makes before it runs a command.

use crate::connection::client_line::own_info;
use std::net::IpAddr;

use ringfort_protocol::{Args, Proto};
use ringfort_settings::DebugCommand;

use crate::acl::{Denied, User};
use crate::acl_log::DeniedAttempt;
use crate::framework::registry::Registered;
use crate::framework::spec::{Command, CommandFamily, Flags};
use crate::generic::sort_refusal;
use crate::{registry, Call, CommandError, Host, Session};

const NO_AUTH: &str = "NOAUTH Authentication required.";

const NO_DEBUG: &str = "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", \
    you can run it from a local connection, otherwise you need to set this option in the configuration file, \
    and then restart the server.";

/// Why this session may not run this command; `None` if it may.
#[inline]
pub fn refusal(command: &Command, session: &Session, host: &dyn Host) -> Option<CommandError> {
    if !session.authenticated && !command.flags.has(Flags::NO_AUTH) {
        return Some(CommandError::new(NO_AUTH));
    }
    if command.flags.has(Flags::DEBUG) && !debug_allowed(session, host) {
        return Some(CommandError::new(NO_DEBUG));
    }
    if !is_known_to_all(command, host) {
        return Some(CommandError::new(format!(
            "ERR '{}' has to wait until all nodes of the cluster run this version",
            command
                .stands_for
                .unwrap_or(command.name)
                .to_ascii_lowercase()
        )));
    }
    None
}

/// The ACL error for this call, or `None` if the user may make it. Needed only if the session [is
/// limited](Session::is_limited).
pub fn denial(
    command: &'static Registered,
    args: &Args,
    session: &Session,
    host: &dyn Host,
) -> Option<CommandError> {
    let user = session.user.as_ref().filter(|_| session.is_limited)?;
    match user.check(command, args, session.database) {
        Err(denied) => Some(refused(denied, (command, args), session, host)),
        Ok(()) => patterns_refusal(user, command, args, session.database),
    }
}

/// SORT's BY and GET read keys that the caller does not name, so they require read access to all keys.
pub fn patterns_refusal(
    user: &User,
    command: &'static Registered,
    args: &Args,
    database: u16,
) -> Option<CommandError> {
    let reads_more = command.command.more_keys.is_some();
    let refusal = sort_refusal(args).filter(|_| reads_more)?;
    let may = user.reads_all_keys(command, args, database);
    (!may).then(|| CommandError::new(refusal))
}

#[cold]
fn refused(
    denied: Denied,
    (command, args): (&'static Registered, &Args),
    session: &Session,
    host: &dyn Host,
) -> CommandError {
    host.count_denied(Some(denied.what));
    let reason = (denied.what.name(), session.queue.is_some());
    let object = denied.object(command, args);
    note_denied(session, host, reason, (&object, session.user_name()));
    match &session.user {
        Some(user) => denied.error(user, command),
        None => CommandError::new(NO_AUTH),
    }
}

/// Records a denial in ACL LOG: the reason, whether it happened inside MULTI, the object and the user.
#[cold]
pub(crate) fn note_denied(
    session: &Session,
    host: &dyn Host,
    (reason, is_queued): (&'static str, bool),
    (object, username): (&[u8], &[u8]),
) {
    let command = registry().by_id.get(session.last_command);
    let command = command.map_or("", |registered| &registered.full_name);
    let client = own_info(session, host, command);
    let attempt = DeniedAttempt {
        reason,
        context: if is_queued { "multi" } else { "toplevel" },
        object: object.to_vec(),
        username: username.to_vec(),
    };
    let log = host.acl_log().lock();
    let mut log = log.unwrap_or_else(std::sync::PoisonError::into_inner);
    log.record(attempt, client.trim_end().to_string(), host.now());
}

/// The error for a write while a live import keeps the cluster equal to its source. Search indexes are not imported, so they may be
/// defined meanwhile. A script fails at its first write.
#[cold]
pub fn import_refusal(command: &Registered, args: &Args) -> Option<CommandError> {
    let spec = command.command;
    let writes = match spec.family {
        CommandFamily::Search => spec.name == "FT.DROPINDEX" && args.len() > 2,
        _ if spec.is_scripting() && command.runs_on_groups => false,
        _ => command.is_write || spec.flags.has(Flags::WRITE) || spec.stands_for == Some("FLUSHDB"),
    };
    writes.then(|| CommandError::new(crate::cluster::port::READ_ONLY))
}

/// Whether every node of the cluster supports the command.
#[inline]
pub fn is_known_to_all(command: &Command, host: &dyn Host) -> bool {
    command.semantics <= Call::SEMANTICS_FIRST || command.semantics <= host.semantics()
}

/// The error for a command that a subscribed connection may not run, or `None` if it is allowed. In RESP2, a reply
/// would be indistinguishable from a message. A connection that only runs MONITOR may use any command that does not
/// touch data.
#[cold]
pub fn subscriber_refusal(command: &Registered, session: &Session) -> Option<CommandError> {
    let is_allowed = session.proto == Proto::Resp3
        || !session.subscribed.is_to_channels()
        || command.command.flags.has(Flags::PUSHES)
        || ["ping", "quit", "reset"].contains(&&*command.full_name);
    let text = || {
        format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.full_name
        )
    };
    if !is_allowed {
        return Some(CommandError::new(text()));
    }
    let is_monitor = session.subscribed.is_monitor();
    (is_monitor && turns_to_data(command)).then_some(CommandError::new(
        "ERR Replica can't interact with the keyspace",
    ))
}

/// Whether the command reads or writes data, or must be propagated to other nodes.
fn turns_to_data(command: &Registered) -> bool {
    let flags = command.command.flags;
    flags.has(Flags::READONLY)
        || flags.has(Flags::WRITE)
        || command.command.is_scripting() && command.runs_on_groups
        || ["publish", "spublish"].contains(&&*command.full_name)
}

fn debug_allowed(session: &Session, host: &dyn Host) -> bool {
    match host.settings().startup().enable_debug_command {
        DebugCommand::No => false,
        DebugCommand::Yes => true,
        DebugCommand::Local => is_local(&session.address),
    }
}

/// Whether the address is a loopback `ip:port` or the path of a Unix socket.
pub fn is_local(address: &str) -> bool {
    if address.starts_with('/') {
        return true;
    }
    let ip = address.rsplit_once(':').map_or(address, |(ip, _)| ip);
    let ip = ip.trim_start_matches('[').trim_end_matches(']');
    ip.parse()
        .is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;
    use crate::testing_host::FakeConnection;

    #[test]
    fn loopback_is_local_in_all_its_forms() {
        for local in [
            "127.0.0.1:1",
            "127.3.2.1:1",
            "[::1]:1",
            "::1:1",
            "[::ffff:127.0.0.1]:1",
        ] {
            assert!(is_local(local), "{local}");
        }
        for remote in ["10.0.0.1:1", "[fe80::1]:1", "", "x:1"] {
            assert!(!is_local(remote), "{remote}");
        }
    }

    #[test]
    fn debug_follows_its_setting() {
        for (setting, address, allowed) in [
            ("no", "127.0.0.1:1", false),
            ("yes", "10.0.0.1:1", true),
            ("local", "127.0.0.1:1", true),
            ("local", "10.0.0.1:1", false),
        ] {
            let mut connection = FakeConnection::with_flags(&[("enable-debug-command", setting)]);
            connection.session.address = address.into();
            let reply = connection.run("DEBUG SET-ACTIVE-EXPIRE 1");
            assert_eq!(reply == "+OK", allowed, "{setting} {address}: {reply}");
            assert!(allowed || reply.starts_with("-ERR DEBUG command not allowed."));
        }
    }

    #[test]
    fn a_command_that_old_nodes_do_not_know_waits_for_the_last_of_them() {
        let mut connection = FakeConnection::new();
        connection.host.semantics = Call::SEMANTICS_FIRST;
        assert_eq!(
            connection.run("PFADD k a"),
            "-ERR 'pfadd' has to wait until all nodes of the cluster run this version"
        );
        assert_eq!(connection.run("PING"), "+PONG");
        let is_refused = |connection: &FakeConnection| {
            let command = registry().find(b"pfadd").unwrap().command;
            refusal(command, &connection.session, &connection.host).is_some()
        };
        assert!(is_refused(&connection));
        connection.host.semantics = Call::SEMANTICS_NEWEST;
        assert!(!is_refused(&connection));
    }

    #[test]
    fn without_a_password_only_logging_in_is_allowed() {
        let mut connection = FakeConnection::with_flags(&[("requirepass", "secret")]);
        connection.session.authenticated = false;
        assert_eq!(connection.run("PING"), "-NOAUTH Authentication required.");
        assert_eq!(connection.run("AUTH secret"), "+OK");
        assert_eq!(connection.run("PING"), "+PONG");
    }
}
