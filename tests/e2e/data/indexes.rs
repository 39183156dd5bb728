//! Imports and RDB files left out the search indexes, and reported success.

use std::process::{Child, Command, Stdio};

use crate::support::cluster::TestCluster;
use crate::support::dialog::{ask, until};
use crate::support::old_server::PlayedRedis;
use crate::support::ports::free_port;
use crate::support::NodeProcess;

/// It has the indexes `books` and `docs` with the alias `current`, and `odd` and `kids`, which ringfort does not support.
const DUMP: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/import/rdb/redis_stack_7_4.rdb"
);

fn start(line: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    command.args(line.split(' ')).stdout(Stdio::piped());
    command.stderr(Stdio::piped()).spawn().expect("it starts")
}

/// Asserts the exit code, and returns the output.
fn end(child: Child, code: i32) -> String {
    let output = child.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

/// `*2` for one match, or an error.
fn search(port: u16, query: &str) -> String {
    let mut client = crate::support::connection::connect_to(port);
    ask(&mut client, &format!("FT.SEARCH {query} NOCONTENT"))
}

#[test]
fn a_dump_brings_its_indexes_and_fails_for_those_without_a_substitute() {
    let cluster = TestCluster::start();
    let (mut client, port) = (cluster.connect(0), cluster.members[0].port);
    until(&mut client, "DBSIZE", ":0");
    let import = format!("import {DUMP} --port {port}");
    let text = end(start(&import), 1);
    for part in [
        "2 search indexes created",
        "(such as odd)",
        "(such as kids)",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(search(port, "books @title:hello"), "*2");
    assert_eq!(search(port, "current @a:{red}"), "*2");
    end(start(&format!("{import} --accept-data-loss")), 0);
    for name in ["odd", "kids"] {
        assert_eq!(
            ask(&mut client, &format!("FT.CREATE {name} SCHEMA t TEXT")),
            "+OK"
        );
    }
    end(start(&format!("{import} --replace")), 0);
    assert_eq!(search(port, "odd hello"), "*2");
    assert_eq!(search(port, "current @a:{red}"), "*2");
}

#[test]
fn a_cut_over_waits_for_a_substitute_even_after_a_restart_of_the_import() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let (mut client, port) = (node.connect(), node.port);
    let import = format!("import redis://127.0.0.1:{} --port {port}", old.port);
    let mut follower = start(&import);
    until(&mut client, "GET a", "1");
    old.write(&[
        "_FT._CREATEIFNX good SCHEMA f TEXT",
        "FT._CREATEIFNX good SCHEMA f TEXT",
        "FT._ALTERIFNX good SCHEMA ADD g TAG",
        "FT._ALIASADDIFNX alias good",
        "FT._CREATEIFNX odd SCHEMA f GEOSHAPE",
        "FT._CREATEIFNX brief SCHEMA f GEOSHAPE",
        "HSET h f x g y",
    ]);
    let cut_over = format!("import --cut-over --port {port}");
    end(start(&cut_over), 1);
    // The next run does not read these commands again.
    old.write(&[
        "FT._DROPINDEXIFX brief _FORCEKEEPDOCS",
        "FT._CREATEIFNX late SCHEMA f GEOSHAPE",
        "SET applied 1",
    ]);
    until(&mut client, "GET applied", "1");
    follower.kill().expect("it ran");
    follower.wait().expect("it ends");
    let follower = start(&import);
    let text = end(start(&cut_over), 1);
    assert!(!text.contains("brief"), "{text}");
    for name in ["odd", "late"] {
        assert!(text.contains(&format!("'{name}'")), "{text}");
        let create = format!("FT.CREATE {name} SCHEMA f TEXT");
        assert_eq!(ask(&mut client, &create), "+OK");
    }
    end(start(&cut_over), 0);
    end(follower, 0);
    assert_eq!(search(port, "alias @g:{y}"), "*2");
}

#[test]
fn indexes_go_from_one_cluster_to_another_but_not_unnoticed_into_a_file_for_redis() {
    let http = free_port().to_string();
    let source = NodeProcess::start(&["--http-port", &http]);
    let mut there = source.connect();
    assert_eq!(ask(&mut there, "FT.CREATE first SCHEMA f TEXT"), "+OK");
    assert_eq!(ask(&mut there, "FT.ALIASADD alias first"), "+OK");
    assert_eq!(ask(&mut there, "HSET h f x g y"), ":2");
    let dir = tempfile::tempdir().expect("a directory");
    let (place, file) = (dir.path().join("backups"), dir.path().join("dump.rdb"));
    end(
        start(&format!(
            "backup {} --http 127.0.0.1:{http}",
            place.display()
        )),
        0,
    );
    let restore = format!("restore {} --as-rdb {}", place.display(), file.display());
    let text = end(start(&restore), 1);
    assert!(
        text.contains(r#""FT.CREATE" "first""#) && !file.exists(),
        "{text}"
    );
    end(start(&format!("{restore} --accept-data-loss")), 0);
    let target = NodeProcess::start_in(dir.path(), free_port(), &[]);
    let (mut client, port) = (target.connect(), target.port);
    assert_eq!(search(port, "alias x"), "*2");

    assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
    let follower = start(&format!(
        "import redis://127.0.0.1:{} --port {port}",
        source.port
    ));
    until(&mut client, "HGET h f", "x");
    assert_eq!(search(port, "alias x"), "*2");
    assert_eq!(ask(&mut there, "FT.ALTER first SCHEMA ADD g TAG"), "+OK");
    end(start(&format!("import --cut-over --port {port}")), 0);
    end(follower, 0);
    assert_eq!(search(port, "alias @g:{y}"), "*2");
}
