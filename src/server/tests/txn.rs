//! Commands across groups on several nodes are atomic: tokens that move between sets are never
//! lost, duplicated or seen in transit, even while leaders move and a node fails.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use super::harness::{both_ways, keys, three_with_separate_groups, TestClient, TestNode};

const SETS: usize = 8;
const TOKENS: usize = 24;

fn set(number: usize) -> String {
    format!("purse:{}", number % SETS)
}

/// A command that reads all sets atomically.
fn union() -> String {
    let sets: Vec<String> = (0..SETS).map(set).collect();
    format!("SUNION {}", sets.join(" "))
}

/// The elements of a set reply, whose header the client gives first.
fn elements(client: &mut TestClient, command: &str) -> Vec<String> {
    let head = client.ask(command);
    let count = head.strip_prefix('*').and_then(|count| count.parse().ok());
    let count: usize = count.unwrap_or_else(|| panic!("{command}: {head}"));
    let mut found: Vec<String> = (0..count).map(|_| client.reply()).collect();
    found.sort();
    found
}

fn tokens() -> Vec<String> {
    let mut tokens: Vec<String> = (0..TOKENS).map(|number| format!("t{number}")).collect();
    tokens.sort();
    tokens
}

fn fill(client: &mut TestClient) {
    for (number, token) in tokens().iter().enumerate() {
        let command = format!("SADD {} {token}", set(number));
        assert_eq!(client.ask(&command), ":1");
    }
}

/// Moves tokens until stopped and returns the number moved. The caller checks any errors.
fn mover(
    mut client: TestClient,
    seed: usize,
    stop: Arc<AtomicBool>,
) -> JoinHandle<(u64, Vec<String>)> {
    std::thread::spawn(move || {
        let (mut moved, mut errors, mut at) = (0, Vec::new(), seed);
        while !stop.load(Relaxed) {
            at = at
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(seed | 1);
            let (from, to, token) = (at >> 20, at >> 30, (at >> 40) % TOKENS);
            match client
                .ask(&format!("SMOVE {} {} t{token}", set(from), set(to)))
                .as_str()
            {
                ":1" => moved += 1,
                ":0" => {}
                error => errors.push(error.to_string()),
            }
        }
        (moved, errors)
    })
}

fn movers(nodes: &[TestNode], stop: &Arc<AtomicBool>) -> Vec<JoinHandle<(u64, Vec<String>)>> {
    let mover = |number: usize| {
        let client = nodes[number % nodes.len()].client();
        mover(client, 7_919 * (number + 1), stop.clone())
    };
    (0..6).map(mover).collect()
}

fn join(movers: Vec<JoinHandle<(u64, Vec<String>)>>) -> (u64, Vec<String>) {
    let ended = movers
        .into_iter()
        .map(|mover| mover.join().expect("it ends"));
    ended.fold((0, Vec::new()), |(moved, mut errors), (more, other)| {
        errors.extend(other);
        (moved + more, errors)
    })
}

#[test]
#[ignore = "slow"]
fn tokens_that_move_between_nodes_are_never_lost_doubled_or_seen_on_their_way() {
    both_ways([1, 2, 1], |nodes| {
        let mut client = nodes[1].client();
        fill(&mut client);
        let stop = Arc::new(AtomicBool::new(false));
        let movers = movers(&nodes, &stop);
        for round in 0..40 {
            let found = elements(&mut client, &union());
            assert_eq!(found, tokens(), "round {round}");
        }
        stop.store(true, Relaxed);
        let (moved, errors) = join(movers);
        assert!(errors.is_empty(), "{errors:?}");
        assert!(moved > 0);
        let sizes = (0..SETS).map(|number| client.ask(&format!("SCARD {}", set(number))));
        let sizes: usize = sizes
            .map(|size| size[1..].parse::<usize>().expect("a number"))
            .sum();
        assert_eq!(sizes, TOKENS, "each token is in one set");
    });
}

#[test]
fn transactions_go_on_while_leaders_move_and_a_node_is_lost() {
    let mut nodes = three_with_separate_groups([1, 1, 2]);
    fill(&mut nodes[0].client());
    let stop = Arc::new(AtomicBool::new(false));
    let movers = movers(&nodes[..2], &stop);
    std::thread::sleep(Duration::from_millis(200));
    nodes[2].hand_over();
    let mut client = nodes[0].client();
    assert_eq!(elements(&mut client, &union()), tokens());
    nodes.pop().expect("the third").end();
    for _ in 0..10 {
        assert_eq!(elements(&mut client, &union()), tokens());
    }
    stop.store(true, Relaxed);
    let (moved, errors) = join(movers);
    assert!(moved > 0);
    // Losing a leader may leave outcomes unknown, but never partially applied.
    assert!(
        errors.iter().all(|error| error.starts_with("-UNKNOWN")),
        "{errors:?}"
    );
    assert_eq!(elements(&mut client, &union()), tokens());
}

/// Regression: a script fetched its keys from every database, which was slow and kept those keys from being evicted.
#[test]
fn a_script_over_several_nodes_does_not_read_other_databases() {
    let nodes = three_with_separate_groups([1, 2, 1]);
    let (mut own, mut other) = (nodes[2].client(), nodes[2].client());
    let policy = "CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0 lfu-decay-time 0";
    for node in &nodes {
        assert_eq!(node.client().ask(policy), "+OK");
    }
    for command in ["SELECT 9", "MSET a 1 b 2 c 3"] {
        assert_eq!(other.ask(command), "+OK");
    }
    assert_eq!(own.ask("SELECT 5"), "+OK");
    let script =
        r#"EVAL "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])" 3 a b c"#;
    for round in 1..=50 {
        assert_eq!(own.ask(script), format!(":{}", 2 * round));
    }
    for key in ["a", "b", "c"] {
        let accesses = other.ask(&format!("OBJECT FREQ {key}"));
        assert!(
            accesses[1..].parse().is_ok_and(|it: u32| it < 10),
            "{accesses}"
        );
    }
}

#[test]
fn a_script_over_several_nodes_can_use_other_databases() {
    both_ways([1, 2, 1], |nodes| {
        let mut client = nodes[2].client();
        for (body, reply) in [
            (
                "redis.call('SELECT', 9) return redis.call('INCR', KEYS[1])",
                ":91",
            ),
            (
                "redis.pcall('SELECT', 9) return redis.call('INCR', 'd'..KEYS[1])",
                ":96",
            ),
            (
                "pcall(redis.call, 'SELECT', 9) return redis.call('DBSIZE')",
                ":2",
            ),
            (
                "redis.call('SELECT', 5) return redis.call('INCR', KEYS[1])",
                ":51",
            ),
            ("return redis.call('MOVE', KEYS[1], 9)", ":0"),
            ("return redis.call('MOVE', KEYS[1], 2)", ":1"),
            ("return redis.call('COPY', KEYS[2], KEYS[1], 'DB', 9)", ":0"),
            ("return redis.call('COPY', KEYS[2], KEYS[3])", ":1"),
        ] {
            for is_in_exec in [false, true] {
                for command in [
                    "FLUSHALL",
                    "SELECT 9",
                    "MSET a 90 da 95",
                    "SELECT 5",
                    "SET a 50",
                ] {
                    assert_eq!(client.ask(command), "+OK");
                }
                let script = format!(r#"EVAL "redis.call('INCR', KEYS[2]) {body}" 3 a b c"#);
                if is_in_exec {
                    client.send(&["MULTI", &script, "EXEC"]);
                    assert_eq!([(); 3].map(|()| client.reply()), ["+OK", "+QUEUED", "*1"]);
                } else {
                    client.send(&[&script]);
                }
                assert_eq!(client.reply(), reply, "{body}");
                assert_eq!(client.ask("GET b"), "1", "{body}");
            }
        }
        for name in ["EVAL", "EVAL_RO"] {
            let read = r#""redis.call('SELECT', 9) return redis.call('GET', KEYS[1])" 3 a b c"#;
            assert_eq!(client.ask(&format!("{name} {read}")), "90");
            assert_eq!(
                client.ask(&format!(r#"{name} "return redis.call('SELECT', 9)" 0"#)),
                "+OK"
            );
        }
    });
}

#[test]
fn commands_over_several_nodes_answer_as_those_on_one() {
    both_ways([1, 2, 1], |nodes| {
        let mut client = nodes[2].client();
        for (command, reply) in [
            ("MSET a 1 b 2 c 3 d 4", "+OK"),
            ("MSETNX d 5 e 6", ":0"),
            ("MSETNX e 5 f 6", ":1"),
            ("RENAME a z", "+OK"),
            ("RENAME a z", "-ERR no such key"),
            ("GET z", "1"),
            ("COPY z y", ":1"),
            ("RPUSH l1 x y", ":2"),
            ("LMOVE l1 l2 LEFT RIGHT", "x"),
            (
                "LMOVE b l2 LEFT RIGHT",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("BITOP OR dest b c", ":1"),
            ("GET dest", "3"),
            ("EXISTS a b c d e f z y l1 l2 dest", ":10"),
            ("SET b 2 PX 100000", "+OK"),
            ("RENAMENX b bb", ":1"),
        ] {
            assert_eq!(client.ask(command), reply, "{command}");
        }
        let left = client.ask("PTTL bb");
        assert!(
            left[1..].parse::<u64>().is_ok_and(|ms| ms > 50_000),
            "{left}"
        );
    });
}

/// Client libraries retry after a broken connection, but not after an error reply.
#[test]
fn close_on_unknown_disconnects_instead_of_replying_with_an_error() {
    both_ways([1, 1, 1], |mut nodes| {
        let mut client = nodes[0].client();
        assert_eq!(client.ask("CONFIG SET close-on-unknown yes"), "+OK");
        for number in 0..64 {
            assert_eq!(client.ask(&format!("SET key:{number} 1")), "+OK");
        }
        let stop = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = (0..8)
            .map(|number| {
                let (mut client, stop) = (nodes[0].client(), stop.clone());
                std::thread::spawn(move || {
                    let mut at = number;
                    while !stop.load(Relaxed) {
                        at += 1;
                        let command = format!("INCR key:{}\r\n", at % 64);
                        if !client.try_send(command.as_bytes()) {
                            return None;
                        }
                        let reply = client.try_reply()?;
                        if reply.starts_with('-') {
                            return Some(reply);
                        }
                    }
                    None
                })
            })
            .collect();
        std::thread::sleep(Duration::from_millis(100));
        nodes.pop().expect("the third").end();
        std::thread::sleep(Duration::from_millis(1_500));
        stop.store(true, Relaxed);
        for writer in writers {
            assert_eq!(writer.join().expect("it ends"), None, "no error");
        }
    });
}

/// Runs a transaction. Returns the replies of its commands or the single reply of EXEC; `None` if
/// the connection has closed.
fn exec(client: &mut TestClient, commands: &[&str]) -> Option<Vec<String>> {
    let text = format!("MULTI\r\n{}\r\nEXEC\r\n", commands.join("\r\n"));
    if !client.try_send(text.as_bytes()) {
        return None;
    }
    for queued in 0..=commands.len() {
        let reply = client.try_reply()?;
        assert_eq!(reply, if queued == 0 { "+OK" } else { "+QUEUED" });
    }
    let head = client.try_reply()?;
    match head.strip_prefix('*').map(str::parse::<usize>) {
        Some(Ok(count)) => (0..count).map(|_| client.try_reply()).collect(),
        _ => Some(vec![head]),
    }
}

/// Pipelines atomic writes of all keys until stopped. Returns their number.
fn setter(mut client: TestClient, number: usize, stop: Arc<AtomicBool>) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        let mut sets = 0;
        while !stop.load(Relaxed) {
            let mut pipeline = String::new();
            for _ in 0..8 {
                sets += 1;
                pipeline += &format!("MSET own:{number} {sets}");
                keys().for_each(|key| pipeline += &format!(" {key} {number}.{sets}"));
                pipeline += "\r\n";
            }
            // A read later in the pipeline sees the last write.
            pipeline += &format!("GET own:{number}\r\n");
            assert!(client.try_send(pipeline.as_bytes()));
            (0..8).for_each(|_| assert_eq!(client.reply(), "+OK"));
            assert_eq!(client.reply(), sets.to_string());
        }
        sets
    })
}

/// These writes are batched with those of other clients.
#[test]
#[ignore = "slow"]
fn sets_of_keys_on_all_nodes_are_seen_whole_and_in_their_order() {
    both_ways([1, 2, 1], |nodes| {
        let stop = Arc::new(AtomicBool::new(false));
        let setter = |number: usize| setter(nodes[number % 3].client(), number, stop.clone());
        let setters: Vec<_> = (0..6).map(setter).collect();
        let mut client = nodes[1].client();
        for round in 0..60 {
            assert_eq!(client.ask("MULTI"), "+OK");
            keys().for_each(|key| assert_eq!(client.ask(&format!("GET {key}")), "+QUEUED"));
            let found = elements(&mut client, "EXEC");
            assert!(
                found.iter().all(|value| *value == found[0]),
                "round {round}: {found:?}"
            );
            // Its steps run between other clients' writes, and are not batched with them.
            let steps = exec(&mut client, &["DBSIZE", "INCR own:reader"]).expect("a connection");
            assert_eq!(steps[1], format!(":{}", round + 1));
        }
        stop.store(true, Relaxed);
        for setter in setters {
            assert!(setter.join().expect("it ends") > 0);
        }
    });
}

/// Outside EXEC, `WAIT 2 0` blocks forever if there are too few replicas.
#[test]
fn wait_within_exec_tells_how_many_replicas_there_are_and_does_not_wait() {
    both_ways([1, 2, 1], |mut nodes| {
        let mut client = nodes[0].client();
        keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} 0")), "+OK"));
        assert_eq!(client.ask("WAIT 2 0"), ":2");
        let commands = ["SET a 1", "SET b 1", "WAIT 2 0", "INCR a"];
        let replies = exec(&mut client, &commands).expect("a node that serves");
        // One replica must have the acknowledged writes; the other may lag.
        assert!([":1", ":2"].contains(&replies[2].as_str()), "{replies:?}");
        assert_eq!(
            [&replies[0], &replies[1], &replies[3]],
            ["+OK", "+OK", ":2"]
        );
        nodes.pop().expect("the third").end();
        keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} 1")), "+OK"));
        let replies = exec(&mut client, &commands);
        let expected = ["+OK", "+OK", ":1", ":2"].map(String::from);
        assert_eq!(replies, Some(expected.into()));
        // Outside the transaction, WAIT blocks as usual.
        client.send(&["WAIT 2 50", "PING"]);
        assert_eq!([client.reply(), client.reply()], [":1", "+PONG"]);
    });
}

/// The number of certain and of possible increments of a counter.
#[derive(Default)]
struct Counted {
    surely: u64,
    perhaps: u64,
}

impl Counted {
    /// `None`: the connection ended before there was a reply.
    fn note(&mut self, reply: Option<&str>) {
        match reply {
            Some(reply) if reply.starts_with(':') => self.surely += 1,
            None => self.perhaps += 1,
            Some(reply) if reply.starts_with("-UNKNOWN") => self.perhaps += 1,
            Some(reply) => assert!(reply.starts_with('-'), "{reply}"),
        }
    }
}

/// Increments two keys per transaction, with a PUBLISH between them, until stopped
/// or disconnected. `rounds` counts the transactions of all clients.
fn count_up(
    mut client: TestClient,
    names: [String; 2],
    (rounds, stop): (&AtomicU64, &AtomicBool),
) -> [Counted; 2] {
    let mut counted = <[Counted; 2]>::default();
    let [first, second] = names.map(|name| format!("INCR {name}"));
    while !stop.load(Relaxed) {
        let replies = exec(&mut client, &[&first, "PUBLISH nobody hears", &second]);
        rounds.fetch_add(1, Relaxed);
        match replies.as_deref() {
            Some([one, published, other]) => {
                assert_eq!(published, ":0");
                assert!(one.starts_with(':') && other == one, "{one}, {other}");
                counted
                    .iter_mut()
                    .for_each(|counted| counted.note(Some(one)));
            }
            Some([error]) => counted
                .iter_mut()
                .for_each(|counted| counted.note(Some(error))),
            Some(other) => panic!("{other:?}"),
            None => {
                counted.iter_mut().for_each(|counted| counted.note(None));
                break;
            }
        }
    }
    counted
}

#[test]
#[ignore = "slow"]
fn an_exec_that_loses_a_leader_is_applied_whole_or_not_at_all() {
    for closes in ["no", "yes"] {
        let mut nodes = three_with_separate_groups([1, 2, 1]);
        for node in &nodes {
            let setting = format!("CONFIG SET close-on-unknown {closes}");
            assert_eq!(node.client().ask(&setting), "+OK");
        }
        let mut client = nodes[0].client();
        keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} 0")), "+OK"));
        // Stop the node that leads the most shards.
        nodes.sort_by_key(|node| node.led().len());
        let names = |number: usize| [0, 1].map(|half| format!("key:{}", 2 * number + half));
        let state = Arc::new((AtomicU64::new(0), AtomicBool::new(false)));
        let counting: Vec<_> = (0..12)
            .map(|number| {
                let (client, state) = (nodes[number % 2].client(), state.clone());
                let count = move || count_up(client, names(number), (&state.0, &state.1));
                std::thread::spawn(count)
            })
            .collect();
        let (rounds, stop) = &*state;
        let go_on = |more: u64| {
            let until = rounds.load(Relaxed) + more;
            while rounds.load(Relaxed) < until && !counting.iter().all(JoinHandle::is_finished) {
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        go_on(60);
        nodes.pop().expect("the third").end();
        go_on(60);
        stop.store(true, Relaxed);
        let mut client = nodes[0].client();
        for (number, counting) in counting.into_iter().enumerate() {
            let counted = counting.join().expect("it ends");
            for (name, Counted { surely, perhaps }) in names(number).iter().zip(counted) {
                let is = client.ask(&format!("GET {name}"));
                let is: u64 = is.parse().unwrap_or_else(|_| panic!("{name}: {is}"));
                let may_be = surely..=surely + perhaps;
                assert!(
                    surely > 0 && may_be.contains(&is),
                    "{name}: {is}, {may_be:?}"
                );
            }
        }
    }
}
