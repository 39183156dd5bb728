//! The wire format of the Forward link. Records of other subsystems are opaque here.
//!
//! ```text
//! frame     record ... | 5 u8 | notifications (see `notify/wire.rs`), to the end of the frame
//! reply     2 u8 | request u64 | status u8 | leader u128 | length u32 | bytes
//! go away   3 u8
//! release   4 u8
//! unblock   6 u8 | request u64 | group wide | reason u8
//! command   7 u8 | session u64 | request u64 | round u32 | group wide | database u16 | protocol u8 | flags u8
//!                | count u32 | count x ( length u32 | bytes )
//! probe     8 u8 | request u64 | group wide
//! map       9 u8 | version wide
//! restart   10 u8 | epoch u64 | command
//! eviction  16 u8 | length u32 | see `memory/eviction/message.rs`
//! slow      17 u8 | request u64 | length u32 | `TimedCommand`s in bincode
//! denial    18 u8 | 25 bytes | 2 x ( length u32 | bytes ), see `scripting/denial_wire.rs`
//! condition 19 u8 | length u32 | a `ConditionReport` in bincode
//! sync      20 u8 | length u32 | a `SyncMessage` in bincode
//! ```
//!
//! Numbers are little-endian, and [`wide`] ones take two or six bytes.
//! `request/identity.rs` says what a request
//! consists of. A `probe` asks who leads a group, and is always answered by a refusal.
//!
//! A node that does not lead the group refuses the command with status 1 and names the leader, or 0
//! if unknown; the command was certainly not applied. `round` counts the sender's refusals for the
//! group. After refusing one command of a round a node refuses the rest, which keeps their order.
//!
//! Once a group has split, `map` precedes every command and refusal, and names the version of the
//! sender's group map. A command is refused if its group has split since that version.
//!
//! Once a group has restarted empty, `restart` wraps its commands and names the epoch of that
//! restart. A command is refused if its sender did not know of the group's last restart.
//!
//! A node that is shutting down sends `go away`. Each remote worker replies `release` once all its
//! commands are answered, and sends no more until the link is re-established. `unblock` ends a
//! blocked command, which still gets a reply. `go away`, `unblock` and notifications have frames of
//! their own, because a version that does not know a record skips the rest of the frame.
//!
//! The lowest bit of `flags` is CLIENT NO-TOUCH, and the highest is [`Head::is_first`]. The others are a [`ReportFrom`]. Only a
//! command that sets it gets a `slow` record, before its reply.

use bytes::Bytes;
use ringfort_cluster::{wide, Epoch, GroupId, GroupMap, MapVersion, NodeId};
use ringfort_protocol::{Args, Proto, Span};
use smallvec::SmallVec;

use super::codec::{put_sized, take_array, take_sized};
use super::unblock::UnblockReason;
use crate::metrics::slowlog::ReportFrom;
use crate::peer::FRAME_BYTES_MAX;

const REPLY: u8 = 2;
const GO_AWAY: u8 = 3;
const RELEASE: u8 = 4;
const NOTIFICATIONS: u8 = 5;
const UNBLOCK: u8 = 6;
const COMMAND: u8 = 7;
const PROBE: u8 = 8;
const MAP_VERSION: u8 = 9;
const RESTART: u8 = 10;
const EVICTION: u8 = 16;
const SLOW: u8 = 17;
pub const DENIAL: u8 = 18;
const CONDITION: u8 = 19;
const SYNC: u8 = 20;
const UNTOUCHED: u8 = 1;
const IS_FIRST: u8 = 0x80;
/// The effects of a script take several arguments for each of its keys.
const ARGS_MAX: usize = 32 << 20;

/// An upper bound on the fixed fields of a record or a notification.
pub const RECORD_HEAD_BYTES: usize = 64;
/// The largest record that fits in a frame.
pub const RECORD_BYTES_MAX: usize = FRAME_BYTES_MAX - RECORD_HEAD_BYTES;

/// The ID of a Pub/Sub barrier. It contains the sending worker, because the reply can arrive at any worker.
pub fn id_of_worker(worker: u16, counter: u64) -> u64 {
    u64::from(worker) << 48 | counter & ((1 << 48) - 1)
}

pub fn worker_of_id(id: u64) -> u16 {
    (id >> 48) as u16
}

/// An upper bound on a command's encoded size.
pub fn command_bytes(args: &Args) -> usize {
    RECORD_HEAD_BYTES + 4 * args.len() + args.payload_bytes()
}

pub fn is_command_too_large(args: &Args) -> bool {
    args.len() > ARGS_MAX || command_bytes(args) > RECORD_BYTES_MAX
}

#[derive(Debug, PartialEq)]
pub enum ForwardRecord<'a> {
    Command(ForwardedCommand<'a>),
    Reply {
        request: u64,
        outcome: ForwardOutcome<'a>,
    },
    /// The durations of a slow command and of the slow commands that it called.
    Slow {
        request: u64,
        commands: &'a [u8],
    },
    Unblock(Unblock),
    Probe {
        request: u64,
        group: GroupId,
    },
    MapVersion(MapVersion),
    GoAway,
    Release,
    Notifications(&'a [u8]),
    Eviction(&'a [u8]),
    Denial(&'a [u8]),
    Condition(&'a [u8]),
    Sync(&'a [u8]),
}

#[derive(Debug, PartialEq)]
pub struct ForwardedCommand<'a> {
    pub head: Head,
    bytes: &'a [u8],
    spans: SmallVec<[Span; 8]>,
}

impl ForwardedCommand<'_> {
    #[inline]
    pub fn args(&self) -> Args<'_> {
        Args::new(self.bytes, &self.spans)
    }
}

/// The fixed fields of a command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Head {
    pub request: u64,
    /// 0 for none.
    pub session: u64,
    pub round: u32,
    /// The group's last restart, as far as the sender knows.
    pub restarted_at: Epoch,
    pub group: GroupId,
    pub database: u16,
    pub proto: Proto,
    pub untouched: bool,
    pub report_from: ReportFrom,
    /// It need not keep its order with earlier commands.
    pub is_first: bool,
}

#[derive(Debug, PartialEq)]
pub enum ForwardOutcome<'a> {
    Reply(&'a [u8]),
    /// The command was not applied. Names the presumed leader.
    NotLeader(Option<NodeId>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Unblock {
    pub request: u64,
    pub group: GroupId,
    pub reason: UnblockReason,
}

impl Unblock {
    pub fn new(request: u64, group: GroupId, reason: UnblockReason) -> Self {
        Self {
            request,
            group,
            reason,
        }
    }
}

/// A record in a frame of notifications. `notify` defines them.
pub trait Notification {
    /// Its encoded size, apart from [`RECORD_HEAD_BYTES`].
    fn payload_bytes(&self) -> usize;
    /// Whether it is left out for a node that has fallen behind and will get a resync.
    fn is_skipped_before_resync(&self) -> bool;
    fn put(&self, out: &mut Vec<u8>);
}

/// The notifications that the link itself sends when others were dropped.
#[derive(Clone, Copy)]
pub enum GapMarker {
    Resync = 1,
    AllChanged = 8,
}

impl Notification for GapMarker {
    fn payload_bytes(&self) -> usize {
        0
    }

    fn is_skipped_before_resync(&self) -> bool {
        false
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }
}

/// Appends nothing before the first split.
#[inline]
pub fn put_map_version(out: &mut Vec<u8>, map: &GroupMap) {
    if map.version() > map.founding_version() {
        out.push(MAP_VERSION);
        wide::put(out, map.version().0);
    }
}

pub fn put_command(out: &mut Vec<u8>, head: &Head, args: &Args) {
    put_command_head(out, head, args.len());
    args.from(0).for_each(|arg| put_sized(out, arg));
}

/// Like [`put_command`], as the buffers of a frame that starts with `open`. Arguments of more than `copied_bytes_max` stay in `buffer`.
pub fn command_pieces(
    mut open: Vec<u8>,
    head: &Head,
    (buffer, spans): (&Bytes, &[Span]),
    copied_bytes_max: usize,
) -> Vec<Bytes> {
    put_command_head(&mut open, head, spans.len());
    let mut pieces = Vec::new();
    for arg in Args::new(buffer, spans).from(0) {
        if arg.len() <= copied_bytes_max {
            put_sized(&mut open, arg);
        } else {
            open.extend((arg.len() as u32).to_le_bytes());
            pieces.extend([std::mem::take(&mut open).into(), buffer.slice_ref(arg)]);
        }
    }
    pieces.extend((!open.is_empty()).then(|| open.into()));
    pieces
}

fn put_command_head(out: &mut Vec<u8>, head: &Head, count: usize) {
    if head.restarted_at > Epoch::ZERO {
        out.push(RESTART);
        out.extend(head.restarted_at.0.to_le_bytes());
    }
    out.push(COMMAND);
    out.extend(head.session.to_le_bytes());
    out.extend(head.request.to_le_bytes());
    out.extend(head.round.to_le_bytes());
    wide::put(out, head.group.0);
    out.extend(head.database.to_le_bytes());
    out.push(u8::from(head.proto == Proto::Resp3));
    out.push(
        (u8::from(head.is_first) * IS_FIRST) | (head.report_from.0 << 1) | u8::from(head.untouched),
    );
    out.extend((count as u32).to_le_bytes());
}

pub fn put_reply(out: &mut Vec<u8>, request: u64, outcome: &ForwardOutcome) {
    match outcome {
        ForwardOutcome::Reply(bytes) => {
            put_reply_head(out, request, bytes.len());
            ringfort_copy::append(out, bytes);
        }
        ForwardOutcome::NotLeader(leader) => {
            put_reply_fields(out, request, 1, leader.unwrap_or(NodeId(0)), 0);
        }
    }
}

/// Appends the fields that precede a reply of this length.
pub fn put_reply_head(out: &mut Vec<u8>, request: u64, bytes: usize) {
    put_reply_fields(out, request, 0, NodeId(0), bytes);
}

fn put_reply_fields(out: &mut Vec<u8>, request: u64, status: u8, leader: NodeId, bytes: usize) {
    out.push(REPLY);
    out.extend(request.to_le_bytes());
    out.push(status);
    out.extend(leader.0.to_le_bytes());
    out.extend((bytes as u32).to_le_bytes());
}

pub fn put_slow(out: &mut Vec<u8>, request: u64, commands: &[u8]) {
    out.push(SLOW);
    out.extend(request.to_le_bytes());
    put_sized(out, commands);
}

pub fn put_unblock(out: &mut Vec<u8>, unblock: Unblock) {
    out.push(UNBLOCK);
    out.extend(unblock.request.to_le_bytes());
    wide::put(out, unblock.group.0);
    out.push(unblock.reason as u8);
}

pub fn put_probe(out: &mut Vec<u8>, request: u64, group: GroupId) {
    out.push(PROBE);
    out.extend(request.to_le_bytes());
    wide::put(out, group.0);
}

pub fn put_go_away(out: &mut Vec<u8>) {
    out.push(GO_AWAY);
}

pub fn put_release(out: &mut Vec<u8>) {
    out.push(RELEASE);
}

pub fn put_eviction(out: &mut Vec<u8>, message: &[u8]) {
    out.push(EVICTION);
    put_sized(out, message);
}

pub fn put_condition(out: &mut Vec<u8>, report: &[u8]) {
    out.push(CONDITION);
    put_sized(out, report);
}

pub fn put_sync(out: &mut Vec<u8>, message: &[u8]) {
    out.push(SYNC);
    put_sized(out, message);
}

/// Starts a frame of notifications.
pub fn put_notifications(out: &mut Vec<u8>) {
    out.push(NOTIFICATIONS);
}

/// The records of a frame. Yields a final `None` at the first malformed record.
pub fn records(mut frame: &[u8]) -> impl Iterator<Item = Option<ForwardRecord<'_>>> {
    std::iter::from_fn(move || {
        let [kind] = take_array(&mut frame)?;
        let record = take_record(kind, &mut frame);
        if record.is_none() {
            frame = &[];
        }
        Some(record)
    })
}

fn take_record<'a>(kind: u8, bytes: &mut &'a [u8]) -> Option<ForwardRecord<'a>> {
    Some(match kind {
        COMMAND => ForwardRecord::Command(take_command(Epoch::ZERO, bytes)?),
        RESTART => {
            let epoch = u64::from_le_bytes(take_array(bytes)?);
            take_array(bytes).filter(|kind| *kind == [COMMAND])?;
            ForwardRecord::Command(take_command(Epoch(epoch), bytes)?)
        }
        PROBE => ForwardRecord::Probe {
            request: u64::from_le_bytes(take_array(bytes)?),
            group: GroupId(wide::take(bytes)?),
        },
        REPLY => {
            let request = u64::from_le_bytes(take_array(bytes)?);
            let [status] = take_array(bytes)?;
            let leader = NodeId(u128::from_le_bytes(take_array(bytes)?));
            let outcome = match (status, take_sized(bytes)?) {
                (0, reply) => ForwardOutcome::Reply(reply),
                (1, _) => ForwardOutcome::NotLeader((leader != NodeId(0)).then_some(leader)),
                _ => return None,
            };
            ForwardRecord::Reply { request, outcome }
        }
        MAP_VERSION => ForwardRecord::MapVersion(MapVersion(wide::take(bytes)?)),
        GO_AWAY => ForwardRecord::GoAway,
        RELEASE => ForwardRecord::Release,
        NOTIFICATIONS => ForwardRecord::Notifications(std::mem::take(bytes)),
        UNBLOCK => ForwardRecord::Unblock(Unblock {
            request: u64::from_le_bytes(take_array(bytes)?),
            group: GroupId(wide::take(bytes)?),
            reason: match take_array(bytes)? {
                [0] => UnblockReason::Timeout,
                [1] => UnblockReason::Unblocked,
                [2] => UnblockReason::Gone,
                [3] => UnblockReason::Leaving,
                [5] => UnblockReason::TimeoutIfEmpty,
                [6] => UnblockReason::GoneAlone,
                _ => return None,
            },
        }),
        SLOW => ForwardRecord::Slow {
            request: u64::from_le_bytes(take_array(bytes)?),
            commands: take_sized(bytes)?,
        },
        EVICTION => ForwardRecord::Eviction(take_sized(bytes)?),
        CONDITION => ForwardRecord::Condition(take_sized(bytes)?),
        SYNC => ForwardRecord::Sync(take_sized(bytes)?),
        DENIAL => {
            let start = *bytes;
            take_array::<25>(bytes)?;
            take_sized(bytes)?;
            take_sized(bytes)?;
            ForwardRecord::Denial(&start[..start.len() - bytes.len()])
        }
        _ => return None,
    })
}

fn take_command<'a>(restarted_at: Epoch, bytes: &mut &'a [u8]) -> Option<ForwardedCommand<'a>> {
    let session = u64::from_le_bytes(take_array(bytes)?);
    let request = u64::from_le_bytes(take_array(bytes)?);
    let round = u32::from_le_bytes(take_array(bytes)?);
    let group = GroupId(wide::take(bytes)?);
    let database = u16::from_le_bytes(take_array(bytes)?);
    let [proto, flags] = take_array(bytes)?;
    let head = Head {
        request,
        session,
        round,
        restarted_at,
        group,
        database,
        proto: *[Proto::Resp2, Proto::Resp3].get(usize::from(proto))?,
        untouched: flags & UNTOUCHED != 0,
        is_first: flags & IS_FIRST != 0,
        report_from: ReportFrom((flags & !IS_FIRST) >> 1),
    };
    let count = u32::from_le_bytes(take_array(bytes)?) as usize;
    // An argument takes at least four bytes, so a corrupt count cannot cause a large allocation.
    if count == 0 || count > ARGS_MAX || count * 4 > bytes.len() {
        return None;
    }
    let (all, mut spans) = (*bytes, SmallVec::with_capacity(count));
    for _ in 0..count {
        let len = take_sized(bytes)?.len();
        let end = all.len() - bytes.len();
        spans.push(((end - len) as u32, end as u32));
    }
    let bytes = &all[..all.len() - bytes.len()];
    Some(ForwardedCommand { head, bytes, spans })
}

#[cfg(test)]
mod tests {
    use ringfort_protocol::OwnedArgs;

    use super::*;

    fn frame() -> Vec<u8> {
        let mut frame = Vec::new();
        let head = Head {
            restarted_at: Epoch(7),
            request: 7 << 48 | 9,
            session: 0,
            round: 3,
            group: GroupId(63),
            database: 15,
            proto: Proto::Resp3,
            untouched: true,
            is_first: true,
            report_from: ReportFrom(15),
        };
        let args = OwnedArgs::new([&b"SET"[..], b"key", b""]);
        put_command(&mut frame, &head, &args.as_args());
        put_reply(&mut frame, 5, &ForwardOutcome::Reply(b"+OK\r\n"));
        put_reply(&mut frame, 6, &ForwardOutcome::NotLeader(Some(NodeId(99))));
        put_reply(&mut frame, 7, &ForwardOutcome::NotLeader(None));
        frame
    }

    #[test]
    fn commands_and_replies_round_trip() {
        let frame = frame();
        let records: Vec<_> = super::records(&frame).map(Option::unwrap).collect();
        let ForwardRecord::Command(command) = &records[0] else {
            panic!("{records:?}")
        };
        let head = command.head;
        assert_eq!((head.request, head.round), (7 << 48 | 9, 3));
        assert_eq!((head.group, head.database), (GroupId(63), 15));
        assert!(head.proto == Proto::Resp3 && head.untouched);
        assert_eq!(head.report_from, ReportFrom(15));
        let args = command.args();
        let args: Vec<&[u8]> = args.from(0).collect();
        assert_eq!(args, [&b"SET"[..], b"key", b""]);
        let outcomes: Vec<_> = records[1..]
            .iter()
            .map(|record| match record {
                ForwardRecord::Reply { request, outcome } => (*request, outcome),
                _ => panic!("{records:?}"),
            })
            .collect();
        assert_eq!(outcomes[0], (5, &ForwardOutcome::Reply(b"+OK\r\n")));
        assert_eq!(
            outcomes[1],
            (6, &ForwardOutcome::NotLeader(Some(NodeId(99))))
        );
        assert_eq!(outcomes[2], (7, &ForwardOutcome::NotLeader(None)));
    }

    #[test]
    fn sessions_and_probes_round_trip() {
        let frame = frame();
        let Some(Some(ForwardRecord::Command(mut command))) = super::records(&frame).next() else {
            panic!("it begins with a command")
        };
        command.head.session = u64::MAX - 1;
        let (mut frame, request, group) = (Vec::new(), 5, GroupId(63));
        put_command(&mut frame, &command.head, &command.args());
        let buffer = Bytes::copy_from_slice(command.bytes);
        for copied_bytes_max in [0, 3] {
            let pieces = command_pieces(
                Vec::new(),
                &command.head,
                (&buffer, &command.spans),
                copied_bytes_max,
            );
            assert_eq!(pieces.concat(), frame);
        }
        put_probe(&mut frame, request, group);
        let probe = ForwardRecord::Probe { request, group };
        let expected = [Some(ForwardRecord::Command(command)), Some(probe)];
        assert_eq!(super::records(&frame).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn go_away_and_release_round_trip() {
        let mut frame = Vec::new();
        put_go_away(&mut frame);
        put_release(&mut frame);
        let records: Vec<_> = super::records(&frame).collect();
        assert_eq!(
            records,
            [Some(ForwardRecord::GoAway), Some(ForwardRecord::Release)]
        );
    }

    #[test]
    fn unblock_round_trips() {
        let ends = [
            UnblockReason::Timeout,
            UnblockReason::Unblocked,
            UnblockReason::Gone,
            UnblockReason::Leaving,
            UnblockReason::TimeoutIfEmpty,
        ];
        for end in ends {
            let mut frame = Vec::new();
            let unblock = Unblock::new(7 << 48 | 9, GroupId(63), end);
            put_unblock(&mut frame, unblock);
            let record = ForwardRecord::Unblock(unblock);
            assert_eq!(super::records(&frame).collect::<Vec<_>>(), [Some(record)]);
        }
    }

    #[test]
    fn decoding_stops_at_corrupt_records() {
        let good = frame();
        for end in 0..good.len() {
            let read = super::records(&good[..end]).flatten().count();
            assert!(read < 4);
        }
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] = 0xff;
            // No panic, no endless loop, and no allocation larger than the frame.
            assert!(super::records(&bad).count() <= 5);
        }
        let long = [&[COMMAND][..], &[0; 18], &[0xff; 4]].concat();
        assert_eq!(super::records(&long).collect::<Vec<_>>(), [None]);
    }
}
