//! The audit log: failed logins, flushes, and changes of users, settings and nodes, each with user
//! and address. Exactly these log lines have the field `audit`. They never hold passwords or
//! hashes.

use ringfort_cluster::topology::Node;
use ringfort_commands::audit::{change_of, text_of_words, ScriptFlush};
use ringfort_commands::{Registered, Session};
use ringfort_protocol::Args;
use ringfort_settings::{find, Named};
use ringfort_store::Timestamp;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use crate::api::{OperatorAnswer, OperatorRequest};

#[derive(Clone, Copy)]
pub struct Actor<'a> {
    pub user: &'a [u8],
    pub from: &'a str,
}

impl<'a> Actor<'a> {
    pub fn of(session: &'a Session) -> Self {
        Self {
            user: session.user_name(),
            from: &session.address,
        }
    }

    fn name(self) -> String {
        text_of_words([self.user].into_iter())
    }
}

/// `is_last` means that further failures will be suppressed for a while.
pub(crate) fn login_failed(name: Option<&[u8]>, from: &str, is_last: bool) {
    let user = name.map(|user| Actor { user, from }.name());
    let text = match is_last {
        false => "a login failed",
        true => "a login failed; further failures are not logged for up to a minute",
    };
    tracing::warn!(audit = "login", user, from, "{text}");
}

pub(crate) fn certificate_refused(from: &str, reason: &str, is_last: bool) {
    let text = match is_last {
        false => "a client without a valid certificate was refused",
        true => "a client without a valid certificate was refused; further refusals are not logged for up to a minute",
    };
    tracing::warn!(audit = "login", from, reason, "{text}");
}

/// Logs a command that has run, if it changed users or settings.
pub fn commanded(actor: Actor, command: &Registered, args: &Args) {
    if let Some((what, text)) = change_of(command, args) {
        let (user, from) = (actor.name(), actor.from);
        tracing::info!(
            audit = what,
            user,
            from,
            command = text,
            "{what} were changed"
        );
    }
}

/// A memcached client has ordered a flush for this Unix time.
pub fn flush_ordered(actor: Actor, at_ms: u64) {
    let (user, from, command) = (actor.name(), actor.from, "flush_all");
    tracing::info!(
        audit = "data",
        user,
        from,
        command,
        at_ms,
        "a flush was scheduled"
    );
}

pub(crate) fn script_flushed(flush: &ScriptFlush, has_backup_log: bool) {
    let actor = Actor {
        user: &flush.user,
        from: &flush.from,
    };
    flushes(
        actor,
        &flush.command,
        flush.database,
        flush.at,
        has_backup_log,
    );
}

/// Logs a FLUSHALL, FLUSHDB or SWAPDB that runs at `now` or later. The millisecond before that has
/// the old data.
pub(crate) fn flushes(
    actor: Actor,
    command: &str,
    database: u16,
    now: Timestamp,
    has_backup_log: bool,
) {
    let before = i128::from(now.0.saturating_sub(1)) * 1_000_000;
    let before = OffsetDateTime::from_unix_timestamp_nanos(before).ok();
    let hint = match has_backup_log {
        true => "; the backup log has the previous data at restore_at",
        false => "",
    };
    let restore_at = before.and_then(|before| before.format(&Rfc3339).ok());
    let (user, from) = (actor.name(), actor.from);
    tracing::info!(
        audit = "data",
        user,
        from,
        command,
        database,
        restore_at = restore_at.unwrap_or_default(),
        "databases flushed or swapped{hint}"
    );
}

pub fn stopped(actor: Actor) {
    let (user, from) = (actor.name(), actor.from);
    tracing::info!(
        audit = "nodes",
        user,
        from,
        order = "shutdown",
        "shutdown requested"
    );
}

/// Logs a new member. It was admitted by the cluster secret or a certificate, not by a user.
pub fn joined(node: &Node) {
    let from = format!("{}:{}", node.host, node.peer_port);
    let node = node.id.to_string();
    tracing::info!(
        audit = "nodes",
        from,
        order = "join",
        node,
        "a node has joined the cluster"
    );
}

/// Logs an admin API request, unless it is read-only.
pub fn ordered(actor: Actor, request: &OperatorRequest, answer: &OperatorAnswer) {
    if !request.changes() {
        return;
    }
    let (user, from) = (actor.name(), actor.from);
    let order = order_of(request);
    let audit = match request {
        OperatorRequest::Configure { .. } => "settings",
        _ => "nodes",
    };
    match answer {
        OperatorAnswer::Refused(error) => {
            let error = error.to_string();
            tracing::info!(audit, user, from, order, error, "admin request refused");
        }
        _ => tracing::info!(audit, user, from, order, "admin request completed"),
    }
}

fn order_of(request: &OperatorRequest) -> String {
    match request {
        OperatorRequest::Drain { node, force: false } => format!("drain {node}"),
        OperatorRequest::Drain { node, force: true } => format!("drain {node} by force"),
        OperatorRequest::Undrain { node } => format!("undrain {node}"),
        OperatorRequest::Remove { node } => format!("remove {node}"),
        OperatorRequest::Rebalance => "rebalance".into(),
        OperatorRequest::Transfer { shard, to } => format!("transfer shard {shard} to {to}"),
        OperatorRequest::Split { shard, at: None } => format!("split shard {shard}"),
        OperatorRequest::Split {
            shard,
            at: Some(at),
        } => format!("split shard {shard} at slot {at}"),
        OperatorRequest::Recover { lost, .. } => format!("recover without {}", lost.join(", ")),
        OperatorRequest::Configure { set, unset } => config_change(set, unset),
        // Client commands are logged by the node that received them.
        _ => String::new(),
    }
}

/// An unknown name may be the mistyped name of a secret, so its value is left out too.
fn config_change(set: &[Named], unset: &[String]) -> String {
    let mut words = vec!["config"];
    for (name, value) in set {
        let is_public = find(name).is_some_and(|row| !row.kind.is_secret());
        words.extend(["set", name, if is_public { value } else { "(redacted)" }]);
    }
    words.extend(unset.iter().flat_map(|name| ["unset", name]));
    text_of_words(words.into_iter().map(str::as_bytes))
}
