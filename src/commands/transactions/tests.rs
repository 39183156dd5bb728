//! Commands packed into one, on a group in memory; and what the connection remembers.

use super::guards::VERSIONS_SINCE;
use super::packed::Packing;
use super::{Queue, WatchFailure, WatchedKeys};
use crate::state::exec_steps::Packed;
use crate::testing::TestGroup;
use crate::testing_host::FakeConnection;
use crate::transactions::items::can_run;
use crate::{for_each_key, registry};
use ringfort_protocol::OwnedArgs;
use ringfort_store::Stream;

/// Packs commands, each behind the number of its database.
fn pack(guards: &[(u16, &str, &[u8])], lines: &[&str]) -> Packed {
    let owned: Vec<_> = lines
        .iter()
        .map(|line| {
            let (database, line) = line.split_once(' ').expect("database and command");
            let database = database.parse().expect("a number");
            (database, OwnedArgs::new(line.split(' ')))
        })
        .collect();
    let mut packing = Packing::default();
    for (database, key, state) in guards {
        packing.guard(*database, key.as_bytes(), state);
    }
    for (database, args) in &owned {
        let args = args.as_args();
        let command = registry().resolve(&args).expect("a command");
        packing.command(*database, command, args.from(0));
    }
    packing.take(false).expect("something was packed")
}

fn name(step: &Packed) -> String {
    String::from_utf8_lossy(step.args.as_args().at(0)).into_owned()
}

fn run(group: &mut TestGroup, step: &Packed) -> String {
    let reply = group.raw(&step.args.as_args());
    let text = String::from_utf8_lossy(&reply).replace("\r\n", " ");
    text.trim_end().to_string()
}

#[test]
fn the_command_says_whether_it_writes_and_takes_memory() {
    assert_eq!(name(&pack(&[], &["0 GET a", "0 GET b"])), "RF.EXECREAD");
    assert_eq!(name(&pack(&[], &["0 GET a", "1 GET b"])), "RF.EXECFREE");
    assert_eq!(name(&pack(&[], &["0 GET a", "0 DEL b"])), "RF.EXECFREE");
    assert_eq!(name(&pack(&[], &["0 DEL a", "0 SET b 1"])), "RF.EXEC");
}

#[test]
fn commands_run_in_order_each_in_its_database_and_errors_stop_nothing() {
    let mut group = TestGroup::new();
    let lines = ["0 SET a 1", "2 SET a x", "2 INCR a", "0 INCR a", "2 GET a"];
    let step = pack(&[], &lines);
    assert_eq!(
        run(&mut group, &step),
        "*5 +OK +OK -ERR value is not an integer or out of range :2 $1 x"
    );
}

#[test]
fn random_choices_differ_from_command_to_command() {
    let mut group = TestGroup::new();
    let members: Vec<String> = (0..100).map(|n| n.to_string()).collect();
    group.run(&format!("SADD s {}", members.join(" ")));
    let reply = run(&mut group, &pack(&[], &["0 SRANDMEMBER s"; 20]));
    let mut drawn: Vec<&str> = reply.split(' ').skip(2).step_by(2).collect();
    drawn.sort_unstable();
    drawn.dedup();
    assert!(drawn.len() > 10, "{reply}");
}

#[test]
fn without_versions_a_state_is_that_of_value_and_deadline() {
    let mut group = TestGroup::new();
    group.semantics = VERSIONS_SINCE - 1;
    let state = |group: &mut TestGroup| group.raw(&OwnedArgs::new(["RF.STATE", "k"]).as_args());
    let absent = state(&mut group);
    assert_eq!(absent, b"*1\r\n$0\r\n\r\n");
    let mut seen = vec![absent];
    for line in [
        "SET k 1",
        "SET k 2",
        "PEXPIRE k 100",
        "PEXPIRE k 200",
        "LPUSH l 1",
        "COPY l k REPLACE",
    ] {
        group.run(line);
        let now = state(&mut group);
        assert_eq!(line == "LPUSH l 1", seen.contains(&now), "{line}");
        seen.push(now);
    }
}

#[test]
fn a_watched_key_with_another_fingerprint_lets_nothing_run() {
    let mut group = TestGroup::new();
    group.semantics = VERSIONS_SINCE - 1;
    group.run("SET k 1");
    let reply = group.raw(&OwnedArgs::new(["RF.STATE", "k"]).as_args());
    let state = &reply[9..25];
    let step = pack(&[(0, "k", state), (1, "k", b"")], &["0 INCR k"]);
    assert_eq!(run(&mut group, &step), "*1 :2");
    assert_eq!(run(&mut group, &step), "*-1");
    assert_eq!(group.run("GET k"), "$1 2");
    let reads = pack(&[(0, "k", state)], &["0 GET k"]);
    assert_eq!(
        (name(&reads), run(&mut group, &reads)),
        ("RF.EXECREAD".into(), "*-1".into())
    );
}

#[test]
fn all_keys_within_are_found() {
    let step = pack(&[(0, "w", b"")], &["0 MSET a 1 b 2", "3 GET c"]);
    let args = step.args.as_args();
    let command = registry().find(args.at(0)).expect("declared").command;
    let mut keys = Vec::new();
    for_each_key(command, &args, |at, flags| {
        keys.push((
            String::from_utf8_lossy(args.at(at)).into_owned(),
            flags.writes(),
        ));
    });
    let expected = [("w", false), ("a", true), ("b", true), ("c", false)];
    assert_eq!(
        keys,
        expected.map(|(key, writes)| (key.to_string(), writes))
    );
}

#[test]
fn what_another_node_sends_is_looked_at_first() {
    let fits = |line: &str| {
        let args = OwnedArgs::new(line.split(' '));
        let command = registry().find(args.as_args().at(0)).expect("declared");
        can_run(command.command, &args.as_args(), 16)
    };
    assert!(fits("RF.EXEC ? 0 k state = +OK 15 2 GET k"));
    assert!(fits("RF.EXEC 0 3 SET k v 0 3 EVAL_RO script 0"));
    assert!(fits("RF.EXECREAD ? 0 k state 0 2 GET k"));
    for line in [
        "RF.EXEC 16 2 GET k",
        "RF.EXEC 0 2 GET",
        "RF.EXEC 0 0",
        "RF.EXEC 0 -1 GET k",
        "RF.EXEC 0 99999999999 GET k",
        "RF.EXEC 0 2 NOSUCH k",
        "RF.EXEC 0 1 GET",
        "RF.EXEC 0 1 PING",
        "RF.EXEC ? 0 k",
        "RF.EXEC ? x k state",
        "RF.EXEC =",
        "RF.EXEC GET k",
        // Run for a while, these ended the process: by a read that is none, and by a stack that was too short for very many of them.
        "RF.EXECREAD 0 3 SET k v",
        "RF.EXECREAD 0 3 EVAL_RO script 0",
        "RF.EXEC 0 5 RF.EXEC 0 2 GET k",
        "RF.EXEC 0 5 RF.EXECREAD 0 2 GET k",
    ] {
        assert!(!fits(line), "{line}");
    }
}

#[test]
fn a_queue_gives_its_commands_back_and_is_bounded() {
    const WORDS: usize = 6_000_000;
    let mut queue = Queue::default();
    let (get, many) = (
        OwnedArgs::new(["GET", "k"]),
        OwnedArgs::new(std::iter::repeat_n("DEL", WORDS)),
    );
    let find = |name: &[u8]| registry().find(name).expect("declared");
    for args in [&get, &many, &many] {
        let args = args.as_args();
        assert!(queue.push(find(args.at(0)), &args).is_ok());
    }
    assert!(queue.push(find(b"DEL"), &many.as_args()).is_err());
    assert!(queue.push(find(b"GET"), &get.as_args()).is_ok());
    let lengths: Vec<_> = queue
        .commands()
        .map(|(command, args)| (command.full_name.as_str(), args.len()))
        .collect();
    assert_eq!(
        lengths,
        [("get", 2), ("del", WORDS), ("del", WORDS), ("get", 2)]
    );
    assert!(queue.writes && !queue.grows);
}

#[test]
fn watched_keys_stay_as_they_were_seen_first_and_are_bounded() {
    let mut watched = WatchedKeys::default();
    watched
        .add(0, [&b"b"[..], b"a", b"b"].into_iter())
        .expect("few");
    assert_eq!(watched.unseen().collect::<Vec<_>>(), [b"a", b"b"]);
    watched.see([&b"1"[..], b"2"].into_iter());
    watched.add(0, [&b"a"[..]].into_iter()).expect("few");
    assert_eq!(watched.unseen().count(), 0);
    assert_eq!(watched.failure(), None);
    let names: Vec<String> = (0..100_000).map(|n| n.to_string()).collect();
    assert!(watched.add(1, names.iter().map(String::as_bytes)).is_err());
    assert_eq!(watched.failure(), Some(WatchFailure::TooManyKeys));
    let states: Vec<_> = watched.states().collect();
    assert_eq!(states, [(0, &b"a"[..], &b"1"[..]), (0, b"b", b"2")]);
}

#[test]
fn a_reset_ends_the_transaction() {
    let mut connection = FakeConnection::new();
    assert_eq!(connection.run("MULTI"), "+OK");
    assert!(connection.session.queue.is_some());
    assert_eq!(connection.run("RESET"), "+RESET");
    assert!(connection.session.queue.is_none());
}

/// The command lines of each file of the conformance suite.
fn conformance_files(dir: &std::path::Path, files: &mut Vec<Vec<String>>) {
    for entry in std::fs::read_dir(dir).expect("the suite is there") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            conformance_files(&path, files);
        } else if path.extension().is_some_and(|it| it == "resp") {
            let text = std::fs::read(&path).expect("a file");
            let text = String::from_utf8_lossy(&text);
            let lines = text.lines().filter_map(|line| line.strip_prefix("> "));
            files.push(lines.map(String::from).collect());
        }
    }
}

/// WATCH, CAS and optimistic transactions all rely on this. Only WATCH ignores a stream's metadata.
#[test]
fn every_write_that_changes_a_key_changes_its_version() {
    let (mut files, mut changes) = (Vec::new(), 0);
    let suite = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/conformance");
    conformance_files(suite.as_ref(), &mut files);
    for lines in files {
        let mut group = TestGroup::new();
        for (line, version) in lines.iter().zip(1..) {
            let args = OwnedArgs::new(line.split(' ').map(|word| word.trim_matches('"')));
            let args = args.as_args();
            let is_write = |it: &&crate::Registered| {
                it.is_write && it.runs_on_groups && !it.command.is_scripting()
            };
            let Some(command) = registry().called(&args, None).filter(is_write) else {
                continue;
            };
            let mut keys = Vec::new();
            for_each_key(command.command, &args, |at, _| keys.push(args.at(at)));
            let look = |group: &TestGroup, key: &[u8]| {
                let keyspace = group.databases.keyspace(0);
                let stream = keyspace.peek_as::<Stream>(key, group.now).ok().flatten();
                (
                    keyspace.fingerprint(key, group.now),
                    stream.map(|it| (it.len(), it.last_entry_id())),
                    keyspace.key_state(key, group.now),
                    group.databases.key_stamp(None, key, group.now),
                )
            };
            let before: Vec<_> = keys.iter().map(|key| look(&group, key)).collect();
            group.databases.use_version(version);
            group.raw(&args);
            for (key, (fingerprint, entries, state, stamp)) in keys.iter().zip(before) {
                let after = look(&group, key);
                let has_changed = after.0 != fingerprint;
                let is_metadata = entries.is_some() && after.1 == entries;
                let is_unchanged = group
                    .databases
                    .keyspace(0)
                    .is_unchanged(key, state, group.now);
                assert!(!(has_changed && is_unchanged) || is_metadata, "{line}");
                assert!(!has_changed || after.3 != stamp, "{line}");
                changes += usize::from(has_changed);
            }
        }
    }
    assert!(changes > 1_000, "{changes}");
}

#[test]
fn a_swap_of_databases_changes_keys_with_equal_versions() {
    let mut group = TestGroup::new();
    group.databases.use_version(7);
    run(&mut group, &pack(&[], &["0 SET k a", "1 SET k b"]));
    let state = group.databases.keyspace(0).key_state(b"k", group.now);
    for _ in 0..2 {
        group.run("SWAPDB 0 1");
        assert!(!group
            .databases
            .keyspace(0)
            .is_unchanged(b"k", state, group.now));
    }
}
