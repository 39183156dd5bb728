//! Keyspace events. If a command emits a single event for its first key, its table entry declares it. Handlers emit all
//! other events ([`Keyspace::notify`]). The node delivers them.

use ringfort_protocol::Reply;
use ringfort_settings::event_kind;
use ringfort_store::{Keyspace, KeyspaceEvent};

use super::{Call, Command, CommandFamily, CommandResult};
use crate::propagation;
use crate::propagation::propagate_rest;

/// Kinds of events, by the letters of `notify-keyspace-events`.
pub const GENERIC: u32 = event_kind(b'g');
pub const STRING: u32 = event_kind(b'$');
pub const LIST: u32 = event_kind(b'l');
pub const SET: u32 = event_kind(b's');
pub const HASH: u32 = event_kind(b'h');
pub const SORTED_SET: u32 = event_kind(b'z');
pub const STREAM: u32 = event_kind(b't');
pub const ARRAY: u32 = event_kind(b'a');
pub const EXPIRED: u32 = event_kind(b'x');
pub const EVICTED: u32 = event_kind(b'e');
pub const NEW: u32 = event_kind(b'n');
pub const MISSED: u32 = event_kind(b'm');
/// The channels on which events are published: keyspace (by key) and keyevent (by event).
pub const BY_KEY: u32 = event_kind(b'K');
pub const BY_EVENT: u32 = event_kind(b'E');

/// The keyspace event of a command on its first key.
#[derive(Clone, Copy)]
pub struct KeyEvent {
    kind: u32,
    name: &'static str,
    /// Emit the event even if the reply indicates a no-op.
    always: bool,
}

/// An event that is emitted whenever the command succeeds.
pub const fn always(kind: u32, name: &'static str) -> Option<KeyEvent> {
    let always = true;
    Some(KeyEvent { kind, name, always })
}

/// An event that is emitted unless the reply is 0, -1, null or empty, which means that nothing changed.
pub const fn if_any(kind: u32, name: &'static str) -> Option<KeyEvent> {
    let always = false;
    Some(KeyEvent { kind, name, always })
}

fn is_nothing(reply: &[u8]) -> bool {
    let nothing: [&[u8]; 6] = [b":0\r", b":-1\r", b"$-1\r", b"*-1\r", b"*0\r", b"~0\r"];
    reply.starts_with(b"_") || nothing.iter().any(|nothing| reply.starts_with(nothing))
}

/// The kind of an event, and its name.
pub fn kind_and_name(event: KeyspaceEvent) -> (u32, &'static str) {
    match event {
        KeyspaceEvent::New => (NEW, "new"),
        KeyspaceEvent::Expired => (EXPIRED, "expired"),
        KeyspaceEvent::Evicted => (EVICTED, "evicted"),
        KeyspaceEvent::FieldsExpired => (HASH, "hexpired"),
        KeyspaceEvent::Emptied | KeyspaceEvent::EmptiedByExpiry => (GENERIC, "del"),
        KeyspaceEvent::Missed => (MISSED, "keymiss"),
        KeyspaceEvent::Message => (0, ""),
        KeyspaceEvent::Named { kind, name } => (kind, name),
    }
}

type Write = fn(&mut Keyspace, &Call, &mut Reply) -> CommandResult;

/// Runs a write on its database. Without event listeners, this adds only one comparison to the cost of the handler.
///
/// # Errors
/// The handler's error.
#[inline(always)]
pub fn run_write(
    (command, run): (&Command, Write),
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let mark = reply.mark();
    keyspace.begin_write();
    let result = match keyspace.is_heard() {
        false => run(keyspace, call, reply),
        true => run_heard((command, run), keyspace, call, reply),
    };
    if keyspace.has_silent_edit() && (result.is_err() || is_noop(command, reply.since(mark))) {
        keyspace.undo_edit(call.args.get(1).unwrap_or_default());
    }
    result
}

/// Whether a write whose handler has reported no event has left its key as it was. As in Redis,
/// such a write does not abort a transaction that watches the key.
#[inline]
fn is_noop(command: &Command, reply: &[u8]) -> bool {
    use CommandFamily::{Geo, Hash, List, Set, SortedSet};
    match command.event {
        Some(event) => !event.always && is_nothing(reply),
        // The handlers of these families report every change.
        None => matches!(command.family, List | Set | SortedSet | Hash | Geo),
    }
}

#[cold]
fn run_heard(
    (command, run): (&Command, Write),
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if keyspace.is_propagating() {
        // First replicate the changes that no write command made.
        propagate_rest(keyspace, call.now, call.semantics);
    }
    let (mark, before) = (reply.mark(), keyspace.events_noted());
    let result = match keyspace.is_propagating() {
        // What SPOP has removed, for example, is taken from the reply.
        true => reply.without_limit(|reply| run(keyspace, call, reply)),
        false => run(keyspace, call, reply),
    };
    match (&result, command.event) {
        // A failed command changes nothing.
        (Err(_), _) => keyspace.forget_events(before),
        (Ok(()), Some(event)) if event.always || !is_nothing(reply.since(mark)) => {
            let (kind, name) = (event.kind, event.name);
            // Not `notify`: key versions must not depend on whether this replica has listeners.
            keyspace.note_event(call.arg(1), KeyspaceEvent::Named { kind, name });
        }
        _ => {}
    }
    if keyspace.is_propagating() {
        let outcome = (result.is_err(), reply.since(mark));
        propagation::propagate_write(command, keyspace, call, outcome);
    }
    result
}

#[cfg(test)]
mod tests;
