//! The kinds of clients, and how many of each a plan has.

use crate::plan::Plan;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Mixed,
    /// Mostly reads: a client that waits for a write at an isolated leader sees nothing stale.
    Reader,
    /// Increments and reads one key without waiting for replies.
    Counter,
    /// Uses the string keys through the memcached port.
    Memcached,
    /// Sends writes that must not be applied twice, always to this machine.
    OnceWriter(usize),
    Producer,
    Consumer,
    Cache,
    Watcher,
    /// Reads a key while it expires.
    ExpiryReader,
    /// Sends pipelines whose commands depend on their order.
    Pipeliner,
    /// Sends random pipelines, which are checked together with those of the others.
    Historian,
    /// Reads what the pipeliners increment.
    MonotonicReader,
    /// Writes documents and searches them.
    Searcher,
    /// Uses its own databases.
    Databases,
    /// Uses the cluster port, with a slot map that may be stale.
    ClusterClient,
    /// Calls scripts that are moved to their own thread.
    SlowScripter,
    /// Opens a connection for each request, and does not wait for the replies.
    Rude,
    /// Sends drawn commands on its own keys. With its number among these clients.
    Swarm(usize),
    /// Takes the jobs that pipeliners push to a queue, and looks for their data.
    JobTaker(usize),
    /// Pushes one element for a consumer that still waits at the end.
    FinalPush(usize),
    // These repeat their read until it succeeds.
    FinalKey(usize),
    FinalLedger(usize),
    FinalQueue(usize),
}

impl Role {
    /// The clients that start with the run.
    pub fn all_of(plan: &Plan) -> Vec<Self> {
        let writers = (0..plan.founders).filter(|_| plan.loses_quorums);
        let roles = [Self::Mixed, Self::Reader]
            .into_iter()
            .cycle()
            .take(plan.clients);
        let roles = roles
            .chain(std::iter::repeat_n(Self::Memcached, plan.memcached_clients))
            .chain(writers.map(Self::OnceWriter))
            .chain(plan.has_counter.then_some(Self::Counter))
            .chain((plan.consumers > 0).then_some(Self::Producer))
            .chain(std::iter::repeat_n(Self::Consumer, plan.consumers))
            .chain(std::iter::repeat_n(
                Self::Watcher,
                plan.watchers * usize::from(plan.has_transactions),
            ))
            .chain(std::iter::repeat_n(Self::ExpiryReader, plan.expiry_readers))
            .chain(std::iter::repeat_n(Self::Pipeliner, plan.pipeliners))
            .chain(std::iter::repeat_n(Self::Historian, plan.historians))
            .chain((0..2).map(Self::JobTaker).filter(|_| plan.pipeliners > 0))
            .chain(plan.cache_policy.map(|_| Self::Cache))
            .chain(plan.has_monotonic_reader.then_some(Self::MonotonicReader))
            .chain((0..plan.swarm_clients).map(Self::Swarm))
            .chain(std::iter::repeat_n(Self::Searcher, plan.searchers))
            .chain(plan.has_databases.then_some(Self::Databases))
            .chain(plan.has_cluster_client.then_some(Self::ClusterClient))
            .chain(std::iter::repeat_n(Self::SlowScripter, plan.slow_scripters))
            .chain(plan.has_rude_client.then_some(Self::Rude));
        roles.filter(|_| !plan.is_scripted).collect()
    }

    pub fn blocks(self) -> bool {
        matches!(self, Self::Consumer | Self::JobTaker(_))
    }

    /// Whether it begins after the workloads have ended.
    pub fn is_final(self) -> bool {
        matches!(
            self,
            Self::FinalPush(_) | Self::FinalKey(_) | Self::FinalLedger(_) | Self::FinalQueue(_)
        )
    }
}
