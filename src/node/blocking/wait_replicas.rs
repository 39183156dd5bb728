//! RF.COPIES, the basis of WAIT and WAITAOF: how many replicas have what a group's leader has
//! applied, and whether the leader has synced it. Any node may ask; the leader answers from Raft's
//! replication progress, or with `SYNC` from what the replicas have synced (`log_syncs`).

use ringfort_cluster::{GroupId, Index};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{parse_i64, Args, OwnedArgs, Reply};
use tokio::sync::mpsc::UnboundedSender;

use super::{log_syncs, BlockingHost};
use crate::context::Dispatcher;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;

/// How far one entry of a group has been replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// The last entry that was applied at the time of the first query.
    pub index: u64,
    /// The node that answered, and its last WAL record then. Later queries check if that is synced.
    pub leader: i64,
    pub record: u64,
    /// Replicas that have the entry, on disk if the query says `SYNC`, not counting the leader.
    pub replicas: u64,
    /// The leader has it on disk.
    pub is_synced: bool,
}

impl ReplicationStatus {
    fn args(&self, syncs: bool) -> OwnedArgs {
        let numbers = [self.index as i64, self.leader, self.record as i64];
        let words = numbers.map(|number| number.to_string());
        let words = words.iter().map(String::as_str);
        OwnedArgs::new(
            ["RF.COPIES"]
                .into_iter()
                .chain(words)
                .chain(syncs.then_some("SYNC")),
        )
    }

    fn write(&self, reply: &mut Reply) {
        reply.array(5);
        reply.int(self.index as i64);
        reply.int(self.leader);
        reply.int(self.record as i64);
        reply.int(self.replicas as i64);
        reply.int(self.is_synced.into());
    }

    /// `None` for an error reply.
    fn read(reply: &[u8]) -> Option<Self> {
        let mut reader = ReplyReader::new(reply);
        reader.array().filter(|len| *len == 5)?;
        Some(Self {
            index: reader.int()? as u64,
            leader: reader.int()?,
            record: reader.int()? as u64,
            replicas: reader.int()? as u64,
            is_synced: reader.int()? != 0,
        })
    }
}

/// Queries the leader of a group. `previous` is its last answer, or the default for a first query.
/// `results` gets `None` if the query fails, for example because the group has no leader.
/// With `syncs`, only replicas that have the entry on disk count.
pub fn query(
    worker: &mut impl Dispatcher,
    group: GroupId,
    previous: ReplicationStatus,
    syncs: bool,
    results: UnboundedSender<(GroupId, Option<ReplicationStatus>)>,
) {
    let target = worker.cx_mut().io.call_back(Box::new(move |reply| {
        // The client may have disconnected.
        let _ = results.send((group, ReplicationStatus::read(reply)));
    }));
    let args = previous.args(syncs);
    worker.send(&Invocation::internal(args.as_args(), 0), group, target);
    worker.cx_mut().flush_wanted = true;
}

/// Answers a [`query`] for the group at `place`, which this node leads.
pub(crate) fn answer(host: &mut impl BlockingHost, args: &Args, place: usize, target: ReplyTo) {
    let cx = host.cx();
    let number = |at: usize| args.get(at).and_then(parse_i64).unwrap_or(0);
    let (me, wal, group) = (cx.shared.node_id().0 as i64, &cx.log.wal, &cx.groups[place]);
    let index = match number(1) {
        0 => group.applied().0 .0,
        index => index as u64,
    };
    // Another leader's record number means nothing in this node's WAL.
    let record = match number(2) == me {
        true => number(3) as u64,
        false => wal.as_ref().map_or(0, |wal| wal.written().0),
    };
    let others = group.standing.nodes.iter().map(|(id, _)| *id);
    let others = others.filter(|id| *id != group.replica.id());
    let progress = others.filter_map(|id| group.replica.matched(id));
    let mut status = ReplicationStatus {
        index,
        leader: me,
        record,
        replicas: progress.filter(|it| it.index >= Index(index)).count() as u64,
        is_synced: wal.as_ref().is_some_and(|wal| wal.synced().0 >= record),
    };
    if args.get(4) == Some(b"SYNC") {
        status.replicas = log_syncs::synced_followers(host, place, Index(index));
        if !status.is_synced {
            log_syncs::start_sync(host);
        }
    }
    let mut out = Vec::new();
    status.write(&mut Reply::new(&mut out, target.proto));
    host.cx_mut().io.complete(target, &out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_protocol::Proto;

    #[test]
    fn a_status_round_trips() {
        let status = ReplicationStatus {
            index: 7,
            leader: -3,
            record: 9,
            replicas: 2,
            is_synced: true,
        };
        let mut out = Vec::new();
        status.write(&mut Reply::new(&mut out, Proto::Resp2));
        assert_eq!(ReplicationStatus::read(&out), Some(status));
        assert_eq!(ReplicationStatus::read(b"-CLUSTERDOWN no leader\r\n"), None);
    }
}
