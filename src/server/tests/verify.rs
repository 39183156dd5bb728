//! `verify` under load: equal replicas are reported as equal, and others are named.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringfort_cluster::GroupId;
use ringfort_node::api::{
    OperatorAnswer, OperatorError, OperatorRequest, Refusal, VerifiedShard, VerifyView,
};

use ringfort_store::{Deadline, Timestamp};

use super::harness::formed::{all_whole, both_ways, three_with_separate_groups, SHARDS};
use super::harness::{until, TestClient, TestNode};

impl TestNode {
    fn try_verify(&self, shard: Option<u32>) -> Result<VerifyView, OperatorError> {
        match self.operate(OperatorRequest::Verify { shard }) {
            OperatorAnswer::Verify(view) => Ok(view),
            OperatorAnswer::Refused(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    fn verify(&self) -> VerifyView {
        self.try_verify(None).unwrap()
    }

    /// Changes a key without going through the log.
    fn corrupt(&self, group: GroupId) {
        let (tell, told) = channel();
        self.shared().task(0, move |worker| {
            let place = worker.cx.place(group);
            let keyspace = worker.cx.groups[place].databases.keyspace_mut(0);
            keyspace.set_str(b"odd", b"one", Deadline::None, Timestamp(0));
            tell.send(()).unwrap();
        });
        told.recv().unwrap();
    }
}

/// Clients that write all types of values until they are stopped.
struct Load {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<u64>>,
}

impl Load {
    fn on(members: &[TestNode]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let writes = |(seed, member): (usize, &TestNode)| {
            let (stop, client) = (stop.clone(), member.client());
            std::thread::spawn(move || write_on(client, seed as u64, &stop))
        };
        let threads = members.iter().enumerate().map(writes).collect();
        Self { stop, threads }
    }

    /// Returns the number of commands executed.
    fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        let threads = self.threads.into_iter();
        threads.map(|thread| thread.join().unwrap()).sum()
    }
}

fn write_on(mut client: TestClient, seed: u64, stop: &AtomicBool) -> u64 {
    let mut done = 0u64;
    while !stop.load(Ordering::Relaxed) {
        let n = done.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(seed) >> 40;
        let commands = commands(n);
        let lines: Vec<&str> = commands.iter().map(String::as_str).collect();
        client.send(&lines);
        for line in lines {
            // The leader may change; errors and unknown outcomes do not matter here.
            let reply = client.reply();
            assert!(!reply.starts_with("-ERR"), "{line}: {reply}");
            done += 1;
        }
    }
    done
}

fn commands(n: u64) -> [String; 8] {
    let key = n % 300;
    [
        format!("SET str:{key} {n}"),
        format!("SET due:{n} {n} PX {}", 1 + n % 40),
        format!("RPUSH list:{key} {n}"),
        format!("SADD set:{key} {n} a{n}"),
        format!("SPOP set:{}", n % 7),
        format!("HSET hash:{key} f{} {n}", n % 50),
        format!("ZADD zset:{key} {n} m{}", n % 50),
        format!("DEL list:{}", n % 11),
    ]
}

fn is_equal(shard: &VerifiedShard) -> bool {
    let first = shard.replicas[0].digest.clone();
    first.is_some() && shard.replicas.iter().all(|copy| copy.digest == first)
}

#[test]
#[ignore = "slow"]
fn replicas_are_equal_at_one_index_under_load() {
    let first = TestNode::with_separate_groups(None);
    let mut client = first.client();
    for n in 0..500 {
        for line in commands(n) {
            client.ask(&line);
        }
    }
    // The other nodes receive the existing data as snapshots.
    let join = Some(first.peer_port);
    let members = [
        first,
        TestNode::with_separate_groups(join),
        TestNode::with_separate_groups(join),
    ];
    all_whole(&members);
    let load = Load::on(&members);
    let mut before = [0; SHARDS];
    for _ in 0..3 {
        for member in &members {
            let view = member.verify();
            let counts = (view.equal as usize, view.differ, view.incomplete);
            assert_eq!(counts, (SHARDS, 0, 0), "{view:?}");
            for (number, shard) in view.shards.iter().enumerate() {
                assert_eq!((shard.shard as usize, shard.replicas.len()), (number, 3));
                assert!(is_equal(shard) && shard.index > before[number]);
                assert!(shard.replicas.iter().all(|copy| copy.keys > 0));
                before[number] = shard.index;
            }
        }
    }
    assert!(load.stop() > 0);
}

#[test]
fn only_the_corrupted_replica_is_reported() {
    let members = three_with_separate_groups();
    members[1].corrupt(GroupId(2));
    let view = members[0].verify();
    let counts = (view.equal as usize, view.differ, view.incomplete);
    assert_eq!(counts, (SHARDS - 1, 1, 0), "{view:?}");
    let odd = members[1].id();
    let digest = |view: &VerifyView, is_odd: bool| {
        let shard = view.shards.iter().find(|shard| shard.shard == 2).unwrap();
        let copies = shard.replicas.iter();
        let copies = copies.filter(|copy| (copy.node == odd) == is_odd);
        let mut all: Vec<_> = copies
            .map(|copy| (copy.digest.clone(), copy.keys))
            .collect();
        all.dedup();
        assert_eq!(all.len(), 1, "{shard:?}");
        all.remove(0)
    };
    let (ours, theirs) = (digest(&view, false), digest(&view, true));
    assert_ne!(ours.0, theirs.0);
    assert_eq!(ours.1 + 1, theirs.1);
    let one = members[2].try_verify(Some(2)).unwrap();
    assert_eq!((one.differ, one.shards.len()), (1, 1));
    assert_eq!(digest(&one, false), ours, "nobody has written since");
    let error = members[2].try_verify(Some(SHARDS as u32)).unwrap_err();
    assert_eq!(error.kind, Refusal::NotFound);
}

/// Regression: a replica that moved during the comparison made its shard incomplete.
#[test]
#[ignore = "slow"]
fn copies_that_were_disturbed_are_compared_again() {
    both_ways(|members| {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, disturbed) = (stop.clone(), members[1].shared().clone());
        // Nothing can be compared while this goes on.
        let disturber = std::thread::spawn(move || {
            let until = Instant::now() + Duration::from_secs(2);
            while Instant::now() < until && !stopped.load(Ordering::Relaxed) {
                disturbed.task(0, |worker| {
                    worker
                        .snapshots
                        .digests
                        .cancel_all(&mut worker.cx.groups, "a test disturbs it")
                });
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        let view = members[0].verify();
        stop.store(true, Ordering::Relaxed);
        disturber.join().unwrap();
        let counts = (view.equal as usize, view.differ, view.incomplete);
        assert_eq!(counts, (SHARDS, 0, 0), "{view:?}");
    });
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_down_leaves_the_comparison_incomplete_and_is_named() {
    both_ways(|mut members| {
        let gone = members[2].id();
        members[2].end();
        let began = Instant::now();
        let view = members[0].verify();
        assert!(began.elapsed() < Duration::from_secs(30), "{view:?}");
        let counts = (view.equal, view.differ, view.incomplete as usize);
        assert_eq!(counts, (0, 0, SHARDS), "{view:?}");
        for shard in &view.shards {
            for copy in &shard.replicas {
                let is_gone = copy.node == gone;
                assert_eq!(
                    (copy.digest.is_none(), copy.error.is_some()),
                    (is_gone, is_gone),
                    "{copy:?}"
                );
            }
        }
        members[2].start();
        until("all are compared again", || {
            let view = members[2].try_verify(None);
            view.is_ok_and(|view| view.equal as usize == SHARDS)
        });
    });
}
