//! The state of all workloads. Asks the one that fits a client's role for a request, and hands it the outcome. Knows nothing of timing.

use ringfort_cluster::sim::SimRng;

use super::connection::Connection;
use super::databases::{DatabaseCall, OwnDatabases};
use super::histories::{Histories, HistoryCall};
use super::jobs::{JobCall, Jobs};
use super::ledger::{Ledger, LedgerCall};
use super::monotonic::{self, MonotonicReads};
use super::pipelines::{self, PipelineStep};
use super::queues::{QueueCall, Queues};
use super::registers::{RegisterCalls, Registers};
use super::roles::Role;
use super::searches::{SearchCall, Searches};
use super::short_lived::{ShortLived, ShortLivedCall};
use super::slot_maps::{SlotMapCall, SlotMapClient};
use super::slow_scripts::SlowScripts;
use super::swarm::{Swarm, SwarmStep};
use super::twins::{self, TwinsCall};
use super::watches::{self, WatchCall};
use super::{expiry, once, tag_in_shard, unchecked, Outcome, Reply, Request};
use crate::context::Context;
use crate::plan::Plan;

pub struct Workloads {
    pub(super) registers: Registers,
    ledger: Option<Ledger>,
    pub(super) queues: Queues,
    jobs: Jobs,
    histories: Histories,
    short_lived: ShortLived,
    searches: Searches,
    databases: OwnDatabases,
    slot_maps: SlotMapClient,
    pub slow_scripts: SlowScripts,
    pub swarm: Swarm,
    /// The hash tag of each shard.
    pub tags: Vec<String>,
    /// Numbers the keys and values that are used only once.
    last_number: u64,
}

/// Who records the outcome of a request.
pub(super) enum Call {
    Registers(RegisterCalls),
    Listing(RegisterCalls),
    Ledger(LedgerCall),
    Queue(QueueCall),
    Twins(TwinsCall),
    Watch(WatchCall),
    Job(JobCall),
    History(HistoryCall),
    Pipeline(Vec<PipelineStep>),
    Monotonic(MonotonicReads),
    /// With the number of the client among those of the swarm.
    Swarm(usize, Vec<SwarmStep>),
    Rescue,
    Search(SearchCall),
    Database(DatabaseCall),
    SlotMap(SlotMapCall),
    ShortLived(ShortLivedCall),
    /// With the number of the call.
    SlowScript(usize),
    Counter {
        is_increment: bool,
    },
    /// Checked only on the replicas.
    Unchecked,
}

/// What has become of a request.
pub(super) struct Ended<'a> {
    pub outcome: &'a Outcome,
    /// It ends early if the connection was lost.
    pub replies: &'a [Reply],
    pub socket: usize,
    /// Its client has not given up on the socket.
    pub is_current: bool,
}

impl Workloads {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            registers: Registers::new(plan),
            ledger: plan.has_transactions.then(|| Ledger::new(plan)),
            queues: Queues::new(plan),
            jobs: Jobs::new(plan),
            histories: Histories::default(),
            short_lived: ShortLived::default(),
            searches: Searches::default(),
            databases: OwnDatabases::default(),
            slot_maps: SlotMapClient::default(),
            slow_scripts: SlowScripts::default(),
            swarm: Swarm::new(plan.swarm_clients, &mut SimRng::new(plan.seed ^ 0x5AA8)),
            tags: (0..plan.shards.into())
                .map(|it| tag_in_shard(plan.shards, it))
                .collect(),
            last_number: 0,
        }
    }

    /// The clients that read everything once more.
    pub(super) fn final_readers(&self) -> impl Iterator<Item = Role> {
        let ledger_reads = self.ledger.as_ref().map_or(0, Ledger::final_reads);
        let roles = (0..self.registers.count()).map(Role::FinalKey);
        roles
            .chain((0..ledger_reads).map(Role::FinalLedger))
            .chain((0..self.queues.count()).map(Role::FinalQueue))
    }

    pub(super) fn next(
        &mut self,
        client: usize,
        role: Role,
        rng: &mut SimRng,
        context: &Context,
    ) -> Request {
        let (number, now) = (client as u32, context.now());
        self.last_number += 1;
        let (tags, unique) = (&self.tags[..], self.last_number);
        match (role, &mut self.ledger) {
            (Role::Mixed | Role::Reader, Some(_)) if rng.one_in(6) => {
                twins::next(tags, unique, rng)
            }
            (Role::Mixed, Some(_)) if rng.one_in(8) => match rng.one_in(2) {
                true => expiry::rescue(tags, unique, rng),
                false => unchecked::across_groups(tags, rng),
            },
            (Role::Mixed | Role::Reader, Some(ledger)) if rng.one_in(2) => {
                ledger.next(number, now, rng)
            }
            // A write would stall it at a deposed leader, which is where stale reads come from.
            (Role::Reader, _) => self
                .registers
                .get(number, rng.index(self.registers.count()), now),
            (Role::Mixed, _) if !context.plan.evicts_at_maxmemory && rng.one_in(4) => {
                unchecked::on_any_type(rng)
            }
            (Role::Mixed, _) => self.registers.next(number, false, now, rng),
            (Role::Memcached, _) if rng.one_in(30) => self.registers.list(number, now),
            (Role::Memcached, _) => self.registers.next(number, true, now, rng),
            (Role::Counter, _) => {
                let is_increment = !rng.one_in(3);
                let line = if is_increment {
                    "INCR counter"
                } else {
                    "GET counter"
                };
                Request::new(line, Call::Counter { is_increment })
            }
            (Role::OnceWriter(_), _) => once::next(tags, unique, rng),
            (Role::Producer, _) => self.queues.push(rng.index(self.queues.count()), now, rng),
            (Role::Consumer, _) => self.queues.pop(rng),
            (Role::ExpiryReader, _) => self.short_lived.next(unique, context, rng),
            (Role::Cache, _) => unchecked::on_cache(&context.plan, rng),
            (Role::Watcher, ledger) => {
                let ledger = ledger.as_ref().expect("watchers use its accounts");
                watches::begin(ledger.two_accounts(rng), tags, unique, rng)
            }
            (Role::Pipeliner, _) if rng.one_in(2) => self.jobs.next(unique, rng),
            (Role::Pipeliner, _) => pipelines::next(tags, self.jobs.data_key(), unique, rng),
            (Role::Historian, _) => {
                self.histories
                    .next(tags, !context.plan.has_single_failures, rng)
            }
            (Role::JobTaker(queue), _) => self.jobs.take(queue),
            (Role::MonotonicReader, _) => monotonic::next(tags, rng),
            (Role::ClusterClient, _) => self.slot_maps.next(unique, now, rng),
            (Role::Databases, _) => self.databases.next(context.plan.flushes_all, unique, rng),
            // A change of the functions or the definitions fails while the meta group has no leader.
            (Role::Swarm(client), _) => {
                self.swarm
                    .next(client, !context.plan.has_single_failures, rng)
            }
            (Role::Searcher, _) => {
                self.searches
                    .next(number, tags, unique, !context.plan.has_single_failures, rng)
            }
            (Role::SlowScripter, _) => {
                self.slow_scripts
                    .next(tags, !context.plan.has_single_failures, rng)
            }
            (Role::Rude, _) => unreachable!("it has its own connections"),
            (Role::FinalPush(queue), _) => self.queues.push(queue, now, rng),
            (Role::FinalKey(key), _) => self.registers.get(number, key, now),
            (Role::FinalLedger(part), ledger) => ledger
                .as_mut()
                .expect("it has parts")
                .final_read(number, part, now),
            (Role::FinalQueue(queue), _) => self.queues.final_read(queue, now),
        }
    }

    /// Returns the request that has to follow on the same connection.
    pub(super) fn record(
        &mut self,
        request: &Request,
        ended: Ended,
        connection: &mut Connection,
        rng: &mut SimRng,
        context: &mut Context,
    ) -> Result<Option<Request>, String> {
        let Ended {
            outcome,
            replies,
            socket,
            is_current,
        } = ended;
        let now = context.now();
        let mut follow_up = None;
        let recorded = match &request.call {
            Call::Registers(calls) => self.registers.record(calls, outcome, now),
            Call::Listing(calls) => {
                self.registers.record_listing(calls, outcome, context);
                Ok(())
            }
            Call::Ledger(call) => {
                let ledger = self.ledger.as_mut().expect("it has made the request");
                ledger.record(*call, outcome, context)
            }
            Call::Queue(call) => {
                self.queues
                    .record(call, outcome, connection.left_machine(), context)
            }
            Call::Twins(call) => twins::record(*call, outcome, context),
            Call::Watch(call) => {
                let next = watches::record(call, replies, outcome, rng, context);
                next.map(|next| follow_up = next)
            }
            Call::Job(call) => {
                let next = self.jobs.record(*call, replies, context);
                next.map(|next| follow_up = next)
            }
            Call::History(call) => {
                self.histories.record(call, replies);
                Ok(())
            }
            Call::Pipeline(steps) => pipelines::record(steps, replies, context),
            Call::Monotonic(reads) => monotonic::record(reads, replies, context),
            Call::Swarm(client, steps) => self.swarm.record(*client, steps, replies, context),
            Call::ShortLived(call) => self.short_lived.record(*call, outcome, context),
            Call::SlowScript(call) => self.slow_scripts.record(*call, outcome, context),
            Call::Search(call) => {
                self.searches
                    .record(call, request.commands.len(), replies, context)
            }
            Call::Database(call) => {
                let next = self.databases.record(
                    call,
                    (request.commands.len(), replies),
                    is_current,
                    context,
                );
                next.map(|next| follow_up = next)
            }
            Call::SlotMap(call) if is_current => {
                self.slot_maps.record(call, socket, outcome, context)
            }
            Call::SlotMap(_) => Ok(()),
            Call::Rescue => expiry::record(replies, context),
            Call::Counter { is_increment } => {
                connection.record_counter(*is_increment, outcome, context)
            }
            Call::Unchecked => Ok(()),
        };
        recorded.map(|()| follow_up)
    }

    /// Checks the histories.
    pub fn check(&self, context: &mut Context) -> Result<(), String> {
        self.registers.check(context)?;
        self.queues.check(context)?;
        self.histories.check(context)?;
        self.ledger.as_ref().map_or(Ok(()), Ledger::check)
    }
}
