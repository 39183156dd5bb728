//! Search on three real nodes: as a full cache, through restarts, and in backups.

use std::process::Command;

use serde_json::Value;

use crate::support::cluster::{ask, next_reply, page, until, TestCluster};
use crate::support::connection::TestConnection;
use crate::support::NodeProcess;

const MB: u64 = 1 << 20;
const CREATE: &str = "FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC t TEXT";

fn call(client: &mut TestConnection, line: &str) -> String {
    ask(client, &line.split(' ').collect::<Vec<_>>())
}

/// A document of 1 KB whose hundred terms no other has, so that its index entries outweigh it.
fn store(client: &mut TestConnection, number: usize) {
    let text: String = (0..100).map(|at| format!("w{number:05}x{at} ")).collect();
    let (key, number) = (format!("doc:{number}"), number.to_string());
    assert_eq!(ask(client, &["HSET", &key, "n", &number, "t", &text]), ":2");
}

/// The keys that match a query.
fn search(client: &mut TestConnection, query: &str) -> Vec<String> {
    let words = ["FT.SEARCH", "idx", query, "NOCONTENT", "LIMIT", "0", "9999"];
    let head = ask(client, &words);
    let length: usize = head[1..].parse().unwrap_or_else(|_| panic!("{head}"));
    assert_eq!(next_reply(client), format!(":{}", length - 1));
    (1..length).map(|_| next_reply(client)).collect()
}

/// The first index, as the dashboard gets it from a node.
fn listed(cluster: &TestCluster, at: usize) -> Value {
    let (status, body) = page(cluster.members[at].http_port, "/v1/cache/indexes").unwrap();
    assert_eq!(status, 200, "{body}");
    serde_json::from_str::<Value>(&body).unwrap()[0].clone()
}

/// Writes documents whose values alone would fit into 4 MB, while searches at a node return the first five.
fn fill_beyond(limit: (&str, &str)) {
    const WRITTEN: usize = 2500;
    let cluster = TestCluster::start_with(&[("--maxmemory-policy", "allkeys-lfu"), limit]);
    until("all nodes vote", || cluster.is_whole());
    let (mut writer, mut reader) = (cluster.connect(0), cluster.connect(1));
    assert_eq!(call(&mut writer, CREATE), "+OK");
    for number in 0..WRITTEN {
        store(&mut writer, number);
        if number % 5 == 4 {
            assert_eq!(search(&mut reader, "@n:[0 4]").len(), 5, "after {number}");
        }
    }
    for at in 0..3 {
        let mut client = cluster.connect(at);
        until("the index and its documents fit", || {
            let before = call(&mut client, "DBSIZE");
            let found = search(&mut client, "*").len();
            let is_at_rest = call(&mut client, "DBSIZE") == before;
            assert!(!is_at_rest || before == format!(":{found}"), "{found}");
            let index_bytes = listed(&cluster, at)["memory_bytes"].as_u64().unwrap();
            is_at_rest && found > 100 && index_bytes + 1000 * found as u64 <= 4 * MB
        });
        let left = search(&mut client, "*").len();
        assert!(left < WRITTEN / 2, "{left} documents are left");
    }
    assert_eq!(search(&mut reader, "@n:[0 4]").len(), 5);
    cluster.verify();
}

#[test]
fn an_index_counts_against_maxmemory_and_returned_keys_stay() {
    fill_beyond(("--maxmemory", "4mb"));
}

#[test]
fn an_index_counts_against_the_quota_of_its_database() {
    fill_beyond(("--database-maxmemory", "0=4mb"));
}

#[test]
fn an_index_survives_a_restart_of_all_nodes_and_is_restored_from_a_backup() {
    let mut cluster = TestCluster::start();
    until("all nodes vote", || cluster.is_whole());
    let mut client = cluster.connect(0);
    (0..50).for_each(|number| store(&mut client, number));
    for line in [
        "FT.CREATE real PREFIX 1 doc: SCHEMA n NUMERIC",
        "FT.ALIASADD idx real",
        "FT.ALTER idx SCHEMA ADD t TEXT",
    ] {
        assert_eq!(call(&mut client, line), "+OK");
    }
    assert_eq!(search(&mut client, "w00007x3"), ["doc:7"]);

    (cluster.members.iter_mut()).for_each(|member| member.node = None);
    (0..3).for_each(|at| cluster.start_node_with(at, &[]));
    until("all nodes vote again", || cluster.is_whole());
    for at in 0..3 {
        assert_eq!(search(&mut cluster.connect(at), "*").len(), 50);
        until("it is listed", || listed(&cluster, at)["documents"] == 50);
    }

    let (place, other) = (tempfile::tempdir().unwrap(), NodeProcess::start(&[]));
    let place = place.path().to_str().unwrap();
    let http = format!("127.0.0.1:{}", cluster.members[0].http_port);
    for words in [
        ["backup", place, "--http", &http],
        ["restore", place, "--port", &other.port.to_string()],
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        let output = command.args(words).output().expect("the program runs");
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(search(&mut other.connect(), "w00007x3"), ["doc:7"]);
}

/// Sends a command that returns a page of a cursor whose rows have `n` and `body`. Returns the numbers, and the cursor.
fn read_page(client: &mut TestConnection, line: &str) -> (Vec<usize>, String) {
    assert_eq!(call(client, line), "*2");
    let length: usize = next_reply(client)[1..].parse().unwrap();
    next_reply(client);
    let numbers = Vec::from_iter((1..length).map(|_| {
        let [_, _, number, _, body] = [(); 5].map(|()| next_reply(client));
        assert_eq!(body.trim_start_matches('x'), number);
        number.parse::<usize>().unwrap()
    }));
    (numbers, next_reply(client)[1..].into())
}

#[test]
fn a_cursor_larger_than_the_memory_for_searches_is_read_at_all_nodes() {
    const DOCUMENTS: usize = 2500;
    let cluster = TestCluster::start_with(&[("--maxmemory", "26mb")]);
    until("all nodes vote", || cluster.is_whole());
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    assert_eq!(call(&mut clients[0], CREATE), "+OK");
    for n in 0..DOCUMENTS {
        assert_eq!(
            call(
                &mut clients[0],
                &format!("HSET doc:{n} n {n} body {n:x>8000}")
            ),
            ":2"
        );
    }
    let query = "FT.AGGREGATE idx * LOAD 2 @n @body";
    assert!(call(&mut clients[1], query).contains("exceed the memory for searches"));
    for steps in [
        "WITHCURSOR COUNT 300",
        "WITHCURSOR COUNT 9999",
        "SORTBY 1 @n WITHCURSOR",
    ] {
        let (mut all, mut cursor) = read_page(&mut clients[0], &format!("{query} {steps}"));
        let mut at = 0;
        while cursor != "0" {
            at += 1;
            let (page, next) = read_page(
                &mut clients[at % 3],
                &format!("FT.CURSOR READ idx {cursor}"),
            );
            all.extend(page);
            cursor = next;
        }
        if !steps.starts_with("SORTBY") {
            all.sort_unstable();
        }
        assert!(at > 0 && all.into_iter().eq(0..DOCUMENTS), "{steps}");
    }
    let (_, cursor) = read_page(&mut clients[0], &format!("{query} WITHCURSOR COUNT 1"));
    assert_eq!(
        call(&mut clients[2], &format!("FT.CURSOR DEL idx {cursor}")),
        "+OK"
    );
    for client in &mut clients {
        assert_eq!(
            call(client, &format!("FT.CURSOR READ idx {cursor}")),
            "-Cursor not found"
        );
        until("the memory is returned", || {
            call(client, "INFO search").contains("search_used_memory_queries:0")
        });
    }
}

/// Regression: the result exceeded the fixed budget of 16 MB, and was refused with most of the memory free.
#[test]
fn a_large_result_uses_the_memory_that_is_free() {
    const DOCUMENTS: usize = 300;
    let node = NodeProcess::start(&["--maxmemory", "64mb", "--search-timeout", "60000"]);
    let mut client = node.connect();
    assert_eq!(call(&mut client, CREATE), "+OK");
    let padding = "x".repeat(60_000);
    for n in 0..DOCUMENTS {
        let line = format!("HSET doc:{n} n {n} body {padding}{n}");
        assert_eq!(call(&mut client, &line), ":2");
    }
    let head = call(&mut client, "FT.AGGREGATE idx * LOAD 1 @body SORTBY 1 @n");
    assert_eq!(head, format!("*{}", DOCUMENTS + 1));
    next_reply(&mut client);
    for n in 0..DOCUMENTS {
        let [_, _, body, _, _] = [(); 5].map(|()| next_reply(&mut client));
        assert_eq!(body.strip_prefix(&padding), Some(&*n.to_string()));
    }
}

/// Regression: the cursor found the renamed documents again under their new keys.
#[test]
fn a_cursor_returns_no_document_that_was_written_after_it_was_opened() {
    const DOCUMENTS: usize = 1200;
    let cluster = TestCluster::start();
    until("all nodes vote", || cluster.is_whole());
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    assert_eq!(call(&mut clients[0], CREATE), "+OK");
    for n in 0..DOCUMENTS {
        let line = format!("HSET doc:{n:04} n {n} body {n}");
        assert_eq!(call(&mut clients[0], &line), ":2");
    }
    let query = "FT.AGGREGATE idx * LOAD 2 @n @body WITHCURSOR COUNT 300";
    let (mut all, mut cursor) = read_page(&mut clients[0], query);
    for at in (0..3).cycle() {
        let n = all.last().expect("the page has rows");
        let line = format!("RENAME doc:{n:04} doc:new:{n}");
        assert_eq!(call(&mut clients[at], &line), "+OK");
        let (page, next) = read_page(&mut clients[at], &format!("FT.CURSOR READ idx {cursor}"));
        all.extend(page);
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(all, Vec::from_iter(0..DOCUMENTS));
}
