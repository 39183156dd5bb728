//! The errors of the cluster port: MOVED, CROSSSLOT, and what Redis Cluster does not allow.

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::slot_of;

use ringfort_commands::cluster::port::{self, READ_ONLY};
use ringfort_commands::state::cluster_view::RedisClusterView;
use ringfort_commands::{
    for_each_key, Coverage, Flags, KnownSlotMap, Merge, Registered, Session, Spread,
};
use ringfort_protocol::Args;

use crate::membership::view::ViewReader;
use crate::multikey::own_slots::MAP_CHANGED;
use crate::os::clock::monotonic_clock;
use crate::state::NodeState;

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";

/// For this long after a change of the map, a client on a new connection may still hold the old one.
const OLD_MAP_US: u64 = 600_000_000;

/// The hash slots of a command's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slots {
    None,
    One(u16),
    Several,
}

impl NodeState {
    #[inline]
    pub(crate) fn note_cluster_client(&self) {
        if !self.has_cluster_clients.load(Relaxed) {
            self.has_cluster_clients.store(true, Relaxed);
        }
    }

    /// Records the slot map at the time at which a cluster client connects.
    pub fn note_connection(&self, session: &mut Session) {
        if session.is_cluster {
            self.note_cluster_client();
            session.slot_map = KnownSlotMap::Connected(self.view.current().history.generation);
        }
    }
}

impl ViewReader {
    /// Sets the coverage of a command on all keys, or returns its error. A client sends it to the masters of a map that may be
    /// outdated (docs/design/requests.md, "The slot map").
    pub(crate) fn refusal_for_all_keys(
        &mut self,
        shared: &NodeState,
        session: &mut Session,
        command: &Registered,
    ) -> Option<&'static str> {
        let spec = command.command;
        if matches!(spec.spread, Spread::Together | Spread::ByKey(_)) || spec.is_scripting() {
            return None;
        }
        let is_total = matches!(spec.spread, Spread::Everywhere(Merge::Sum | Merge::Concat));
        let is_flush = command.is_write && matches!(spec.spread, Spread::Everywhere(_));
        let view = self.current(&shared.view);
        session.coverage = Coverage::Own;
        let is_shown = session.slot_map == KnownSlotMap::Shown(view.history.generation);
        if spec.name == "SCAN" && !is_shown {
            let is_recent = |at_us: u64| monotonic_clock().0 < at_us + OLD_MAP_US;
            session.coverage = match view.stands_by() {
                // The client may take it for the replica of any master.
                true if session.is_readonly || session.is_on_replica_port => Coverage::All,
                true => return Some(refuse_old_map(view, session, false)),
                false if has_old_map(view, session) => Coverage::Former,
                false if view.history.changed_at_us.is_some_and(is_recent) => Coverage::Former,
                false => Coverage::Own,
            };
        }
        if (is_total || is_flush) && has_old_map(view, session) {
            return Some(refuse_old_map(view, session, is_flush));
        }
        (is_flush && view.own_master().is_some()).then_some(READ_ONLY)
    }

    /// The error of a write at the replica port. A script without keys runs there, but cannot write.
    pub(crate) fn write_at_replica(
        &mut self,
        shared: &NodeState,
        session: &Session,
        command: &Registered,
        args: &Args,
    ) -> Option<Cow<'static, str>> {
        let is_write = session.is_on_replica_port
            && (command.is_write || command.command.flags.has(Flags::WRITE));
        match is_write.then(|| Slots::of(command, args))? {
            Slots::One(slot) => Some(moved(slot, self.current(&shared.view), session.is_tls)),
            Slots::Several => Some(CROSS_SLOT.into()),
            Slots::None if command.command.is_scripting() && command.runs_on_groups => None,
            Slots::None => Some(READ_ONLY.into()),
        }
    }

    /// Whether a command reads a slot of the master of which this standby is listed as a replica. It may have no copy of that.
    #[cold]
    pub(crate) fn is_read_at_standby(
        &mut self,
        shared: &NodeState,
        session: &Session,
        command: &Registered,
        args: &Args,
    ) -> bool {
        let view = self.current(&shared.view);
        (session.is_readonly || session.is_on_replica_port)
            && session.queue.is_none()
            && view.stands_by()
            && !command.is_write
            && !command.command.flags.has(Flags::CLUSTER_LIMITED)
            && matches!(Slots::of(command, args), Slots::One(slot) if view.covers(slot))
    }

    /// The error that a command gets on the cluster port, if any.
    pub(crate) fn misdirected(
        &mut self,
        shared: &NodeState,
        command: &Registered,
        args: &Args,
        is_tls: bool,
    ) -> Option<Cow<'static, str>> {
        let slots = match command.command.flags.has(Flags::PUBSUB) {
            true => Slots::of_channels(command, args),
            false => Slots::of(command, args),
        };
        let view = self.current(&shared.view);
        if let Some(text) = redirection(slots, view, is_tls) {
            if slots != Slots::Several && command.command.name == "SSUBSCRIBE" && view.mirrors_all()
            {
                return None;
            }
            return Some(text);
        }
        if command.command.flags.has(Flags::CLUSTER_LIMITED) {
            let startup = shared.settings.startup();
            let databases = [startup.cluster.databases, startup.databases];
            return port::refusal(command, args, databases).map(Cow::Borrowed);
        }
        None
    }
}

/// Whether the client may miss keys: its map lists slots that this node has lost, it may lack a master, or it takes a standby for one.
pub(crate) fn has_old_map(view: &RedisClusterView, session: &Session) -> bool {
    match session.slot_map {
        KnownSlotMap::Shown(known) if known == view.history.generation => false,
        KnownSlotMap::Shown(known) => known < view.history.changed_in || view.stands_by(),
        KnownSlotMap::Connected(known) | KnownSlotMap::Warned(known) => {
            known < view.history.grown_in || view.stands_by()
        }
        KnownSlotMap::Outdated => true,
    }
}

/// The error for such a client. Some reload their map only after READONLY, so that is a standby's second answer to a flush. A
/// master cannot see that the map was reloaded elsewhere, so it closes the connection instead.
pub(crate) fn refuse_old_map(
    view: &RedisClusterView,
    session: &mut Session,
    is_flush: bool,
) -> &'static str {
    if view.stands_by() {
        let warned = KnownSlotMap::Warned(view.history.generation);
        let was_warned = std::mem::replace(&mut session.slot_map, warned) == warned;
        return if was_warned && is_flush {
            READ_ONLY
        } else {
            MAP_CHANGED
        };
    }
    let known = std::mem::replace(&mut session.slot_map, KnownSlotMap::Outdated);
    session.close_after_reply |= known == KnownSlotMap::Outdated;
    MAP_CHANGED
}

impl Slots {
    /// The slots of a command's shard channels. Publishing and subscribing go to the slot's master.
    /// Any node can end a subscription, because the client may not know yet that the former master has ended it.
    #[cold]
    fn of_channels(command: &Registered, args: &Args) -> Self {
        let channels = match command.command.name {
            "SPUBLISH" => 1..2,
            "SSUBSCRIBE" | "SUNSUBSCRIBE" => 1..args.len(),
            _ => return Self::None,
        };
        let mut slots = channels.map(|at| slot_of(args.at(at)).0);
        let Some(first) = slots.next() else {
            return Self::None;
        };
        match slots.all(|slot| slot == first) {
            false => Self::Several,
            true if command.command.name == "SUNSUBSCRIBE" => Self::None,
            true => Self::One(first),
        }
    }

    #[inline]
    pub(crate) fn of(command: &Registered, args: &Args) -> Self {
        if let Some(key) = command.single_key.and_then(|at| args.get(at)) {
            return Self::One(slot_of(key).0);
        }
        let mut slots = Self::None;
        for_each_key(command.command, args, |at, _| {
            let slot = slot_of(args.at(at)).0;
            slots = match slots {
                Self::None => Self::One(slot),
                Self::One(first) if first == slot => slots,
                _ => Self::Several,
            };
        });
        slots
    }
}

#[inline]
fn redirection(slots: Slots, view: &RedisClusterView, is_tls: bool) -> Option<Cow<'static, str>> {
    match slots {
        Slots::None => None,
        Slots::Several => Some(CROSS_SLOT.into()),
        Slots::One(slot) if view.serves(slot) => None,
        Slots::One(slot) => Some(moved(slot, view, is_tls)),
    }
}

fn moved(slot: u16, view: &RedisClusterView, is_tls: bool) -> Cow<'static, str> {
    match view.master(slot) {
        Some(master) => format!("MOVED {slot} {}:{}", master.host, master.port_for(is_tls)).into(),
        None => NOT_SERVED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_commands::cluster::{SlotRange, ViewNode};
    use ringfort_commands::registry;
    use ringfort_protocol::OwnedArgs;

    fn slots(line: &str) -> Slots {
        let args = OwnedArgs::new(line.split(' '));
        let args = args.as_args();
        Slots::of(registry().resolve(&args).expect("a command"), &args)
    }

    fn node(id: &str, port: u16, first: u16, last: u16) -> ViewNode {
        ViewNode {
            id: id.into(),
            host: "10.0.0.1".into(),
            port,
            tls_port: port + 1,
            replica_ports: [0; 2],
            plain_port: 0,
            peer_port: 0,
            ranges: vec![SlotRange { first, last }],
            is_up: true,
        }
    }

    #[test]
    fn all_keys_of_a_command_count() {
        assert_eq!(slots("PING"), Slots::None);
        assert_eq!(slots("GET foo"), Slots::One(12182));
        assert_eq!(slots("MGET foo foo {foo}1"), Slots::One(12182));
        assert_eq!(slots("MGET foo bar"), Slots::Several);
        assert_eq!(slots("MSET foo bar {foo}2 1"), Slots::One(12182));
        assert_eq!(slots("SORT foo STORE bar"), Slots::Several);
        assert_eq!(slots("SUNIONSTORE d {d}1 {d}2 x"), Slots::Several);
        assert_eq!(slots("ZUNION 2 foo bar"), Slots::Several);
        assert_eq!(slots("OBJECT ENCODING foo"), Slots::One(12182));
    }

    #[test]
    fn group_channels_have_slots_and_others_have_none() {
        let slots = |line: &str| {
            let args = OwnedArgs::new(line.split(' '));
            let args = args.as_args();
            Slots::of_channels(registry().resolve(&args).expect("a command"), &args)
        };
        assert_eq!(slots("SPUBLISH foo bar"), Slots::One(12182));
        assert_eq!(slots("SSUBSCRIBE foo {foo}1"), Slots::One(12182));
        assert_eq!(slots("SSUBSCRIBE foo bar"), Slots::Several);
        assert_eq!(slots("SUNSUBSCRIBE foo bar"), Slots::Several);
        for free in [
            "SUNSUBSCRIBE foo",
            "SUNSUBSCRIBE",
            "SUBSCRIBE foo bar",
            "PUBLISH foo bar",
        ] {
            assert_eq!(slots(free), Slots::None, "{free}");
        }
    }

    #[test]
    fn keys_of_others_are_sent_there_and_own_ones_are_not() {
        let nodes = vec![node("a", 7001, 0, 99), node("b", 7002, 100, 199)];
        let view = RedisClusterView::new(1, "a".into(), nodes);
        let answer = |slots| redirection(slots, &view, false);
        assert_eq!(answer(Slots::None), None);
        assert_eq!(answer(Slots::One(99)), None);
        assert_eq!(
            answer(Slots::One(100)).as_deref(),
            Some("MOVED 100 10.0.0.1:7002")
        );
        assert_eq!(answer(Slots::One(200)).as_deref(), Some(NOT_SERVED));
        assert_eq!(answer(Slots::Several).as_deref(), Some(CROSS_SLOT));
    }
}
