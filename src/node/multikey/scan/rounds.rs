//! A client's SCAN or CLUSTERSCAN. It continues over the runs of all nodes until it has COUNT keys, so a small
//! keyspace takes one call, as in Redis.
//!
//! Each round queries several runs in parallel and keeps the replies that are contiguous. The first
//! round queries one run, which is enough for a large keyspace. Later rounds grow while few keys
//! are found. A call that continues a scan starts with about as many runs as the last call used.

use ringfort_cluster::{GroupId, GroupMap, SlotSet};
use ringfort_commands::cluster::ClusterScan;
use ringfort_commands::scan::COUNT_MAX;
use ringfort_commands::Call;
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{Proto, Reply};

use super::{finish, parse_arguments, parse_step, run_for, with_cursor, Cursor};
use crate::context::Context;
use crate::multikey::own_slots::scanned_slots;
use crate::multikey::spread::{await_replies, send_dbsize};
use crate::multikey::MultiKeyHost;
use crate::reply::io::{Forwarded, RoundsTime};
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;

/// Runs per round.
const RUNS_MAX: usize = 32;
/// The largest factor by which the number of runs grows per round.
const GROWTH: usize = 4;

struct Progress {
    cursor: u64,
    /// The keys as bulk strings, and their number.
    keys: Vec<u8>,
    count: usize,
    /// The unused part of COUNT.
    budget: usize,
    /// The number of keys that a run examines before it stops inside a group.
    run_cost: usize,
    /// Runs of the next round.
    runs: usize,
    /// Runs whose keys were taken.
    taken: usize,
    is_done: bool,
    /// On the cluster port, the slots whose keys are kept.
    slots: Option<SlotSet>,
}

impl Progress {
    fn new(cursor: u64, count: usize) -> Self {
        Self {
            cursor,
            keys: Vec::new(),
            count: 0,
            budget: count,
            run_cost: count.min(COUNT_MAX),
            runs: 1,
            taken: 0,
            is_done: false,
            slots: None,
        }
    }

    /// Returns how many of the `count` keys it has kept.
    fn keep(&mut self, keys: &[u8], count: usize) -> usize {
        let Some(slots) = &self.slots else {
            self.keys.extend_from_slice(keys);
            return count;
        };
        let (mut reader, mut kept) = (ReplyReader::new(keys), 0);
        for key in std::iter::from_fn(|| reader.bulk()).filter(|it| slots.contains_key(it)) {
            Reply::new(&mut self.keys, Proto::Resp2).bulk(key);
            kept += 1;
        }
        kept
    }

    /// Moves the cursor past the groups that have none of the slots.
    fn skip_other_groups(&mut self, map: &GroupMap) {
        let (Some(slots), current) = (&self.slots, Cursor::decode(self.cursor).group) else {
            return;
        };
        let is_wanted =
            |it: &&GroupId| **it >= current && map.slots(**it).is_some_and(|it| it.overlaps(slots));
        match map.serving().iter().find(is_wanted) {
            Some(&next) if next > current => self.cursor = Cursor::start_of(next).encode(),
            Some(_) => {}
            None => (self.cursor, self.is_done) = (0, true),
        }
    }

    /// Adds the replies of runs that started at `starts`. Leaders may have moved, so runs can
    /// overlap or leave gaps.
    fn take(&mut self, starts: &[u64], replies: &[&[u8]]) -> Result<(), String> {
        let before = self.count;
        for (start, reply) in starts.iter().zip(replies) {
            if self.is_done || *start != self.cursor {
                continue;
            }
            let (next, keys, count) = parse_step(reply)?;
            let count = self.keep(keys, count);
            (self.count, self.taken) = (self.count + count, self.taken + 1);
            // A run does not report how many keys MATCH or TYPE filtered out.
            let cost = match Cursor::decode(next).hash {
                0 => count,
                _ => count.max(self.run_cost),
            };
            self.budget = self.budget.saturating_sub(cost);
            self.is_done = next == 0 || next == self.cursor || self.budget == 0;
            self.cursor = next;
        }
        let keys_per_run = 1 + (self.count - before) / starts.len();
        let useful = self.budget.min(COUNT_MAX).div_ceil(keys_per_run);
        self.runs = useful.clamp(1, RUNS_MAX.min(GROWTH * self.runs));
        Ok(())
    }
}

struct ClientScan {
    request: Forwarded,
    cluster_scan: Option<ClusterScan>,
    /// The COUNT option.
    count: usize,
    /// The end of the group ids when the call began.
    end: GroupId,
    progress: Progress,
    time: RoundsTime,
}

pub(crate) fn run(host: &mut impl MultiKeyHost, call: &ClientCall) {
    let (cx, invocation) = (host.cx_mut(), &call.invocation);
    let target = cx.io.target_of(call);
    cx.io.stats.called_untimed(invocation.command.id);
    let is_cluster_scan = invocation.command.command.name == ClusterScan::NAME;
    let cluster_scan = is_cluster_scan.then(|| ClusterScan::parse(&invocation.call(cx.now())));
    let parsed = cluster_scan.transpose().and_then(|cluster_scan| {
        let args = (cluster_scan.as_ref()).map_or(invocation.args, |it| it.scan.as_args());
        let call = Call {
            args,
            ..invocation.call(cx.now())
        };
        Ok((parse_arguments(&call)?, cluster_scan))
    });
    let ((cursor, count), cluster_scan) = match parsed {
        Ok(arguments) => arguments,
        Err(error) => {
            cx.io.stats.failed(invocation.command.id);
            return cx.complete_error(target, error.text());
        }
    };
    cx.io.hold_next(&target);
    let mut progress = Progress::new(cursor, count);
    progress.slots = match &cluster_scan {
        Some(scan) => scan.slot.map(|slot| SlotSet::from_iter([(slot, slot)])),
        None => scanned_slots(cx, invocation.caller),
    };
    if cursor != 0 && cx.scan_runs.0 == count {
        progress.runs = (cx.scan_runs.1 * 3 / 2).clamp(1, RUNS_MAX);
    }
    let scan = ClientScan {
        request: Forwarded::new(invocation, GroupId(0), target),
        cluster_scan,
        count,
        end: cx.reader.map.end(),
        progress,
        time: RoundsTime::default(),
    };
    start_round(host, scan);
}

fn start_round<H: MultiKeyHost>(host: &mut H, mut scan: ClientScan) {
    scan.progress.skip_other_groups(&host.cx().reader.map);
    if scan.progress.is_done {
        return end_scan(host, scan);
    }
    let (request, progress) = (&scan.request, &scan.progress);
    let runs = if progress.slots.is_some() {
        1
    } else {
        progress.runs
    };
    let starts = run_starts(host.cx(), scan.progress.cursor, runs);
    let args = (scan.cluster_scan.as_ref()).map_or(request.args.as_args(), |it| it.scan.as_args());
    let with_start = |start: &u64| with_cursor(&args, *start);
    let calls: Vec<_> = starts.iter().map(with_start).collect();
    let (database, target, version) = (
        request.database,
        request.target,
        host.cx().reader.map.version(),
    );
    let targets = await_replies(
        host,
        calls.len(),
        scan.time.clone(),
        move |host, replies| {
            let (cx, progress) = (host.cx_mut(), &mut scan.progress);
            // After a join, a later run may have missed the keys that an earlier one no longer found.
            let runs = if cx.reader.map.has_join_since(version) {
                1
            } else {
                starts.len()
            };
            match replies.map(|replies| progress.take(&starts[..runs], replies)) {
                Ok(Ok(())) if !progress.is_done => return start_round(host, scan),
                Ok(Err(error)) => return cx.complete_error(target, &error),
                Err(error) if progress.count == 0 => return cx.io.complete(target, error),
                // After an error, return the keys found so far. If it lasts, the next call gets it.
                Ok(Ok(())) | Err(_) => {}
            }
            match progress.cursor {
                0 => end_scan(host, scan),
                _ => answer(cx, &scan),
            }
        },
    );
    for (part, args) in calls.iter().enumerate() {
        let target = targets.of(part);
        let invocation = Invocation::for_reply(&target, CommandLine::of(args.as_args()), database);
        run_for(host, &invocation, target);
    }
}

/// The last group is scanned. But a split may have moved keys to a new one, which comes after it.
fn end_scan<H: MultiKeyHost>(host: &mut H, scan: ClientScan) {
    let reader = &host.cx().reader;
    let pending = reader
        .map
        .next_id()
        .and_then(|it| reader.next_map.parent(it));
    let Some(parent) = pending else {
        return answer(host.cx_mut(), &scan);
    };
    // If it has split, this node knows by the time that the parent answers.
    let database = scan.request.database;
    let probe = await_replies(host, 1, scan.time.clone(), move |host, reply| match reply {
        Ok(_) => answer(host.cx_mut(), &scan),
        Err(error) => host.cx_mut().io.complete(scan.request.target, error),
    });
    send_dbsize(host, parent, database, probe.of(0));
}

fn answer(cx: &mut Context, scan: &ClientScan) {
    let (progress, nanos) = (&scan.progress, scan.time.nanos());
    let cursor = match progress.cursor {
        0 if cx.reader.map.end() > scan.end => Cursor::start_of(scan.end).encode(),
        cursor => cursor,
    };
    let cursor = match scan.cluster_scan {
        Some(_) => ClusterScan::cursor(cursor),
        None => cursor.to_string(),
    };
    cx.scan_runs = (scan.count, progress.taken);
    cx.io.stats.add_latency(scan.request.command.id, nanos);
    finish(
        cx,
        &scan.request,
        (cursor, &progress.keys, progress.count),
        nanos,
    );
}

/// `cursor`, followed by the start of each later group at which the leader changes.
fn run_starts(cx: &Context, cursor: u64, runs: usize) -> Vec<u64> {
    let (leaders, topology, map) = (
        cx.shared.leaders.current(),
        cx.shared.topology.current(),
        &cx.reader.map,
    );
    let leader = |group| {
        map.slots(group)
            .filter(|it| !it.is_empty())
            .and_then(|_| leaders.leader(&topology, group))
    };
    let current = Cursor::decode(cursor).group;
    let gap_before = |pair: &[GroupId]| Some(pair[0].next()).filter(|it| *it < pair[1]);
    let later = map
        .serving()
        .windows(2)
        .flat_map(|pair| gap_before(pair).into_iter().chain([pair[1]]));
    let later = map.serving().first().copied().into_iter().chain(later);
    // A run ends at a group that has joined another one, and the next skips all such groups in a row.
    let changes = later.filter(|it| *it > current && leader(*it) != leader(it.previous()));
    let starts = changes.map(|group| Cursor::start_of(group).encode());
    std::iter::once(cursor).chain(starts).take(runs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(group: GroupId) -> u64 {
        Cursor { group, hash: 0 }.encode()
    }

    /// Adds runs, each given as its start, its end and its only key.
    fn take(progress: &mut Progress, runs: &[(u64, u64, &str)]) {
        let reply = |(_, next, key): &(u64, u64, &str)| {
            let next = next.to_string();
            format!("*2\r\n${}\r\n{next}\r\n*1\r\n$1\r\n{key}\r\n", next.len())
        };
        let replies: Vec<String> = runs.iter().map(reply).collect();
        let replies: Vec<&[u8]> = replies.iter().map(String::as_bytes).collect();
        let starts: Vec<u64> = runs.iter().map(|run| run.0).collect();
        progress.take(&starts, &replies).unwrap();
    }

    #[test]
    fn runs_that_overlap_or_follow_a_gap_are_dropped() {
        let mut progress = Progress::new(0, 100);
        let overlap = [
            (0, at(GroupId(3)), "a"),
            (at(GroupId(2)), at(GroupId(3)), "x"),
            (at(GroupId(3)), at(GroupId(4)), "b"),
        ];
        take(&mut progress, &overlap);
        take(
            &mut progress,
            &[
                (at(GroupId(4)), at(GroupId(5)), "c"),
                (at(GroupId(6)), 0, "y"),
            ],
        );
        assert_eq!(progress.keys, b"$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n");
        assert_eq!((progress.cursor, progress.is_done), (at(GroupId(5)), false));
        take(&mut progress, &[(at(GroupId(5)), 0, "d")]);
        assert_eq!((progress.count, progress.is_done), (4, true));
    }

    #[test]
    fn a_scan_ends_when_count_is_used_up_or_a_run_does_not_advance() {
        let within_group = at(GroupId(1)) + 7;
        for (count, next, is_done) in [
            (1, at(GroupId(2)), true),
            (2, at(GroupId(2)), false),
            (100, at(GroupId(1)), true),
            (100, within_group, true),
            (COUNT_MAX + 1, within_group, false),
        ] {
            let mut progress = Progress::new(at(GroupId(1)), count);
            take(&mut progress, &[(at(GroupId(1)), next, "a")]);
            assert_eq!(progress.is_done, is_done, "COUNT {count}, cursor {next}");
        }
    }
}
