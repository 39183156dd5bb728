//! SCAN over a run, which is a sequence of consecutive groups led by one node. [`rounds`] joins
//! runs into the reply for a client.
//!
//! A cursor holds the group in its top 16 bits, followed by the top 48 bits of the hash at which to
//! resume. Keyspaces are walked in hash order, and segment boundaries never use the dropped bits. For a
//! group from 16,384 on, the top bits are `01`, and 28 bits of the group and 34 of the hash follow.

pub(crate) mod pages;
pub(crate) mod rounds;

use std::fmt::Display;

use ringfort_cluster::{wide, GroupId};
use ringfort_commands::scan::{parse_cursor, ScanOptions, COUNT_MAX};
use ringfort_commands::{Call, CommandError};
use ringfort_protocol::replies::{Frame, ReplyReader};
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply};

use super::spread::{await_replies, send_dbsize};
use super::MultiKeyHost;
use crate::context::Context;
use crate::context::LocalRead;
use crate::reply::io::{Forwarded, RoundsTime};
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;

const HASH_BITS: u32 = 48;
const WIDE: u64 = 1 << 62;
const WIDE_HASH_BITS: u32 = WIDE.ilog2() - wide::ID_BITS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    group: GroupId,
    hash: u64,
}

impl Cursor {
    fn start_of(group: GroupId) -> Self {
        Self { group, hash: 0 }
    }

    fn decode(number: u64) -> Self {
        let (number, bits) = match number.checked_sub(WIDE) {
            Some(rest) => (rest, WIDE_HASH_BITS),
            None => (number, HASH_BITS),
        };
        Self {
            group: GroupId((number >> bits) as u32),
            hash: number << (64 - bits),
        }
    }

    fn encode(self) -> u64 {
        let group = u64::from(self.group.0);
        let (base, bits) = if group < WIDE >> HASH_BITS {
            (0, HASH_BITS)
        } else {
            (WIDE, WIDE_HASH_BITS)
        };
        base + (group << bits | self.hash >> (64 - bits))
    }
}

/// The state of one run.
struct Scan {
    request: Forwarded,
    cursor: Cursor,
    /// The COUNT option.
    wanted: usize,
    /// The matching keys as bulk strings, and their number.
    found: Vec<u8>,
    count: usize,
    /// The unused part of COUNT. A step on a non-empty group uses at least 1.
    budget: usize,
    /// Keys that may still be examined, whether they match or not.
    examined_left: usize,
    /// The last group whose prepared transactions the scan has waited for.
    waited_for: Option<GroupId>,
    took_ns: u64,
}

/// Scans one run, for a waiter on any node.
pub(crate) fn run_for(host: &mut impl MultiKeyHost, invocation: &Invocation, target: ReplyTo) {
    let (cursor, wanted) = match parse_arguments(&invocation.call(host.cx().now())) {
        Ok(arguments) => arguments,
        Err(error) => return host.cx_mut().complete_error(target, error.text()),
    };
    let scan = Scan {
        request: Forwarded::new(invocation, GroupId(0), target),
        cursor: Cursor::decode(cursor),
        wanted,
        found: Vec::new(),
        count: 0,
        budget: wanted,
        examined_left: COUNT_MAX,
        waited_for: None,
        took_ns: 0,
    };
    host.after_writes(move |host| resume(host, scan));
}

/// Returns the cursor and COUNT.
fn parse_arguments(call: &Call) -> Result<(u64, usize), CommandError> {
    let cursor = parse_cursor(call.arg(1))?;
    let options = ScanOptions::parse(call, 2, true)?;
    Ok((cursor, options.count_asked))
}

/// Scans this worker's groups, and passes the scan on when it reaches those of another worker.
fn resume<H: MultiKeyHost>(host: &mut H, mut scan: Scan) {
    host.flush();
    let end = host.cx().reader.map.end();
    let is_first = |scan: &Scan| {
        parse_cursor(scan.request.args.as_args().at(1))
            .is_ok_and(|it| Cursor::decode(it) == scan.cursor)
    };
    while scan.cursor.group < end {
        let (cx, group) = (host.cx(), scan.cursor.group);
        // The client's node must know of a join before it skips the source: it may have scanned the target already.
        if cx.reader.map.serving().binary_search(&group).is_err() {
            if is_first(&scan) {
                let mut later = cx.reader.map.serving().iter().copied();
                scan.cursor = Cursor::start_of(later.find(|it| *it > group).unwrap_or(end));
            }
            break;
        }
        let Some(place) = cx.place_here(group) else {
            return host.task(cx.worker_of(group), move |host| {
                host.after_writes(move |host| resume(host, scan));
            });
        };
        if host.local_read(place, group) == LocalRead::No {
            // That ends the run, unless it is the first group: then the run belongs to its leader.
            if !is_first(&scan) {
                break;
            }
            return host.forward(&scan.request.invocation(), group, scan.request.target);
        }
        if scan.waited_for != Some(group) && cx.groups[place].databases.has_prepared() {
            return wait_for_transactions(host, scan);
        }
        if let Err(error) = scan.step(host.cx_mut(), place) {
            return host.cx_mut().complete_error(scan.request.target, &error);
        }
        if scan.count >= scan.wanted || scan.budget == 0 || scan.examined_left == 0 {
            break;
        }
    }
    let at_end = scan.cursor.group >= end;
    let cursor = if at_end { 0 } else { scan.cursor.encode() };
    let page = (cursor, &scan.found[..], scan.count);
    finish(host.cx_mut(), &scan.request, page, scan.took_ns);
}

/// A prepared transaction may already be acknowledged, so the scan must not miss its keys. A DBSIZE
/// queues behind the transactions' locks and serves as a barrier.
fn wait_for_transactions<H: MultiKeyHost>(host: &mut H, mut scan: Scan) {
    let (group, database) = (scan.cursor.group, scan.request.database);
    scan.waited_for = Some(group);
    let version = host.cx().reader.map.version();
    let time = RoundsTime::default();
    let barrier = await_replies(host, 1, time, move |host, reply| match reply {
        Ok(_) => resume(host, scan),
        Err(_) if host.cx().reader.map.has_join_since(version) => resume(
            host,
            Scan {
                waited_for: None,
                ..scan
            },
        ),
        Err(error) => host.cx_mut().io.complete(scan.request.target, error),
    });
    send_dbsize(host, group, database, barrier.of(0));
}

impl Scan {
    /// Calls the SCAN handler once on the group at `place`, with the hash as its cursor.
    fn step(&mut self, cx: &mut Context, place: usize) -> Result<(), String> {
        let (started, seed) = (cx.io.nanos(), cx.rng.next_u64());
        let (group, request, mut out) = (&cx.groups[place], &self.request, Vec::new());
        let args = with_cursor(&request.args.as_args(), self.cursor.hash);
        let call = group.read_call(
            args.as_args(),
            request.database,
            cx.now(),
            seed,
            Proto::Resp2,
        );
        group.read(request.command, &call, &mut out);
        let took_ns = cx.io.nanos().saturating_sub(started);
        cx.io.stats.called_often(request.command.id, 0, took_ns);
        self.took_ns += took_ns;
        let (next, keys, count) = parse_step(&out)?;
        self.found.extend_from_slice(keys);
        self.count += count;
        let size = group.databases.keyspace(request.database).len();
        let examined = self.wanted.clamp(1, COUNT_MAX).min(size);
        self.examined_left = self.examined_left.saturating_sub(examined);
        let cost = match next {
            // So that a small keyspace needs few calls.
            0 if size == 0 => 0,
            0 => count.max(1),
            // As in Redis, COUNT bounds the work, however few keys match.
            _ => count.max(examined),
        };
        self.budget = self.budget.saturating_sub(cost);
        match next {
            0 => self.cursor = Cursor::start_of(self.cursor.group.next()),
            hash => self.cursor.hash = hash,
        }
        Ok(())
    }
}

/// The content of a SCAN reply: the next cursor, the keys as bulk strings, and their number.
type Page<'a> = (u64, &'a [u8], usize);

/// Logs the command if it was slow, and answers it.
fn finish(cx: &mut Context, request: &Forwarded, page: (impl Display, &[u8], usize), took_ns: u64) {
    let (args, target, mut out) = (request.args.as_args(), request.target, Vec::new());
    cx.io
        .note_duration(request.command, &args, took_ns, &target);
    let (cursor, keys, count) = page;
    let mut reply = Reply::new(&mut out, target.proto);
    reply.array(2);
    reply.bulk(cursor.to_string().as_bytes());
    reply.array(count);
    reply.raw(keys);
    cx.io.complete(target, &out);
    cx.flush_wanted = true;
}

fn with_cursor(args: &Args, cursor: u64) -> OwnedArgs {
    let cursor = cursor.to_string();
    let head = [args.at(0), cursor.as_bytes()];
    OwnedArgs::new(head.into_iter().chain(args.from(2)))
}

/// Parses a SCAN reply.
fn parse_step(reply: &[u8]) -> Result<Page<'_>, String> {
    let mut reader = ReplyReader::new(reply);
    if let Ok(Frame::Error(text)) = reader.frame() {
        return Err(String::from_utf8_lossy(text).into_owned());
    }
    let cursor = reader.bulk().and_then(|digits| parse_cursor(digits).ok());
    match cursor.zip(reader.array()) {
        Some((cursor, count)) => Ok((cursor, reader.rest(), count)),
        None => Err("ERR invalid SCAN reply from a group; expected a cursor and keys".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips() {
        for group in [0, 1, 63, 16_383, 16_384, (1 << 28) - 1].map(GroupId) {
            for hash in [0, 1 << 16, 0xABCD_EF01_2345_0000, u64::MAX << 16] {
                let is_wide = group.0 >= 16_384;
                let hash = if is_wide { hash >> 30 << 30 } else { hash };
                let cursor = Cursor { group, hash };
                assert_eq!(Cursor::decode(cursor.encode()), cursor);
                assert!(cursor.encode() >> 62 == u64::from(is_wide));
            }
        }
    }

    #[test]
    fn a_scan_reply_is_parsed() {
        let reply = b"*2\r\n$3\r\n512\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n";
        assert_eq!(
            parse_step(reply),
            Ok((512, &b"$1\r\na\r\n$1\r\nb\r\n"[..], 2))
        );
        assert_eq!(parse_step(b"-ERR no\r\n"), Err("ERR no".into()));
    }
}
