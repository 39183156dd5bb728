//! The requests of one connection, parsed together and run one upon the other: their look-ups overlap, and what holds for all of them is
//! asked once.

use ringfort_commands::{gate, Session};
use ringfort_protocol::{Args, OwnedArgs, Span};

use super::admission::ShortWay;
use super::io::ConnKey;
use super::look_ahead::{first_steps, look_up, LookupStep};
use super::request_reader::PreparedCommand;
use super::router::ClientCall;
use super::worker::Worker;

/// Requests that are prepared together at most: enough for look-ups to overlap, few enough for the nearest cache to keep
/// what was fetched for them.
pub const PIPELINE_PART_MAX: usize = 24;

/// So many reads before its own an entry is fetched.
const ENTRIES_AHEAD: usize = 6;

/// A parsed request.
pub struct ParsedRequest {
    /// Where it lies in the connection's input.
    pub start: usize,
    pub end: usize,
    /// Which of the part's spans are its arguments; they count from `start`.
    pub first: usize,
    pub last: usize,
    pub prepared: PreparedCommand,
}

/// Requests that were parsed together, from `input`.
pub struct PipelinePart<'a> {
    pub input: &'a [u8],
    pub spans: &'a [Span],
    pub requests: &'a mut [ParsedRequest],
}

impl PipelinePart<'_> {
    /// The arguments of a request, as bytes and the spans in them.
    #[inline(always)]
    pub fn args(&self, at: usize) -> (&[u8], &[Span]) {
        let request = &self.requests[at];
        let spans = &self.spans[request.first..request.last];
        (&self.input[request.start..], spans)
    }
}

impl Worker {
    /// A call whose command has another name on this node (`rename-command`), with the name that it has in the table.
    #[inline]
    pub fn renamed(
        &self,
        session: &Session,
        (buf, spans): (&[u8], &[Span]),
        prepared: PreparedCommand,
    ) -> Option<(OwnedArgs, PreparedCommand)> {
        let names = &self.reader.names;
        let names = names.as_ref().filter(|_| prepared.command.is_none())?;
        if session.is_own {
            // The node itself calls them as the table does.
            let args = OwnedArgs::copy_of(&Args::new(buf, spans));
            let prepared = self.prepare(&args.as_args());
            return Some((args, prepared));
        }
        let args = names.translated(&Args::new(buf, spans))?;
        let prepared = self.prepare(&args.as_args());
        Some((args, prepared))
    }

    /// Looks up a single command.
    pub fn prepare(&self, args: &Args) -> PreparedCommand {
        self.reader.prepare(args, None)
    }

    /// Begins the look-ups of the keys of requests that are about to run.
    #[inline]
    pub fn look_ahead(&self, session: &Session, requests: &mut [ParsedRequest]) {
        first_steps(requests, usize::MAX, |of, step| {
            self.take(session, &mut of.prepared, step);
        });
    }

    /// As [`Worker::look_ahead`], for reads that run at once. Their entries are fetched while those before them run: see [`Worker::look_on`].
    #[inline]
    pub(super) fn look_ahead_of_reads(&self, session: &Session, requests: &mut [ParsedRequest]) {
        first_steps(requests, ENTRIES_AHEAD, |of, step| {
            self.take(session, &mut of.prepared, step);
        });
    }

    /// The read at `at` is about to run.
    #[inline(always)]
    pub(super) fn look_on(&self, database: u16, requests: &[ParsedRequest], at: usize) {
        let Some(ParsedRequest { prepared, .. }) = requests.get(at + ENTRIES_AHEAD) else {
            return;
        };
        if let Some(place) = prepared.place {
            let shard = &self.shards[usize::from(prepared.shard_place)];
            let keyspace = shard.databases.keyspace(database);
            keyspace.prefetch_entry(prepared.hash, place);
        }
    }

    #[inline]
    fn take(&self, session: &Session, prepared: &mut PreparedCommand, step: LookupStep) {
        let Some(command) = prepared.command.filter(|_| prepared.is_here) else {
            return;
        };
        // A write's own look-up begins when it is applied; here it joins a turn.
        let is_write = command.is_write && prepared.has_shard;
        if is_write && step == LookupStep::Segment {
            return;
        }
        let shard = &self.shards[usize::from(prepared.shard_place)];
        match step {
            LookupStep::Place if is_write => shard.expect_write(),
            LookupStep::Entry if is_write => shard.expect_write_soon(),
            _ => {
                let keyspace = shard.databases.keyspace(session.database);
                look_up(keyspace, prepared.hash, &mut prepared.place, step);
            }
        }
    }

    /// Runs requests of a part from the one at `from` on, as long as they can take the [`ShortWay`]. Gives how many.
    pub fn run_simple(
        &mut self,
        session: &mut Session,
        conn: ConnKey,
        part: &PipelinePart,
        from: usize,
    ) -> usize {
        let Some(way) = ShortWay::of(session, &mut self.view, &self.shared.view) else {
            return 0;
        };
        way.each_simple(session, (part, from), |_, prepared, invocation| {
            let command = invocation.command;
            let is_stopped = self.io.has_long_slice()
                || command.is_new && !gate::is_known_to_all(command.command, &self.host)
                || command.takes_memory && !self.make_room();
            if !is_stopped {
                let place = (usize::from(prepared.shard_place), prepared.shard);
                let call = ClientCall {
                    invocation: *invocation,
                    conn,
                    wanted: true,
                };
                self.run_at(&call, place, prepared.key());
            }
            !is_stopped
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{requests, Alone, FakeClient};
    use ringfort_cluster::topology::Topology;
    use ringfort_commands::ReplyMode;
    use std::sync::Arc;

    #[test]
    fn what_old_nodes_do_not_know_is_refused_until_there_are_none() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let mut caller = FakeClient::of(worker);
        // Gives how many were run as simple ones, too.
        let mut ask_under = |semantics: u16| {
            let mut topology = Topology::clone(&worker.shared.topology.current());
            topology.epoch = topology.epoch.next();
            topology.semantics = semantics.into();
            assert!(worker.shared.topology.offer(Arc::new(topology)));
            let (input, spans, mut requests) = requests(worker, &["PFADD h a"]);
            let part = PipelinePart {
                input: &input,
                spans: &spans,
                requests: &mut requests,
            };
            let (session, conn) = (&mut caller.session, caller.conn);
            let ran = worker.run_simple(session, conn, &part, 0);
            caller.send(worker, &["PFADD", "h", "a"]);
            worker.flush();
            (ran, caller.heard(worker))
        };
        let (ran, refusal) = ask_under(1);
        assert!(refusal.starts_with("-ERR 'pfadd' has to wait"), "{refusal}");
        assert_eq!((ran, ask_under(2)), (0, (1, ":1 :0 ".into())));
        alone.stop();
    }

    #[test]
    fn simple_requests_run_until_one_comes_that_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let mut caller = FakeClient::of(worker);
        let lines = ["SET a 1", "GET a", "INCR a", "PING", "GET b", "MGET a b"];
        let (input, spans, mut requests) = requests(worker, &lines);
        let part = PipelinePart {
            input: &input,
            spans: &spans,
            requests: &mut requests,
        };
        let (session, conn) = (&mut caller.session, caller.conn);
        assert_eq!(worker.run_simple(session, conn, &part, 0), 3);
        assert_eq!(worker.run_simple(session, conn, &part, 3), 0);
        assert_eq!(worker.run_simple(session, conn, &part, 4), 1);
        assert_eq!(worker.run_simple(session, conn, &part, 5), 0);
        // Of this connection something has to be known for each.
        session.replies = ReplyMode::Off;
        assert_eq!(worker.run_simple(session, conn, &part, 0), 0);
        worker.flush();
        assert_eq!(caller.heard(worker), "+OK $1 1 :2 $-1 ");
        alone.stop();
    }
}
