//! The requests that older nodes send for `backup-log`. This node never sends them; it translates
//! them to [`feed_rpc`](super::feed_rpc), which those nodes answer too.

use bincode::{Decode, Encode};

use super::backups::BackupSource;
use super::feed_rpc::{snapshot_part, try_begin, FeedKind, FeedRequest, FeedResponse};
use crate::state::NodeState;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BackupRequest {
    Begin,
    Log {
        worker: u16,
        run: u64,
        from: u64,
        offset: u64,
    },
    Snapshot {
        group: u32,
        from: u64,
        offset: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BackupResponse {
    /// A `BackupStart` as JSON.
    Begun(Vec<u8>),
    /// The total length, and the next bytes.
    Part(u64, Vec<u8>),
    /// The sender polls again.
    NotYet,
    Lost,
    Failed(String),
}

impl BackupRequest {
    /// May block on the disk, but does not wait for feeds or snapshots: the sender polls.
    pub fn answer(&self, node: &NodeState, source: &BackupSource) -> BackupResponse {
        let kind = FeedKind::Entries;
        let response = match *self {
            Self::Begin => {
                try_begin(node, source, kind).map(|it| FeedResponse::Begins(it.to_json()))
            }
            Self::Log {
                worker,
                run,
                from,
                offset,
            } => Some(
                FeedRequest::Read {
                    kind,
                    worker,
                    run,
                    from,
                    wait_ms: 0,
                    offset,
                }
                .answer(node, source),
            ),
            Self::Snapshot {
                group,
                from,
                offset,
            } => snapshot_part(source, group, from, 0, offset),
        };
        match response {
            None => BackupResponse::NotYet,
            Some(FeedResponse::Begins(start)) => BackupResponse::Begun(start),
            Some(FeedResponse::Entries(all)) => BackupResponse::Part(all.len() as u64, all),
            Some(FeedResponse::Part { bytes, part, .. }) => BackupResponse::Part(bytes, part),
            Some(FeedResponse::Lost) => BackupResponse::Lost,
            Some(FeedResponse::Busy(reason)) => BackupResponse::Failed(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::codec::{decode, encode};
    use ringfort_cluster::GroupId;

    use super::*;
    use crate::api::BackupStart;
    use crate::changefeed::feed_wire::FedEntries;
    use crate::testing::{key_in, Alone, FakeClient};

    /// The two types as version 25a4cfa5 declares them.
    #[derive(Encode)]
    enum OldRequest {
        Begin,
        Log {
            worker: u16,
            run: u64,
            from: u64,
            skipped: u64,
        },
        Snapshot {
            group: u32,
            from: u64,
            skipped: u64,
        },
    }

    #[derive(Debug, PartialEq, Decode)]
    enum OldResponse {
        Begun(Vec<u8>),
        Part { all: u64, bytes: Vec<u8> },
        NotYet,
        Lost,
        Failed(String),
    }

    #[test]
    fn an_older_node_gets_the_log_and_snapshots_in_its_own_format() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let shared = worker.shared.clone();
        shared.lifecycle.loaded();
        let send = |request: OldRequest| -> OldResponse {
            let request: BackupRequest = decode(&encode(&request).unwrap()).unwrap();
            decode(&encode(&request.answer(&shared, &shared.backups)).unwrap()).unwrap()
        };
        assert_eq!(send(OldRequest::Begin), OldResponse::NotYet);
        worker.cycle();
        let OldResponse::Begun(start) = send(OldRequest::Begin) else {
            panic!("the feed has started")
        };
        let feed = BackupStart::from_json(&start).unwrap().feeds.remove(0);
        let key = key_in(worker, GroupId(0));
        FakeClient::of(worker).send(worker, &["SET", &key, "v"]);
        worker.flush();

        let log = |run| {
            send(OldRequest::Log {
                worker: 0,
                run,
                from: feed.next,
                skipped: 0,
            })
        };
        let OldResponse::Part { all, bytes } = log(feed.run) else {
            panic!("the entry is retained")
        };
        assert_eq!(all, bytes.len() as u64);
        assert!(FedEntries::new(bytes.into()).any(|it| it.unwrap().group.0 == 0));
        assert_eq!(log(feed.run + 1), OldResponse::Lost);

        let snapshot = |skipped| {
            send(OldRequest::Snapshot {
                group: 0,
                from: 1,
                skipped,
            })
        };
        assert_eq!(snapshot(0), OldResponse::NotYet);
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
        let (all, bytes) = loop {
            worker.cycle();
            while worker.snapshot_step() {}
            match snapshot(0) {
                OldResponse::Part { all, bytes } => break (all, bytes),
                other => assert_eq!(other, OldResponse::NotYet),
            }
            assert!(
                std::time::Instant::now() < deadline,
                "no snapshot was written"
            );
        };
        assert!(all > 0 && all == bytes.len() as u64);
        // The request does not name its snapshot, so only a pinned file can be continued.
        assert_eq!(snapshot(1), OldResponse::Lost);
        alone.stop();
    }
}
