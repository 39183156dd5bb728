//! A search in a MULTI sees the transaction's instant. It used to run before or after the commit, and was refused between two writes.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::super::harness::formed::{both_ways, three};
use super::super::harness::{fill, TestClient};
use super::{exec, nested, words};

const CREATE: &str = "FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC t TEXT g TAG v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
const ALL: &str = "FT.SEARCH idx * NOCONTENT SORTBY n";

fn ask(client: &mut TestClient, command: &str) -> String {
    client.send(&[command]);
    nested(client)
}

/// Leaves only the index and four documents.
fn reset(client: &mut TestClient) {
    assert_eq!([client.ask("FLUSHALL"), client.ask(CREATE)], ["+OK"; 2]);
    for (at, text) in (1..).zip(["fox", "\"fox fox dog\"", "dog", "\"red fox\""]) {
        let command = format!("HSET doc:{at} n {at} t {text} g tag{at} v a{at}");
        assert_eq!(client.ask(&command), ":4");
    }
}

/// Runs the commands one by one and as a transaction.
#[track_caller]
fn compare(client: &mut TestClient, commands: &str) {
    let after =
        |client: &mut TestClient| ["SELECT 0", "DBSIZE", "FT._LIST", ALL].map(|it| ask(client, it));
    reset(client);
    let replies = Vec::from_iter(commands.split("; ").map(|it| ask(client, it)));
    let expected = (format!("[{}]", replies.join(" ")), after(client));
    reset(client);
    assert_eq!(
        (exec(client, commands), after(client)),
        expected,
        "{commands}"
    );
}

#[test]
fn searches_see_the_earlier_commands_of_their_transaction_and_not_the_later_ones() {
    both_ways(|nodes| {
        let searches = "FT.SEARCH idx fox WITHSCORES; FT.TAGVALS idx g; FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 @n; \
                        FT.SEARCH idx *=>[KNN,2,@v,$v] PARAMS 2 v a1 NOCONTENT DIALECT 2";
        let other = "FT.CREATE other PREFIX 1 doc: SCHEMA n NUMERIC";
        let script = "EVAL \"return redis.call('HSET', 'doc:' .. 7, 'n', 7)\" 0";
        let mut client = nodes[1].client();
        for commands in [
            format!("{searches}; HSET doc:5 n 5 t fox g new v a0; DEL doc:1; HSET doc:2 t cat; {searches}; SET doc:4 text; \
                     HSET doc:3 n invalid; {searches}; HSET doc:3 n 0; RENAME doc:2 gone; {script}; {ALL}; DEL doc:5"),
            format!("MOVE doc:1 1; {ALL}; SWAPDB 0 1; {ALL}; HSET doc:9 n 9; SWAPDB 0 1; {ALL}; SELECT 1; {other}; FT.SEARCH other * SORTBY n"),
            format!("{ALL}; FLUSHALL; {ALL}; {CREATE}; HSET doc:6 n 6; {ALL}; HSET doc:7 n 7"),
            format!("{other}; HSET doc:5 n 5; FT.SEARCH other @n:[4,9] SORTBY n; DEL doc:4"),
            format!("HSET doc:1 m 1; FT.SEARCH idx @m:[1]; FT.ALTER idx SCHEMA ADD m NUMERIC; FT.ALIASADD alias idx; \
                     FT.SEARCH alias @m:[1]|dog NOCONTENT SORTBY n; FT.DROPINDEX alias; {ALL}; DEL doc:2"),
            format!("HSET doc:5 n 5; SET doc:1 text; {other}; FT.DROPINDEX nothing DD; FT.DROPINDEX idx DD; EXISTS doc:1 doc:2 doc:5; \
                     HSET doc:2 n 8; FT.SEARCH other *; {ALL}"),
        ] {
            compare(&mut client, &commands);
        }
    });
}

#[test]
fn info_cursors_and_the_protocol_follow_the_transaction() {
    both_ways(|nodes| {
        let mut client = nodes[2].client();
        reset(&mut client);
        let reply = exec(
            &mut client,
            "DEL doc:1 doc:2; HSET doc:5 n 5; FT.INFO idx; DEL doc:3",
        );
        assert!(reply.contains("num_docs :3 "), "{reply}");
        let open = "FT.AGGREGATE idx * LOAD 1 n SORTBY 1 @n WITHCURSOR COUNT 1";
        let reply = exec(
            &mut client,
            &format!("HSET doc:6 n 0; {open}; HSET doc:7 n 7"),
        );
        let [":1", ":3", "n", "0", cursor, ":1"] = words(&reply)[..] else {
            panic!("{reply}");
        };
        let rest = ask(
            &mut client,
            &format!("FT.CURSOR READ idx {} COUNT 9", &cursor[1..]),
        );
        assert_eq!(rest, "[[:3 [n 4] [n 5]] :0]");
        client.send(&["MULTI", "DEL doc:4", "HELLO 3", ALL, "DEL doc:5", "EXEC"]);
        while client.reply() != "+total_results" {}
        assert_eq!(client.reply(), ":3");
    });
}

/// FT.CURSOR READ ran after the commit, so it missed the documents that later commands deleted.
#[test]
fn a_cursor_is_read_at_its_place_and_advances_only_with_the_commit() {
    both_ways(|nodes| {
        let (mut client, mut other) = (nodes[0].client(), nodes[1].client());
        let mut open = || {
            reset(&mut other);
            let reply = ask(&mut other, "FT.AGGREGATE idx * LOAD 1 n WITHCURSOR COUNT 1");
            words(&reply)[3][1..].to_string()
        };
        let id = open();
        let read = format!("FT.CURSOR READ idx {id}");
        let commands = format!("HSET doc:2 n 7; {read}; DEL doc:2; {read}; DEL doc:3");
        assert_eq!(client.ask("WATCH guard"), "+OK");
        assert_eq!(nodes[2].client().ask("SET guard 1"), "+OK");
        assert_eq!(exec(&mut client, &commands), "*-1");
        assert_eq!(
            exec(&mut client, &commands),
            format!("[:0 [[:4 [n 7]] :{id}] :1 [[:4 [n 3]] :{id}] :1]")
        );
        assert_eq!(
            exec(&mut client, &format!("{read}; {read}; DEL doc:4")),
            "[[[:4 [n 4]] :0] -Cursor not found :1]"
        );
        assert_eq!(ask(&mut client, &read), "-Cursor not found");

        let id = open();
        let (read, delete) = (
            format!("FT.CURSOR READ idx {id}"),
            format!("FT.CURSOR DEL idx {id}"),
        );
        assert_eq!(
            exec(&mut client, &format!("{delete}; {read}; {delete}")),
            "[+OK -Cursor not found -Cursor does not exist]"
        );
        assert_eq!(ask(&mut client, &read), "-Cursor not found");
    });
}

#[test]
fn an_aborted_transaction_neither_creates_nor_drops_an_index() {
    both_ways(|nodes| {
        let (mut client, mut other) = (nodes[0].client(), nodes[1].client());
        reset(&mut client);
        let commands = "FT.CREATE new SCHEMA n NUMERIC; HSET doc:5 n 5; FT.SEARCH new * LIMIT 0 0; FT.DROPINDEX idx DD";
        assert_eq!(
            [client.ask("WATCH guard"), other.ask("SET guard 1")],
            ["+OK"; 2]
        );
        assert_eq!(exec(&mut client, commands), "*-1");
        assert_eq!(
            [ask(&mut other, "FT._LIST"), other.ask("DBSIZE")],
            ["[idx]", ":5"]
        );
        assert_eq!(client.ask("WATCH guard"), "+OK");
        assert_eq!(exec(&mut client, commands), "[+OK :1 [:5] +OK]");
        assert_eq!(
            [ask(&mut other, "FT._LIST"), other.ask("DBSIZE")],
            ["[new]", ":1"]
        );
    });
}

#[test]
fn a_transaction_waits_for_an_index_that_is_being_built() {
    let nodes = three();
    let mut client = nodes[1].client();
    let script = "EVAL \"for at = 1, 6000 do redis.call('HSET', 'doc:' .. at, 'n', at) end\" 0";
    assert_eq!(client.ask(script), "(nil)");
    let commands = format!("{CREATE}; HSET doc:0 n 0; FT.SEARCH idx * LIMIT 0 0; INCR runs");
    assert_eq!(exec(&mut client, &commands), "[+OK :1 [:6001] :1]");
    fill(&mut client, "DEL", 1000, |at| format!(" doc:{at}"));
    assert_eq!(
        exec(&mut client, "FT.DROPINDEX idx DD; EXISTS doc:6000"),
        "[+OK :0]"
    );
}

#[test]
fn searches_see_no_writes_of_other_clients_within_their_transaction() {
    both_ways(|nodes| {
        let (mut reader, stop) = (nodes[2].client(), AtomicBool::new(false));
        reset(&mut reader);
        std::thread::scope(|scope| {
            for node in &nodes {
                let (mut writer, stop) = (node.client(), &stop);
                scope.spawn(move || {
                    for at in (1..=4).cycle().take_while(|_| !stop.load(Relaxed)) {
                        writer.ask(&format!("HINCRBY doc:{at} n 1"));
                    }
                });
            }
            let sum = "FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 @n AS sum";
            let commands = format!(
                "{sum}; HGET doc:1 n; HGET doc:2 n; HGET doc:3 n; HGET doc:4 n; HINCRBY doc:1 n 1; {sum}"
            );
            let unnamed = format!("{sum}; SET other 1; {sum}");
            let both = |_| [&commands, &unnamed].map(|it| exec(&mut reader, it));
            let replies = Vec::from_iter((0..20).map(both));
            stop.store(true, Relaxed);
            for replies in replies {
                let [named, unnamed] = replies.each_ref().map(|reply| {
                    Vec::from_iter(words(reply).iter().filter_map(|it| it.parse::<u64>().ok()))
                });
                let ([before, values @ .., after], [first, second]) = (&named[..], &unnamed[..])
                else {
                    panic!("{replies:?}");
                };
                let sum: u64 = values.iter().sum();
                assert_eq!(
                    (*before, *after, first),
                    (sum, sum + 1, second),
                    "{replies:?}"
                );
            }
        });
    });
}
