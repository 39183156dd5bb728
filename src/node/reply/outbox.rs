//! The replies of one connection, in request order. Knows no sockets: the server writes
//! [`Outbox::backlog`] and then [`Outbox::out`].

use std::collections::VecDeque;

use ringfort_protocol::replies::ReplyReader;
use ringfort_store::word;

use slab::Slab;

use super::backlog::{ComingReply, ReplyBacklog};
use super::pieces::{ReplyPieces, WaitingReply, SHARED_BYTES_MIN};
use super::sequencer::{Lane, Replies, Sequencer};
use crate::request::target::Seq;

/// The longest reply that is stored inline in a slot. Replies that wait for an earlier one are
/// mostly `+OK`, integers and short strings.
const SHORT_MAX: usize = 15;

/// A reserved reply position. It is written and read as two whole words, because byte stores
/// followed by a word load would stall store forwarding.
#[derive(Clone, Copy)]
struct Slot {
    /// The first eight bytes of the reply, little-endian.
    first: u64,
    /// The next seven bytes. The top byte holds the length, or one of the states below.
    rest: u64,
}

const STATE_SHIFT: u32 = 56;
/// Answered slots are removed in bulk: when none is waiting, or when there are this many.
const ANSWERED_MAX: usize = 1024;
const WAITING: u64 = 0xff;
/// Waiting, and the reply will be discarded (CLIENT REPLY OFF or SKIP).
const UNWANTED: u64 = 0xfe;
/// The reply is in `Outbox::large`; the first word is its key.
const LARGE: u64 = 0xfd;
/// The reply is in `Outbox::packed`; the first word holds its offset and its length.
const PACKED: u64 = 0xfc;
/// The longest such reply, and the size of that buffer.
const PACKED_MAX: usize = 2 << 10;
const PACKED_TOTAL_MAX: usize = 16 << 10;

impl Slot {
    #[inline]
    fn of_state(state: u64) -> Self {
        Self {
            first: 0,
            rest: state << STATE_SHIFT,
        }
    }

    /// `reply` has at most [`SHORT_MAX`] bytes.
    #[inline]
    fn short(reply: &[u8]) -> Self {
        let (first, rest) = reply.split_at(reply.len().min(8));
        Self {
            first: word(first),
            rest: word(rest) | (reply.len() as u64) << STATE_SHIFT,
        }
    }

    #[inline]
    fn state(self) -> u64 {
        self.rest >> STATE_SHIFT
    }

    #[inline]
    fn is_ready(&self) -> bool {
        self.state() < UNWANTED
    }
}

/// A ready reply that does not fit in a slot.
enum LargeReply {
    Whole(WaitingReply),
    Coming(ComingReply),
}

impl LargeReply {
    fn bytes(&self) -> usize {
        match self {
            Self::Whole(reply) => reply.bytes(),
            Self::Coming(reply) => reply.bytes,
        }
    }
}

#[derive(Default)]
pub struct Outbox {
    pub(crate) sequencer: Sequencer,
    /// Replies are translated to the memcached protocol, so all must pass through `out`.
    pub is_translated: bool,
    /// Large replies, and output that the socket did not accept. It precedes `out`.
    pub backlog: ReplyBacklog,
    /// Bytes ready to be sent.
    pub out: Vec<u8>,
    /// The first `answered` are answered. A ring buffer would slow down both reserving and filling.
    slots: Vec<Slot>,
    answered: usize,
    /// The sequence number of `slots[0]`.
    head: u64,
    large: Slab<LargeReply>,
    /// Smaller replies share one allocation, which is freed when no reply waits.
    packed: Vec<u8>,
    /// The size of both kinds.
    large_bytes: usize,
    /// Push messages wait for all replies before this sequence number.
    held_until: u64,
    /// The push messages that wait, by the value that `held_until` had when they arrived.
    held: VecDeque<(u64, Vec<u8>)>,
    held_bytes: usize,
    /// The previous content of `out`, while replies are being collected.
    set_aside: Option<Vec<u8>>,
    /// A reply is being composed from several others, none of which has been sent.
    is_composing: bool,
    /// The number of the last reply in whose place the connection is being closed. It has arrived, but its slot stays empty.
    withheld: Option<u64>,
    /// Push messages wait for the reply that is being composed.
    keeps_messages: bool,
    /// The client writes EVAL and FCALL in lower case, as SLOWLOG must show them. The form in which they run has lost that.
    pub(crate) has_lower_case_scripts: bool,
}

impl Outbox {
    /// Starts collecting replies, separately from the output so far.
    pub fn collect(&mut self) {
        assert!(
            !self.is_collecting(),
            "invariant 22: earlier output is not overwritten"
        );
        self.set_aside = Some(std::mem::take(&mut self.out));
    }

    /// Stops collecting and returns the collected replies.
    pub fn take_collected(&mut self) -> Vec<u8> {
        let before = self.set_aside.take().unwrap_or_default();
        std::mem::replace(&mut self.out, before)
    }

    pub fn is_collecting(&self) -> bool {
        self.set_aside.is_some()
    }

    /// Whether a command is in flight.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.answered < self.slots.len()
    }

    /// Whether the connection is being closed in place of an UNKNOWN reply.
    pub fn has_unknown_outcome(&self) -> bool {
        self.sequencer.is_abandoned
    }

    pub fn is_composing(&self) -> bool {
        self.is_composing
    }

    pub fn set_composing(&mut self, is_composing: bool) {
        self.is_composing = is_composing;
    }

    /// Holds push messages back while a transaction runs, so that what it publishes follows its
    /// reply.
    pub fn keep_messages(&mut self, keeps: bool) {
        self.keeps_messages = keeps;
        if !self.held.is_empty() {
            self.release_messages();
        }
    }

    /// Drops the held push messages that `keeps` refuses.
    pub(crate) fn retain_messages(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        for (_, messages) in &mut self.held {
            let mut reader = ReplyReader::new(messages);
            let kept = std::iter::from_fn(|| reader.value()).filter(|it| keeps(it));
            *messages = Vec::from_iter(kept).concat();
        }
        self.held_bytes = self.held.iter().map(|it| it.1.len()).sum();
    }

    /// The sequence number that the next reservation will get.
    #[inline]
    pub fn next_place(&self) -> Seq {
        Seq(self.head + self.slots.len() as u64)
    }

    /// Whether all replies before `before` are complete.
    pub fn has_answered(&self, before: Seq) -> bool {
        let first_waiting = self.head + self.answered as u64;
        !self.is_composing && (!self.is_waiting() || first_waiting >= before.0)
    }

    /// Whether this reply is still missing.
    pub(crate) fn awaits(&self, seq: Seq) -> bool {
        let at = seq.0.checked_sub(self.head);
        let slot = at.and_then(|at| self.slots.get(at as usize));
        slot.is_some_and(|slot| !slot.is_ready()) && self.withheld != Some(seq.0)
    }

    /// Records that the connection is closed in place of this UNKNOWN reply.
    pub(crate) fn withhold(&mut self, seq: Seq) {
        self.sequencer.is_abandoned = true;
        self.withheld = self.withheld.max(Some(seq.0));
    }

    /// The number of the first missing reply; the largest number if none is missing.
    #[inline]
    pub(crate) fn first_unanswered(&self) -> u64 {
        match self.is_waiting() {
            true => self.head + self.answered as u64,
            false => u64::MAX,
        }
    }

    /// Its progress, for its sequencer.
    #[inline(always)]
    pub(crate) fn replies(&self) -> Replies {
        Replies {
            answered: self.first_unanswered(),
            next: self.next_place(),
        }
    }

    /// See [`Sequencer::is_constrained`].
    #[inline]
    pub(crate) fn is_constrained(&self) -> bool {
        self.sequencer.is_constrained(self.replies())
    }

    /// See [`Sequencer::enter`].
    #[inline(always)]
    pub(crate) fn enter(&mut self, lane: Lane, may_open: bool) -> bool {
        self.sequencer.enter(self.replies(), lane, may_open)
    }

    /// Takes the sequencer of a connection that is being closed, in an outbox that discards all replies.
    pub(super) fn take_sequencer(&mut self) -> Self {
        let discard = |slot: &Slot| match slot.is_ready() {
            true => Slot::short(b""),
            false => Slot::of_state(UNWANTED),
        };
        Self {
            sequencer: std::mem::take(&mut self.sequencer),
            slots: self.slots[self.answered..].iter().map(discard).collect(),
            head: self.head + self.answered as u64,
            ..Self::default()
        }
    }

    /// Drops the first `bytes` of `out`, which were sent, and moves the rest to the backlog.
    /// Returns the buffer if it can be reused.
    #[inline]
    pub fn sent(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let out = std::mem::take(&mut self.out);
        match bytes < out.len() {
            true => self.backlog.push(out, bytes),
            false => Some(out),
        }
    }

    /// Moves `out` to the backlog, unless replies are being collected.
    pub fn move_to_backlog(&mut self) -> Option<Vec<u8>> {
        match self.set_aside.is_none() && !self.out.is_empty() {
            true => self.sent(0),
            false => None,
        }
    }

    /// The number of commands whose reply is not in `out` yet.
    pub fn waiting(&self) -> usize {
        self.slots.len() - self.answered
    }

    /// Adds a push message. It overtakes pending replies unless messages are being held.
    pub fn push(&mut self, message: &[u8]) {
        if let Some(set_aside) = self.set_aside.as_mut().filter(|_| !self.keeps_messages) {
            return set_aside.extend_from_slice(message);
        }
        if !self.holds_messages() {
            return self.out.extend_from_slice(message);
        }
        self.held_bytes += message.len();
        match self.held.back_mut().filter(|it| it.0 == self.held_until) {
            Some((_, messages)) => messages.extend_from_slice(message),
            None => self.held.push_back((self.held_until, message.into())),
        }
    }

    /// Like [`Outbox::push`], but avoids the copy if the message can be sent now.
    pub(super) fn push_shared(&mut self, message: bytes::Bytes) {
        if self.set_aside.is_some() || self.holds_messages() {
            return self.push(&message);
        }
        self.move_to_backlog();
        self.backlog.push_shared(message);
    }

    /// Makes later push messages wait for all replies that are reserved so far.
    pub fn hold_messages(&mut self) {
        self.held_until = self.next_place().0;
    }

    fn holds_messages(&self) -> bool {
        self.holds(self.held_until)
    }

    fn holds(&self, until: u64) -> bool {
        let is_before = || self.head + (self.answered as u64) < until;
        self.keeps_messages || self.is_waiting() && is_before()
    }

    /// Releases held messages as early as possible, because later replies may take long (BLPOP), or never cease.
    #[cold]
    fn release_messages(&mut self) {
        let due = self.held.partition_point(|it| !self.holds(it.0));
        for (_, mut messages) in self.held.drain(..due) {
            self.held_bytes -= messages.len();
            self.out.append(&mut messages);
        }
        if self.held.is_empty() {
            self.held = VecDeque::new();
        }
    }

    /// Unsent bytes, including held messages and replies that wait for an earlier one.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.backlog.bytes() + self.out.len() + self.held_bytes + self.large_bytes
    }

    /// Reserves the next position.
    #[inline]
    pub fn reserve(&mut self, wanted: bool) -> Seq {
        let seq = self.next_place();
        self.slots
            .push(Slot::of_state(if wanted { WAITING } else { UNWANTED }));
        seq
    }

    /// Stores the reply for a reserved position.
    #[inline(always)]
    pub fn fill(&mut self, seq: Seq, reply: &[u8]) {
        if reply.len() >= SHARED_BYTES_MIN {
            return self.fill_large(seq, reply);
        }
        let index = (seq.0 - self.head) as usize;
        let state = self.slots[index].state();
        debug_assert!(
            index >= self.answered && state >= UNWANTED,
            "invariant 22: a command is answered once"
        );
        if index > self.answered {
            self.slots[index] = match state {
                UNWANTED => Slot::short(b""),
                _ if reply.len() <= SHORT_MAX => Slot::short(reply),
                _ => self.keep(reply),
            };
            return;
        }
        if state == WAITING {
            self.out.extend_from_slice(reply);
        }
        self.advance();
    }

    /// Marks the first waiting slot as answered, and emits the ready replies after it.
    #[inline(always)]
    fn advance(&mut self) {
        self.answered += 1;
        while let Some(&slot) = self.slots.get(self.answered).filter(|slot| slot.is_ready()) {
            self.answered += 1;
            self.emit_slot(slot);
        }
        if self.answered == self.slots.len() || self.answered > ANSWERED_MAX {
            self.remove_answered();
        }
        if !self.held.is_empty() {
            self.release_messages();
        }
    }

    #[cold]
    fn fill_large(&mut self, seq: Seq, reply: &[u8]) {
        self.fill_with(seq, WaitingReply::Large(ReplyPieces::copy_of(reply)));
    }

    /// Like [`Outbox::fill`], without copying a large reply.
    pub fn fill_with(&mut self, seq: Seq, reply: WaitingReply) {
        self.fill_any(seq, LargeReply::Whole(reply));
    }

    /// Like [`Outbox::fill`], for a reply whose parts follow. Not for a connection whose replies are translated or collected.
    pub fn fill_in_parts(&mut self, seq: Seq, reply: ComingReply) {
        assert!(
            !self.is_translated,
            "invariant 22: parts go to the socket as they are"
        );
        self.fill_any(seq, LargeReply::Coming(reply));
    }

    fn fill_any(&mut self, seq: Seq, reply: LargeReply) {
        let index = (seq.0 - self.head) as usize;
        debug_assert!(
            index >= self.answered && !self.slots[index].is_ready(),
            "invariant 22: a command is answered once"
        );
        if !matches!(reply, LargeReply::Whole(WaitingReply::Short(_))) {
            self.sequencer.note_large_reply(self.replies());
        }
        if self.slots[index].state() == UNWANTED {
            self.fill(seq, b"");
        } else if index > self.answered {
            self.slots[index] = self.keep_large(reply);
        } else {
            self.emit_reply(reply);
            self.advance();
        }
    }

    #[inline]
    fn remove_answered(&mut self) {
        self.head += self.answered as u64;
        self.slots.drain(..std::mem::take(&mut self.answered));
        if self.slots.is_empty() && self.large.capacity() > 0 {
            assert!(
                self.large.is_empty() && self.large_bytes == 0,
                "invariant 22: no reply is left behind"
            );
            self.large = Slab::new();
        }
    }

    #[inline]
    fn emit_slot(&mut self, slot: Slot) {
        let len = slot.state() as usize;
        if len <= SHORT_MAX {
            // Copy the whole slot whatever the length: a fixed-size move is faster.
            let words = [slot.first.to_le(), slot.rest.to_le()];
            self.out.reserve(std::mem::size_of_val(&words));
            // SAFETY: there is room for both words, and the reply is the first `len` bytes of them.
            unsafe {
                let end = self.out.as_mut_ptr().add(self.out.len());
                end.cast::<[u64; 2]>().write_unaligned(words);
                self.out.set_len(self.out.len() + len);
            }
            return;
        }
        if slot.state() == PACKED {
            let reply = &self.packed[(slot.first >> 32) as usize..][..slot.first as u32 as usize];
            self.large_bytes -= reply.len();
            self.out.extend_from_slice(reply);
        } else {
            let reply = self.large.remove(slot.first as usize);
            self.large_bytes -= reply.bytes();
            self.emit_reply(reply);
        }
        if self.large_bytes == 0 {
            self.packed = Vec::new();
        }
    }

    #[inline(never)]
    fn keep(&mut self, reply: &[u8]) -> Slot {
        let at = self.packed.len();
        if reply.len() > PACKED_MAX || at + reply.len() > PACKED_TOTAL_MAX {
            return self.keep_large(LargeReply::Whole(WaitingReply::Short(reply.to_vec())));
        }
        self.packed.reserve(PACKED_MAX.saturating_sub(at));
        self.packed.extend_from_slice(reply);
        self.large_bytes += reply.len();
        Slot {
            first: (at as u64) << 32 | reply.len() as u64,
            ..Slot::of_state(PACKED)
        }
    }

    fn emit_reply(&mut self, reply: LargeReply) {
        match reply {
            LargeReply::Whole(WaitingReply::Short(reply)) => self.out.extend_from_slice(&reply),
            LargeReply::Whole(WaitingReply::Large(reply))
                if self.is_translated || self.is_collecting() =>
            {
                for piece in reply.pieces() {
                    self.out.extend_from_slice(piece);
                }
            }
            LargeReply::Whole(WaitingReply::Large(reply)) => {
                self.end_of_backlog().push_pieces(reply)
            }
            LargeReply::Coming(reply) => self.end_of_backlog().push_coming(reply),
        }
    }

    /// The backlog, with all of `out` in it.
    fn end_of_backlog(&mut self) -> &mut ReplyBacklog {
        self.out = self.move_to_backlog().unwrap_or_default();
        self.out.clear();
        &mut self.backlog
    }

    #[cold]
    fn keep_large(&mut self, reply: LargeReply) -> Slot {
        self.large_bytes += reply.bytes();
        Slot {
            first: self.large.insert(reply) as u64,
            ..Slot::of_state(LARGE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::backlog::tests::take;
    use crate::reply::pieces::tests::large_string;

    #[test]
    fn long_replies_keep_their_order_and_are_shared_among_connections() {
        let large = large_string("outbox");
        let mut outboxes = [(); 2].map(|()| Outbox::default());
        for outbox in &mut outboxes {
            let places = [true, true, true, false, true, true].map(|wanted| outbox.reserve(wanted));
            for at in [5, 4, 3, 0, 2, 1] {
                match at {
                    0 | 2 | 5 => outbox.fill(places[at], &[b'0' + at as u8]),
                    _ => outbox.fill(places[at], &large),
                }
            }
            assert_eq!(outbox.unsent_bytes(), 3 + 2 * large.len());
            assert_eq!(take(&mut outbox.backlog, 1), b"0");
        }
        let [first, second] = outboxes.each_ref().map(|outbox| {
            let mut slices = [std::io::IoSlice::new(&[])];
            outbox.backlog.slices(&mut slices, 1);
            slices[0].as_ptr()
        });
        assert_eq!(first, second);
        for mut outbox in outboxes {
            assert!(take(&mut outbox.backlog, 1 << 20) == [&large, &b"2"[..], &large].concat());
            assert!(outbox.out == b"5" && !outbox.is_waiting());
        }
    }

    #[test]
    fn long_replies_that_are_collected_or_translated_are_copied_to_out() {
        let large = large_string("collected");
        for is_translated in [false, true] {
            let mut outbox = Outbox {
                is_translated,
                ..Outbox::default()
            };
            if !is_translated {
                outbox.collect();
            }
            let place = outbox.reserve(true);
            outbox.fill(place, &large);
            assert!(outbox.out == large && outbox.backlog.is_empty());
        }
    }

    #[test]
    fn messages_overtake_replies_but_not_those_that_hold_them() {
        let mut outbox = Outbox::default();
        outbox.push(b"1");
        let early = outbox.reserve(true);
        outbox.push(b"2");
        assert_eq!(outbox.out, b"12");
        let confirmation = outbox.reserve(true);
        outbox.hold_messages();
        let late = outbox.reserve(true);
        outbox.push(b"3");
        outbox.fill(early, b"e");
        assert_eq!((&outbox.out[..], outbox.unsent_bytes()), (&b"12e"[..], 4));
        outbox.push(b"4");
        // Held messages follow the reply that they waited for, even if later replies are pending.
        outbox.fill(confirmation, b"c");
        assert_eq!(
            (&outbox.out[..], outbox.unsent_bytes()),
            (&b"12ec34"[..], 6)
        );
        outbox.push(b"5");
        outbox.fill(late, b"l");
        outbox.push(b"6");
        assert_eq!(outbox.out, b"12ec345l6");
    }

    /// Regression: a RESP3 client got a message from its own transaction before the EXEC reply.
    #[test]
    fn messages_follow_the_reply_of_a_transaction() {
        let mut outbox = Outbox::default();
        outbox.keep_messages(true);
        outbox.collect();
        outbox.push(b"message ");
        let part = outbox.reserve(true);
        outbox.fill(part, b"1");
        assert_eq!(outbox.take_collected(), b"1");
        outbox.push(b"another ");
        outbox.out.extend_from_slice(b"exec ");
        outbox.keep_messages(false);
        assert_eq!(outbox.out, b"exec message another ");
    }

    /// Regression: SUBSCRIBE and BLPOP arrived in one packet, and a message arrived before the
    /// subscription was confirmed. The client got nothing until BLPOP returned.
    #[test]
    fn no_message_waits_for_a_blocked_command() {
        let mut outbox = Outbox::default();
        let confirmation = outbox.reserve(true);
        outbox.hold_messages();
        let blpop = outbox.reserve(true);
        outbox.push(b"first ");
        outbox.fill(confirmation, b"confirmed ");
        outbox.push(b"second ");
        assert_eq!(outbox.out, b"confirmed first second ");
        assert_eq!(outbox.waiting(), 1, "messages take no slots");
        outbox.fill(blpop, b"element");
        assert!(!outbox.is_waiting());
    }

    /// A subscriber that always had a publishing command in flight got no message.
    #[test]
    fn a_message_waits_only_for_the_commands_before_it() {
        let mut outbox = Outbox::default();
        let replies = [b"a ", b"b "].map(|message| {
            let reply = outbox.reserve(true);
            outbox.hold_messages();
            outbox.push(message);
            reply
        });
        outbox.fill(replies[0], b"1 ");
        assert_eq!((&outbox.out[..], outbox.unsent_bytes()), (&b"1 a "[..], 6));
        outbox.fill(replies[1], b"2 ");
        assert_eq!(
            (&outbox.out[..], outbox.unsent_bytes()),
            (&b"1 a 2 b "[..], 8)
        );
    }

    #[test]
    fn a_position_is_answered_once_all_earlier_replies_are_complete() {
        let mut outbox = Outbox::default();
        assert!(outbox.has_answered(outbox.next_place()));
        let (first, second) = (outbox.reserve(true), outbox.reserve(true));
        let end = outbox.next_place();
        outbox.fill(second, b"2");
        assert!(outbox.has_answered(first) && !outbox.has_answered(end));
        let late = outbox.reserve(true);
        outbox.fill(first, b"1");
        assert!(outbox.has_answered(end) && !outbox.has_answered(outbox.next_place()));
        outbox.fill(late, b"3");
        outbox.set_composing(true);
        assert!(!outbox.has_answered(end));
        outbox.set_composing(false);
        assert!(outbox.has_answered(outbox.next_place()));
    }

    #[test]
    fn replies_are_sent_in_request_order() {
        let mut outbox = Outbox::default();
        let places: Vec<Seq> = (0..7).map(|n| outbox.reserve(n != 2)).collect();
        let (large, longer) = ([b'x'; 15], [b'y'; 300]);
        outbox.fill(places[6], &longer);
        outbox.fill(places[4], &longer);
        outbox.fill(places[3], b"d");
        outbox.fill(places[1], b"b");
        assert_eq!(outbox.out, b"");
        outbox.fill(places[0], b"a");
        assert_eq!(outbox.out, b"ab");
        outbox.fill(places[2], b"unwanted reply");
        let expected = [&b"abd"[..], &longer].concat();
        assert_eq!(outbox.out, expected);
        assert!(outbox.is_waiting());
        outbox.fill(places[5], &large);
        assert_eq!(outbox.out, [&expected[..], &large, &longer].concat());
        assert!(!outbox.is_waiting());
    }
}
