//! Backups, external replicas and imports while shards split and groups join.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ringfort::backup::{restore, DirectoryStore, RestorePoint};
use ringfort_store::ValueRef;

use super::backup_log::{backed_up, count, done, json, now_ms};
use crate::support::cluster::{ask, split_shard, until, view, TestCluster};
use crate::support::connection::TestConnection;
use crate::support::ports::free_port;
use crate::support::NodeProcess;

const KEYS: usize = 40;

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key:{number}"))
}

/// Increments every key, so that a write which is lost or repeated shows.
fn increment_all(client: &mut TestConnection) {
    for key in keys() {
        let reply = ask(client, &["INCR", &key]);
        assert!(reply.starts_with(':'), "{reply}");
    }
}

/// All keys in a backup, or one. No key may be there twice.
fn restored(place: &str, point: RestorePoint, key: Option<&str>) -> BTreeMap<String, String> {
    let store = DirectoryStore::new(place.into());
    let point_in_time = restore(&store, point, key.map(str::as_bytes)).unwrap();
    let mut found = BTreeMap::new();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let visited = point_in_time.for_each_key(|_, key, _, value| {
        let ValueRef::Str(value) = value else {
            panic!("only strings were written")
        };
        assert_eq!(found.insert(text(key), value.with_bytes(text)), None);
        Ok(())
    });
    visited.unwrap();
    found
}

fn assert_restores(place: &str, point: RestorePoint, value: usize) {
    let expected: BTreeMap<_, _> = keys().map(|key| (key, value.to_string())).collect();
    assert_eq!(restored(place, point, None), expected, "{point:?}");
    for (key, value) in expected.into_iter().step_by(4) {
        let one = restored(place, point, Some(&key));
        assert_eq!(one, [(key, value)].into(), "{point:?}");
    }
}

#[test]
fn a_continuous_backup_restores_the_times_around_splits_and_a_failover() {
    let dir = tempfile::tempdir().unwrap();
    let [log, full] = ["log", "full"].map(|name| dir.path().join(name));
    let [log, full] = [&log, &full].map(|path| path.to_str().unwrap());
    let mut cluster = TestCluster::start_with(&[
        ("--backup-log", log),
        ("--shards", "2"),
        ("--auto-split", "no"),
        ("--unavailable-wait-ms", "60000"),
    ]);
    until("each shard has three copies", || cluster.has_all_votes(2));
    let status = cluster.view(0);
    let nodes = status["nodes"].as_array().unwrap();
    let leader = nodes.iter().find(|node| node["id"] == status["leader"]);
    let is_leader = |at: &usize| leader.unwrap()["port"] == cluster.members[*at].port;
    let leader = (0..3).find(is_leader).unwrap();
    let other = &cluster.members[(leader + 1) % 3];
    let (http_port, http) = (other.http_port, format!("127.0.0.1:{}", other.http_port));
    let mut client = other.node.as_ref().unwrap().connect();
    let mut timestamps = Vec::new();
    let mut write = || {
        increment_all(&mut client);
        // The clock of a node is at most 2 ms off the wall clock.
        std::thread::sleep(Duration::from_millis(10));
        timestamps.push(now_ms());
        std::thread::sleep(Duration::from_millis(10));
    };
    backed_up(&http);
    write();
    done(&["backup", full, "--http", &http]);
    let child = split_shard(http_port, 0, Some(3_000));
    write();
    split_shard(http_port, child, Some(5_000));
    write();
    let verified = json(&["verify", "--http", &http]);
    assert_eq!(verified["shards"].as_array().map(Vec::len), Some(4));
    backed_up(&http);
    // The next writer resumes from a position that lacks this split, or from one that has it.
    split_shard(http_port, 1, Some(12_000));
    cluster.members[leader].node = None;
    write();
    backed_up(&http);
    for (value, point_in_time) in (1..).zip(timestamps) {
        assert_restores(log, RestorePoint::At(point_in_time), value);
    }
    assert_eq!((count(log, "backups"), count(log, "spans")), (1, 1));
    assert_restores(full, RestorePoint::Backup, 1);
    done(&["backup", full, "--http", &http]);
    assert_restores(full, RestorePoint::Backup, 4);
    assert!(done(&["backup", "verify", full]).contains("40 keys"));
}

/// A node with two shards, and its HTTP port.
fn start_node() -> (NodeProcess, u16) {
    let http_port = free_port();
    let flags = ["--http-port", &http_port.to_string(), "--shards", "2"];
    (NodeProcess::start(&flags), http_port)
}

/// Sets a flag when it is dropped, so that other threads end after a panic too.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn a_backup_during_splits_has_every_key_once_and_no_half_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().to_str().unwrap();
    let ((node, http_port), is_over) = (start_node(), AtomicBool::new(false));
    let mut client = node.connect();
    let mut set_all = move |value: usize| {
        let pairs: Vec<_> = keys().flat_map(|key| [key, value.to_string()]).collect();
        let words = ["MSET"].into_iter().chain(pairs.iter().map(String::as_str));
        assert_eq!(ask(&mut client, &words.collect::<Vec<_>>()), "+OK");
    };
    set_all(0);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            for value in (1..).take_while(|_| !is_over.load(Relaxed)) {
                set_all(value);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let splitting = scope.spawn(|| {
            for (shard, at) in [(0, 2_000), (2, 4_000), (1, 12_000), (3, 6_000)] {
                split_shard(http_port, shard, Some(at));
            }
        });
        let mut is_last = false;
        while !is_last {
            is_last = splitting.is_finished();
            done(&["backup", place, "--http", &format!("127.0.0.1:{http_port}")]);
            let found = restored(place, RestorePoint::Backup, None);
            assert_eq!(found.len(), KEYS);
            assert!(found.values().all(|it| *it == found["key:0"]), "{found:?}");
        }
    });
}

/// The time of a log line that is less than a day old.
fn logged_at_ms(line: &str) -> u64 {
    const DAY_MS: u64 = 86_400_000;
    let fields = line["YYYY-MM-DDT".len().."YYYY-MM-DDThh:mm:ss.mmm".len()].split([':', '.']);
    let fields = fields.zip([3_600_000, 60_000, 1_000, 1]);
    let of_day: u64 = fields.map(|(it, ms)| it.parse::<u64>().unwrap() * ms).sum();
    let now = now_ms();
    now - (now - of_day) % DAY_MS
}

fn groups(http_port: u16) -> u64 {
    view(http_port)["groups"].as_u64().unwrap_or(u64::MAX)
}

#[test]
fn backups_and_the_log_restore_every_moment_while_groups_join_and_retire() {
    let dir = tempfile::tempdir().unwrap();
    let [log, full] = ["log", "full"].map(|name| dir.path().join(name));
    let [log, full] = [&log, &full].map(|path| path.to_str().unwrap());
    let http_port = free_port();
    let http = format!("127.0.0.1:{http_port}");
    let node = NodeProcess::start(&[
        "--http-port",
        &http_port.to_string(),
        "--shards",
        "4",
        "--share-groups",
        "no",
        "--backup-log",
        log,
    ]);
    let (mut client, mut timestamps) = (node.connect(), Vec::new());
    backed_up(&http);
    split_shard(http_port, 0, Some(2_000));
    assert_eq!(
        ask(&mut client, &["CONFIG", "SET", "share-groups", "yes"]),
        "+OK"
    );
    let mut is_last = false;
    until("one group is left", || {
        let was_last = std::mem::replace(&mut is_last, groups(http_port) == 1);
        increment_all(&mut client);
        std::thread::sleep(Duration::from_millis(10));
        timestamps.push(now_ms());
        done(&["backup", full, "--http", &http]);
        assert_restores(full, RestorePoint::Backup, timestamps.len());
        was_last
    });
    backed_up(&http);
    for (value, point_in_time) in (1..).zip(timestamps) {
        assert_restores(log, RestorePoint::At(point_in_time), value);
    }
    // Regression: between a freeze and its join, the target was replayed without the sources of its earlier joins.
    let lines = node.log();
    let joins = lines.lines().filter(|it| it.contains("groups joined"));
    let joins: Vec<u64> = joins.map(logged_at_ms).collect();
    assert_eq!(joins.len(), 4);
    for at_ms in joins[1..].iter().flat_map(|at_ms| at_ms - 25..=*at_ms) {
        for key in keys().step_by(5) {
            let found = restored(log, RestorePoint::At(at_ms), Some(&key));
            assert!(found.contains_key(&key), "{key} at {at_ms}");
        }
    }
    assert_eq!((count(log, "backups"), count(log, "spans")), (1, 1));
}

/// `ringfort import`, which ends with the test.
struct Import(Child);

impl Drop for Import {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The import is an external replica of the source, so this covers both ends.
#[test]
fn a_live_import_applies_each_write_once_while_both_clusters_split_and_join() {
    let [(source, source_http), (target, target_http)] = [(); 2].map(|()| start_node());
    let (mut writer, mut reader) = (source.connect(), target.connect());
    let (url, port) = (
        format!("redis://127.0.0.1:{}", source.port),
        target.port.to_string(),
    );
    let import = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        command.args(["import", &url, "--port", &port]);
        Import(
            command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        )
    };
    let mut written = 0;
    let mut write_until = |what: &str, holds: &dyn Fn(&mut TestConnection) -> bool| {
        until(what, || {
            increment_all(&mut writer);
            written += 1;
            holds(&mut reader)
        });
        until("all writes have arrived", || {
            let value = |key: String| ask(&mut reader, &["GET", &key]);
            keys().map(value).all(|value| value == written.to_string())
        });
    };
    // It begins with the source's replication id, and ends with the splits that the import follows.
    let position = |reader: &mut TestConnection| ask(reader, &["GET", "ringfort:import:0"]);
    let follows = |splits| move |reader: &mut TestConnection| position(reader).ends_with(splits);
    let first = import();
    std::thread::scope(|scope| {
        let splitting = scope.spawn(|| split_shard(source_http, 0, Some(2_000)));
        write_until("the source has split", &|reader| {
            splitting.is_finished() && follows(" 0")(reader)
        });
    });
    let id = position(&mut target.connect())[..40].to_string();
    std::thread::scope(|scope| {
        scope.spawn(|| split_shard(source_http, 2, Some(4_000)));
        scope.spawn(|| split_shard(target_http, 1, Some(12_000)));
        write_until("the import uses the new shard", &follows(" 1"));
    });
    drop(first);
    split_shard(target_http, 0, Some(5_000));
    let _second = import();
    write_until("the import has resumed", &follows(" 2"));
    for node in [&source, &target] {
        assert_eq!(
            ask(
                &mut node.connect(),
                &["CONFIG", "SET", "share-groups", "yes"]
            ),
            "+OK"
        );
    }
    write_until("the groups of both have joined", &|_| {
        groups(source_http) + groups(target_http) == 2
    });
    assert!(
        position(&mut reader).starts_with(&id),
        "no full resynchronization"
    );
    done(&["import", "--cut-over", "--port", &port]);
    assert_eq!(ask(&mut reader, &["KEYS", "ringfort:import:*"]), "*0");
}
