//! Backups as people make and use them: `ringfort backup`, `restore` and `undo` against real nodes. Clusters under load are the business of
//! `scripts/run backup`.

mod damage;

use std::io::{BufRead, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::connection::TestConnection;
use crate::support::ports::free_port;
use crate::support::NodeProcess;

fn run(words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    command.args(words).env_remove("RINGFORT_HTTP");
    command.output().expect("the command runs")
}

fn said(output: &Output) -> String {
    let both = [&output.stdout[..], &output.stderr].concat();
    String::from_utf8_lossy(&both).into_owned()
}

fn done(words: &[&str]) -> String {
    let output = run(words);
    assert!(output.status.success(), "{words:?}: {}", said(&output));
    said(&output)
}

/// The reply to a command: its line, or the text of a string.
fn ask(client: &mut TestConnection, words: &[&str]) -> String {
    let command = format!("{}\r\n", words.join(" "));
    let sent = client.0.get_mut().write_all(command.as_bytes());
    sent.expect("the node listens");
    let mut reply = String::new();
    client.0.read_line(&mut reply).expect("a reply");
    if reply.starts_with('$') {
        reply.clear();
        client.0.read_line(&mut reply).expect("a text");
    }
    reply.trim_end().into()
}

#[test]
fn what_was_backed_up_comes_back_as_a_whole_or_one_key_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join("backups");
    let place = place.to_str().unwrap();
    let http_port = free_port().to_string();
    let flags = ["--http-port", &http_port, "--shards", "4"];
    let node = NodeProcess::start(&flags);
    let mut client = node.connect();
    for number in 0..100 {
        ask(&mut client, &["SET", &format!("key:{number}"), "before"]);
    }
    ask(&mut client, &["HSET", "cart", "shoes", "2"]);
    let http = format!("127.0.0.1:{http_port}");
    let made = done(&["backup", place, "--http", &http]);
    assert!(made.contains("101 keys"), "{made}");
    let listed = done(&["backup", "list", place, "-o", "json"]);
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let timestamp = listed["backups"][0]["moment_ms"].to_string();
    assert!(done(&["backup", "verify", place]).contains("101 keys"));

    ask(&mut client, &["DEL", "cart"]);
    ask(&mut client, &["SET", "key:1", "after"]);
    let port = node.port.to_string();
    let at = ["--at", &timestamp, "--port", &port];
    done(&[&["undo", "cart", place][..], &at].concat());
    assert_eq!(ask(&mut client, &["HGET", "cart", "shoes"]), "2");
    assert_eq!(ask(&mut client, &["GET", "key:1"]), "after");
    let never = run(&[&["undo", "basket", place][..], &at].concat());
    assert_eq!(never.status.code(), Some(1), "{}", said(&never));
    assert!(said(&never).contains("the key did not exist"));

    ask(&mut client, &["DEL", "key:2"]);
    done(&["restore", place, "--port", &port]);
    assert_eq!(ask(&mut client, &["GET", "key:2"]), "before");
    assert_eq!(ask(&mut client, &["GET", "key:1"]), "after");
    done(&["restore", place, "--port", &port, "--replace"]);
    assert_eq!(ask(&mut client, &["GET", "key:1"]), "before");
    damage_is_named_and_changes_nothing(Path::new(place), &port);
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":101");
}

/// It left the current value, and exited with 0.
#[test]
fn undo_fails_for_a_value_that_has_expired_since() {
    let dir = tempfile::tempdir().unwrap();
    let (place, http_port) = (dir.path().to_str().unwrap(), free_port().to_string());
    let node = NodeProcess::start(&["--http-port", &http_port]);
    let mut client = node.connect();
    ask(&mut client, &["SET", "session", "old", "PX", "4000"]);
    done(&["backup", place, "--http", &format!("127.0.0.1:{http_port}")]);
    crate::support::dialog::until(&mut client, "EXISTS session", ":0");
    let port = node.port.to_string();
    let undone = run(&["undo", "session", place, "--at", "latest", "--port", &port]);
    assert_eq!(undone.status.code(), Some(1), "{}", said(&undone));
    assert!(
        said(&undone).contains("has expired since"),
        "{}",
        said(&undone)
    );
}

/// Regression: snapshots store internal state under the last three numbers.
#[test]
fn the_last_of_65536_databases_survive_a_backup_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (place, data) = (dir.path().join("backups"), dir.path().join("data"));
    let (place, http_port) = (place.to_str().unwrap(), free_port().to_string());
    let flags = ["--http-port", &http_port, "--databases", "65536"];
    let in_each = |node: &NodeProcess, words: &[&str], reply: &str| {
        let mut client = node.connect();
        for database in ["0", "65532", "65533", "65534", "65535"] {
            assert_eq!(ask(&mut client, &["SELECT", database]), "+OK");
            assert_eq!(ask(&mut client, words), reply, "in {database}");
        }
    };
    let node = NodeProcess::start_in(&data, free_port(), &flags);
    // An internal record has this key too.
    in_each(&node, &["SET", "versions", "mine"], "+OK");
    done(&["backup", place, "--http", &format!("127.0.0.1:{http_port}")]);
    in_each(&node, &["DEL", "versions"], ":1");
    done(&["restore", place, "--port", &node.port.to_string()]);
    assert_eq!(ask(&mut node.connect(), &["SAVE"]), "+OK");
    drop(node);
    let node = NodeProcess::start_in(&data, free_port(), &flags);
    in_each(&node, &["DBSIZE"], ":1");
    in_each(&node, &["GET", "versions"], "mine");
}

/// A piece of which bytes are missing.
fn damage_is_named_and_changes_nothing(place: &Path, port: &str) {
    let mut pieces = Vec::new();
    for directory in std::fs::read_dir(place.join("pieces")).unwrap() {
        let files = std::fs::read_dir(directory.unwrap().path()).unwrap();
        pieces.extend(files.map(|file| file.unwrap().path()));
    }
    let piece = pieces.first().expect("there are pieces");
    let whole = std::fs::read(piece).unwrap();
    std::fs::write(piece, &whole[..whole.len() / 2]).unwrap();
    let place = place.to_str().unwrap();
    for words in [
        &["backup", "verify", place][..],
        &["restore", place, "--port", port],
    ] {
        let output = run(words);
        assert_eq!(output.status.code(), Some(1), "{}", said(&output));
        let name = piece.file_name().unwrap().to_str().unwrap();
        assert!(said(&output).contains(name), "{}", said(&output));
    }
}

/// `backup --follow`, which ends with the test.
struct Follower(Child);

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap().as_millis() as u64
}

/// Waits until the log reaches the present, and returns that time.
fn logged(place: &str) -> u64 {
    // The clock of a node is at most 2 ms off the wall clock.
    std::thread::sleep(Duration::from_millis(5));
    let moment_ms = now_ms();
    let store = ringfort::backup::DirectoryStore::new(place.into());
    for _ in 0..2400 {
        let found = ringfort::backup::survey(&store, true).unwrap();
        assert_eq!(found.problems, [""; 0], "while the backup is being written");
        if found.spans.iter().any(|span| span.until_ms > moment_ms) {
            return moment_ms;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("the log does not reach {moment_ms}");
}

fn assert_private(path: &Path) {
    let mode = path.metadata().unwrap().permissions().mode() & 0o777;
    let expected = if path.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(mode, expected, "{}", path.display());
    for entry in std::fs::read_dir(path).into_iter().flatten() {
        assert_private(&entry.unwrap().path());
    }
}

#[test]
fn a_followed_backup_restores_any_time_or_names_what_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let (root, rdb) = (dir.path().join("backups"), dir.path().join("dump.rdb"));
    let (place, file) = (root.to_str().unwrap(), rdb.to_str().unwrap());
    let http_port = free_port().to_string();
    let node = NodeProcess::start(&["--http-port", &http_port, "--shards", "2"]);
    let mut client = node.connect();
    let http = format!("127.0.0.1:{http_port}");
    let mut write = |generation: usize| {
        for number in 0..damage::KEYS_PER_GENERATION {
            let key = format!("key:{generation}:{number}");
            assert_eq!(ask(&mut client, &["SET", &key, "value"]), "+OK");
        }
    };
    write(0);
    let mut timestamps = Vec::new();
    // Each process continues the span of the one before it, in a new file.
    for generation in 1..=3 {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        command.args(["backup", place, "--follow", "--http", &http]);
        let _follower = Follower(command.stdout(Stdio::null()).spawn().unwrap());
        if generation == 1 {
            logged(place);
        }
        write(generation);
        timestamps.push(logged(place));
    }
    assert_private(&root);
    damage::any_one_file(&root, &timestamps);

    // Without `--at`, it left out the log and exited with 0.
    for at in [&[][..], &["--at", "latest"]] {
        let latest = done(&[&["restore", place, "--as-rdb", file], at].concat());
        assert!(latest.starts_with("16 keys as of"), "{latest}");
    }
    assert_private(&rdb);
    let early = said(&run(&["backup", "verify", place, "--at", "2h ago"]));
    assert!(
        early.contains("cannot be restored") && early.contains("Z to 20"),
        "{early}"
    );

    let files = std::fs::read_dir(root.join("log")).unwrap();
    let last = files.map(|file| file.unwrap().path()).max().unwrap();
    std::fs::remove_file(&last).unwrap();
    let port = node.port.to_string();
    for words in [
        &["backup", "verify", place][..],
        &["backup", "list", place],
        &["restore", place, "--at", "latest", "--port", &port],
        &["undo", "key:3:0", place, "--at", "latest", "--port", &port],
    ] {
        let output = run(words);
        let text = said(&output);
        assert_eq!(output.status.code(), Some(1), "{words:?}: {text}");
        let missing = format!("{}: is missing", last.display());
        assert!(
            text.contains(&missing) && text.contains(": entries "),
            "{text}"
        );
    }
    let before = done(&[
        "backup",
        "verify",
        place,
        "--at",
        &timestamps[1].to_string(),
    ]);
    assert!(before.starts_with("12 keys"), "{before}");
}

/// Its log files have no header, and its manifests do not say where the log ends.
#[test]
fn a_backup_of_a_released_version_is_proven_complete_too() {
    let place =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/data/backup/written_by_25a4cfa5");
    let timestamps = [13_266, 16_025, 18_782, 21_532, 24_293];
    damage::any_one_file(&place, &timestamps.map(|ms| 1_798_284_200_000 + ms));
}
