//! Files of a Redis server, taken over by `ringfort import` and by a node that starts beside them. The files are made by hand; `scripts/run import` has real
//! servers write them.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::support::cluster::{until, TestCluster};
use crate::support::connection::TestConnection;
use crate::support::ports::free_port;
use crate::support::NodeProcess;

/// A dump without a checksum: keys with their values, in the first database.
fn dump(pairs: &[(&str, &str)]) -> Vec<u8> {
    let mut file = b"REDIS0011\xFE\x00".to_vec();
    for (key, value) in pairs {
        file.push(0);
        for text in [key, value] {
            file.push(text.len() as u8);
            file.extend(text.as_bytes());
        }
    }
    file.push(0xFF);
    file.extend([0; 8]);
    file
}

/// The reply to a command of words without blanks: its line, or the text behind that.
fn ask(client: &mut TestConnection, words: &[&str]) -> String {
    crate::support::dialog::ask(client, &words.join(" "))
}

fn write(dir: &Path, name: &str, bytes: &[u8]) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, bytes).expect("a file");
    path
}

fn import(path: &Path, port: u16, flags: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    command.arg("import").arg(path);
    command.args(["--port", &port.to_string()]).args(flags);
    command.env_remove("RINGFORT_PASSWORD");
    command.output().expect("it runs")
}

/// Its exit code, and all that it said.
fn outcome(output: &Output) -> (i32, String) {
    let said = [&output.stdout[..], &output.stderr].concat();
    let code = output.status.code().expect("no signal ended it");
    (code, String::from_utf8_lossy(&said).into_owned())
}

fn command_bytes(words: &[&str]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len());
    for word in words {
        out += &format!("${}\r\n{word}\r\n", word.len());
    }
    out.into_bytes()
}

#[test]
fn keys_are_taken_over_and_those_that_are_there_stay() {
    let node = NodeProcess::start(&["--requirepass", "secret"]);
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["AUTH", "secret"]), "+OK");
    assert_eq!(ask(&mut client, &["SET", "user:1", "own"]), "+OK");
    let dir = tempfile::tempdir().expect("a directory");
    let pairs = [("user:1", "a"), ("user:2", "b"), ("other", "c")];
    let path = write(dir.path(), "dump.rdb", &dump(&pairs));

    let (code, said) = outcome(&import(&path, node.port, &[]));
    assert!(code == 3 && said.contains("NOAUTH"), "{code}: {said}");
    let login = ["--password", "secret"];
    let of_users = [&login[..], &["--prefix", "user:"]].concat();
    let (code, said) = outcome(&import(&path, node.port, &of_users));
    assert_eq!(code, 0, "{said}");
    assert!(
        said.contains("1 key imported") && said.contains("1 key was already present"),
        "{said}"
    );
    assert_eq!(
        ask(&mut client, &["MGET", "user:1", "user:2", "other"]),
        "*3"
    );
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["AUTH", "secret"]), "+OK");
    assert_eq!(ask(&mut client, &["GET", "user:1"]), "own");
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":2");
    let replace = [&login[..], &["--replace", "--no-check"]].concat();
    let (code, said) = outcome(&import(&path, node.port, &replace));
    assert!(code == 0 && said.contains("3 keys imported"), "{said}");
    assert_eq!(ask(&mut client, &["GET", "user:1"]), "a");
    let elsewhere = [&login[..], &["--db", "1"]].concat();
    let (code, said) = outcome(&import(&path, node.port, &elsewhere));
    assert!(
        code == 0 && said.contains("3 keys were excluded by the filters"),
        "{said}"
    );
}

#[test]
fn a_damaged_file_is_refused_with_its_place_and_changes_nothing() {
    let node = NodeProcess::start(&[]);
    let mut client = node.connect();
    let dir = tempfile::tempdir().expect("a directory");
    let whole = dump(&[("a", "1"), ("b", "2")]);
    let mut unknown = whole.clone();
    unknown[16] = 99;
    for (name, bytes, why) in [
        ("cut.rdb", &whole[..20], "byte 20"),
        (
            "unknown.rdb",
            &unknown[..],
            "byte 16: the key 'b' has a value of type 99",
        ),
        (
            "foreign.rdb",
            b"PK\x03\x04 it is a zip file",
            "byte 0: not a Redis or Valkey dump",
        ),
        ("empty.rdb", b"", "it is empty"),
    ] {
        let path = write(dir.path(), name, bytes);
        let (code, said) = outcome(&import(&path, node.port, &[]));
        assert_eq!(code, 1, "{said}");
        assert!(said.contains(why) && said.contains(name), "{said}");
        assert_eq!(ask(&mut client, &["DBSIZE"]), ":0", "{name}");
    }
    let (code, said) = outcome(&import(
        &write(dir.path(), "a.rdb", &whole),
        free_port(),
        &[],
    ));
    assert_eq!(code, 3, "{said}");
}

/// The commands of a session that is used now and then: its first deadline is over, and was put off in time. A server that carries out one after the other
/// as they stand has no key any more when it comes to the second.
#[test]
fn a_session_that_was_prolonged_outlives_its_first_deadline() {
    let node = NodeProcess::start(&[]);
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("after 1970");
    let at = |seconds: i64| ((now.as_secs() as i64 + seconds) * 1000).to_string();
    let dir = tempfile::tempdir().expect("a directory");
    let mut file = Vec::new();
    for words in [
        &["SELECT", "0"][..],
        &["SET", "session", "x", "PXAT", &at(-90)],
        &["SET", "forgotten", "x", "PXAT", &at(-90)],
        &["PEXPIREAT", "session", &at(600)],
        &["MULTI"],
        &["SET", "half", "x"],
    ] {
        file.extend(command_bytes(words));
    }
    let path = write(dir.path(), "appendonly.aof", &file);
    let mut client = node.connect();
    let (code, said) = outcome(&import(&path, node.port, &[]));
    assert!(code == 0 && said.contains("truncated at byte"), "{said}");
    assert_eq!(ask(&mut client, &["EXISTS", "session"]), ":1");
    assert_eq!(
        ask(&mut client, &["PEXPIRETIME", "session"]),
        format!(":{}", at(600))
    );
    assert_eq!(ask(&mut client, &["EXISTS", "forgotten", "half"]), ":0");
    // The same commands would reach keys that are there.
    let (code, said) = outcome(&import(&path, node.port, &[]));
    assert!(code == 1 && said.contains("give --replace"), "{said}");
    // Found on the way, the torn end leaves no deadline put off, and no half of a transaction.
    file.extend(b"*2\r\n$3\r\nDEL");
    let path = write(dir.path(), "appendonly.aof", &file);
    let (code, said) = outcome(&import(&path, node.port, &["--replace", "--no-check"]));
    assert!(
        code == 0 && said.contains("before that point was imported"),
        "{said}"
    );
    assert_eq!(ask(&mut client, &["EXISTS", "forgotten", "half"]), ":0");
    assert_eq!(ask(&mut client, &["EXISTS", "session"]), ":1");
}

#[test]
fn a_new_node_loads_what_a_redis_has_left_in_its_directory_and_only_once() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "dump.rdb", &dump(&[("a", "1"), ("b", "2")]));
    let port = free_port();
    let peer_port = free_port().to_string();
    let flags = ["--peer-port", &peer_port, "--requirepass", "secret"];
    for keys in [":2", ":1"] {
        let mut node = NodeProcess::start_in(dir.path(), port, &flags);
        let mut client = node.connect();
        assert_eq!(ask(&mut client, &["AUTH", "secret"]), "+OK");
        // The first client that is served sees everything.
        let mut seen = ask(&mut client, &["DBSIZE"]);
        while seen.starts_with("-LOADING") {
            std::thread::sleep(std::time::Duration::from_millis(20));
            seen = ask(&mut client, &["DBSIZE"]);
        }
        assert_eq!(seen, keys);
        ask(&mut client, &["DEL", "a"]);
        ask(&mut client, &["SHUTDOWN"]);
        node.process.wait().expect("it ends");
    }
}

#[test]
fn a_new_node_does_not_start_beside_a_damaged_dump() {
    let dir = tempfile::tempdir().expect("a directory");
    let whole = dump(&[("a", "1")]);
    write(dir.path(), "dump.rdb", &whole[..14]);
    let peer_port = free_port().to_string();
    let start = || {
        let port = free_port().to_string();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        command.args(["--port", &port, "--peer-port", &peer_port]);
        command.args(["--http-port", "0", "--cluster-port", "0", "--dir"]);
        outcome(&command.arg(dir.path()).output().expect("it ends"))
    };
    for _ in 0..2 {
        let (code, said) = start();
        assert_eq!(code, 1, "{said}");
        assert!(
            said.contains("dump.rdb") && said.contains("byte 14"),
            "{said}"
        );
    }
    write(dir.path(), "dump.rdb", &whole);
    let node = NodeProcess::start_in(dir.path(), free_port(), &["--peer-port", &peer_port]);
    assert_eq!(ask(&mut node.connect(), &["GET", "a"]), "1");
}

/// It would have served a part of the data for good.
#[test]
fn a_load_that_was_interrupted_begins_anew() {
    let dir = tempfile::tempdir().expect("a directory");
    let peer_port = free_port().to_string();
    let start = || NodeProcess::start_in(dir.path(), free_port(), &["--peer-port", &peer_port]);
    let mut node = start();
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["RPUSH", "a", "half"]), ":1");
    assert_eq!(ask(&mut client, &["SET", "gone", "x"]), "+OK");
    ask(&mut client, &["SHUTDOWN"]);
    node.process.wait().expect("it ends");
    // As it lies there when a node is killed in the middle.
    write(dir.path(), "redis-data", b"loading\n");
    write(dir.path(), "dump.rdb", &dump(&[("a", "1"), ("b", "2")]));
    let node = start();
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["GET", "a"]), "1");
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":2");
}

/// `dbfilename` was ignored, and the node served an empty data set.
#[test]
fn a_new_node_loads_the_files_that_its_redis_conf_names() {
    for (appendonly, value) in [("no", "dump"), ("yes", "log")] {
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), "dump.rdb", &dump(&[("a", "unrelated")]));
        write(dir.path(), "shop.rdb", &dump(&[("a", "dump")]));
        write(dir.path(), "shop.log", &command_bytes(&["SET", "a", "log"]));
        let text = format!("bind 127.0.0.1\ndbfilename shop.rdb\nappendfilename shop.log\nappendonly {appendonly}\n");
        let conf = write(dir.path(), "redis.conf", text.as_bytes());
        let flags = ["--config", conf.to_str().expect("a path")];
        let node = NodeProcess::start_in(dir.path(), free_port(), &flags);
        assert_eq!(ask(&mut node.connect(), &["GET", "a"]), value);
    }
}

#[test]
fn an_import_whose_keys_are_evicted_fails() {
    let dir = tempfile::tempdir().expect("a directory");
    let value = "x".repeat(64 << 10);
    let sets = (0..200).flat_map(|key| command_bytes(&["SET", &key.to_string(), &value]));
    let path = write(dir.path(), "appendonly.aof", &sets.collect::<Vec<u8>>());
    // Only the leader counts evictions, and imports through the others succeeded.
    let flags = [
        ("--maxmemory", "8mb"),
        ("--maxmemory-policy", "allkeys-lru"),
    ];
    let cluster = TestCluster::start_with(&flags);
    // So did those of a user without INFO.
    let user = ["ACL", "SETUSER", "default", "-info"];
    until("it has a leader", || cluster.ask(0, &user) == "+OK");
    for (at, member) in cluster.members.iter().enumerate() {
        until("it is empty", || cluster.ask(at, &["FLUSHALL"]) == "+OK");
        let (code, text) = outcome(&import(&path, member.port, &[]));
        assert!(code == 1 && text.contains("evicted meanwhile"), "{text}");
    }
}

/// It served the rest, and never read the file again.
#[test]
fn a_new_node_does_not_serve_a_part_of_the_data() {
    let mut with_module = dump(&[("a", "1")]);
    with_module.truncate(with_module.len() - 9);
    // The key `t`, a value of the module TSDB-TYPE.
    with_module.extend(b"\x07\x01t\x81\x4d\x20\xc1\xf9\x36\x0f\x10\x07\x05\x01x\x00\xff");
    with_module.extend([0; 8]);
    let commands = [
        command_bytes(&["SET", "a", "1"]),
        command_bytes(&["TS.ADD", "t", "1", "1"]),
    ];
    for (name, bytes) in [
        ("dump.rdb", with_module),
        ("appendonly.aof", commands.concat()),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), name, &bytes);
        for _ in 0..2 {
            let mut node = NodeProcess::start_in(dir.path(), free_port(), &[]);
            assert_eq!(node.process.wait().expect("it ends").code(), Some(1));
            assert!(
                node.log().contains("cannot be loaded completely"),
                "{}",
                node.log()
            );
        }
        let node = NodeProcess::start_in(dir.path(), free_port(), &["--accept-data-loss"]);
        assert_eq!(ask(&mut node.connect(), &["GET", "a"]), "1");
    }
}

/// A repeated import pushed the elements twice, and a field was lost at its first expiry time.
#[test]
fn commands_give_the_same_keys_however_often_they_are_imported() {
    let dir = tempfile::tempdir().expect("a directory");
    let lines = [
        "RPUSH list a b",
        "INCR moved",
        "MOVE moved 1",
        "HSET hash kept 1 gone 2 timed 3",
        "HPEXPIREAT hash 1000 FIELDS 3 kept gone timed",
        "HPERSIST hash FIELDS 1 kept",
        "HPEXPIREAT hash 4102444800000 FIELDS 1 timed",
    ];
    let file = lines.map(|line| command_bytes(&Vec::from_iter(line.split(' '))));
    let path = write(dir.path(), "appendonly.aof", &file.concat());
    let node = NodeProcess::start(&[]);
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["SET own x"]), "+OK");
    for flags in [
        &["--replace"][..],
        &["--replace"],
        &["--replace", "--no-check"],
    ] {
        let (code, said) = outcome(&import(&path, node.port, flags));
        assert_eq!(code, 0, "{said}");
        let found = [
            "LLEN list",
            "HEXISTS hash kept",
            "HEXISTS hash gone",
            "DBSIZE",
        ];
        assert_eq!(
            found.map(|it| ask(&mut client, &[it])),
            [":2", ":1", ":0", ":3"]
        );
    }
    let time = "return redis.call('HPEXPIRETIME', 'hash', 'FIELDS', 1, 'timed')[1]";
    let time = format!("EVAL \"{time}\" 0");
    assert_eq!(ask(&mut client, &[&time]), ":4102444800000");
}

#[test]
fn large_values_arrive_whole_and_leave_no_staging_key() {
    let long = [
        &[0x80][..],
        &(9u32 << 20).to_be_bytes(),
        &vec![b'x'; 9 << 20],
    ]
    .concat();
    let mut file = b"REDIS0012\xFE\x00\x01\x04list\x03".to_vec();
    file.extend(long.repeat(3));
    // The fields in the hash's first part have expired.
    file.extend(b"\x18\x04hash\x01\0\0\0\0\0\0\0\x03");
    for field in [b"\x01\x01a", b"\x01\x01b", b"\x00\x01c"] {
        file.extend([field, &long[..]].concat());
    }
    file.extend(b"\xFF\0\0\0\0\0\0\0\0");
    let dir = tempfile::tempdir().expect("a directory");
    let path = write(dir.path(), "dump.rdb", &file);
    let node = NodeProcess::start(&["--durability", "none"]);
    let mut client = node.connect();
    for expected in ["2 keys imported", "2 keys were already present"] {
        let (code, said) = outcome(&import(&path, node.port, &[]));
        assert!(code == 0 && said.contains(expected), "{said}");
        let found = [
            "LLEN list",
            "TTL list",
            "HSTRLEN hash c",
            "HLEN hash",
            "DBSIZE",
        ];
        let found = found.map(|it| ask(&mut client, &[it]));
        assert_eq!(found, [":3", ":-1", ":9437184", ":1", ":2"]);
    }
}

/// Restoring the deferred TTLs moved those of other keys a thousand years back.
#[test]
fn commands_leave_the_ttls_of_other_keys_alone() {
    let (dir, node) = (
        tempfile::tempdir().expect("a directory"),
        NodeProcess::start(&[]),
    );
    let mut client = node.connect();
    let set = |key| ["SET", key, "x", "PXAT", "32503680000000"];
    assert_eq!(ask(&mut client, &set("own")), "+OK");
    let path = write(
        dir.path(),
        "appendonly.aof",
        &command_bytes(&set("imported")),
    );
    assert_eq!(outcome(&import(&path, node.port, &["--replace"])).0, 0);
    for key in ["own", "imported"] {
        assert_eq!(ask(&mut client, &["PEXPIRETIME", key]), ":32503680000000");
    }
}

/// Commands were skipped by the database that was selected, whichever they changed.
#[test]
fn one_database_of_an_append_only_file_is_as_on_the_source_or_fails() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |lines: &str| {
        let commands = lines
            .split(", ")
            .map(|line| command_bytes(&Vec::from_iter(line.split(' '))));
        write(
            dir.path(),
            "appendonly.aof",
            &Vec::from_iter(commands).concat(),
        )
    };
    let node = NodeProcess::start(&[]);
    let mut client = node.connect();
    let path = file("SET flushed x, SELECT 1, FLUSHALL, SELECT 0, SET moved x, MOVE moved 1, MULTI, SET kept x, SELECT 1, SET other x, EXEC");
    assert_eq!(outcome(&import(&path, node.port, &["--db", "0"])).0, 0);
    assert_eq!(ask(&mut client, &["EXISTS", "kept"]), ":1");
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":1");
    assert_eq!(ask(&mut client, &["SELECT", "1"]), "+OK");
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":0");
    let path = file("SELECT 1, SET comes x, MOVE comes 0");
    let (code, said) = outcome(&import(&path, node.port, &["--db", "0", "--replace"]));
    assert!(code == 1 && said.contains("(such as comes)"), "{said}");
}
