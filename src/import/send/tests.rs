//! Imports into a mock server: what is sent, and how its replies are handled.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use crate::commands::CommandReader;
use crate::source::ByteSource;
use crate::{check, Import, ImportError, ImportOptions, ImportTally, RestoredKeys};
use ringfort_store::rdb::{decode_value, Decoding};
use ringfort_store::{KeyMarks, StrRef, Timestamp, ValueRef};

type Heard = Arc<Mutex<Vec<String>>>;

/// Answers each command as it is told to.
struct PlayedServer<A> {
    answer: A,
    answers: VecDeque<u8>,
    heard: Heard,
}

impl<A: FnMut(&str) -> String> Write for PlayedServer<A> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut commands = CommandReader::new(ByteSource::new(bytes));
        while commands.advance().map_err(io::Error::other)? {
            let words: Vec<_> = commands.arguments().map(String::from_utf8_lossy).collect();
            let command = words.join(" ");
            if command == "RF.EVICTED" {
                self.answers.extend(b"$3\r\na:0\r\n");
                continue;
            }
            let answer = match command.as_str() {
                "DBSIZE" => ":0\r\n".into(),
                "SELECT 1" => "-ERR DB index is out of range\r\n".into(),
                _ => (self.answer)(&command) + "\r\n",
            };
            self.answers.extend(answer.bytes());
            self.heard.lock().unwrap().push(command);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<A> Read for PlayedServer<A> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.answers.read(into)
    }
}

/// A dump without a checksum, with these keys, type byte first.
fn dump(dir: &tempfile::TempDir, keys: &[&[u8]]) -> Vec<PathBuf> {
    let mut file = b"REDIS0011\xFE\x00".to_vec();
    keys.iter().for_each(|key| file.extend_from_slice(key));
    file.push(0xFF);
    file.extend([0; 8]);
    let path = dir.path().join("dump.rdb");
    std::fs::write(&path, file).unwrap();
    vec![path]
}

fn import(
    files: &[PathBuf],
    options: ImportOptions,
    answer: impl FnMut(&str) -> String + Send + 'static,
) -> (Result<ImportTally, ImportError>, Vec<String>) {
    let heard = Heard::default();
    let server = PlayedServer {
        answer,
        answers: VecDeque::new(),
        heard: heard.clone(),
    };
    let view = check(files, &mut |_| {}).unwrap();
    let done = Import::begin(Box::new(server), options, Some(&view)).and_then(|mut import| {
        import.run(files.to_vec(), view.last_ends, &mut |_, _| {})?;
        Ok(import.tally().clone())
    });
    // Behind the question for keys that are there.
    let heard = heard.lock().unwrap()[3..].to_vec();
    (done, heard)
}

#[test]
fn what_a_cluster_cannot_take_just_then_is_sent_again() {
    let dir = tempfile::tempdir().unwrap();
    let files = dump(
        &dir,
        &[b"\x00\x01a\x01x", b"\x00\x01b\x01x", b"\x00\x01c\x01x"],
    );
    let mut refusals = vec!["-TRYAGAIN an election", "-UNKNOWN the leader was lost"];
    let (done, heard) = import(
        &files,
        ImportOptions::default(),
        move |command| match command.starts_with("MSETNX b") {
            true => refusals.pop().unwrap_or("+OK").into(),
            false => "+OK".into(),
        },
    );
    let tally = done.unwrap();
    assert_eq!((tally.keys, tally.refused.len()), (3, 0));
    let sent = heard.iter().filter(|command| *command == "MSETNX b x");
    assert_eq!(sent.count(), 3);
}

#[test]
fn refusals_are_counted_by_reason_with_a_few_examples() {
    let dir = tempfile::tempdir().unwrap();
    // With a deadline each goes by itself.
    let key = |letter: u8| {
        let deadline = 4_102_444_800_000u64.to_le_bytes();
        [&[0xFC][..], &deadline, &[0, 1, letter, 1, b'x']].concat()
    };
    let keys: Vec<Vec<u8>> = (b'a'..=b'z').map(key).collect();
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let files = dump(&dir, &keys);
    let (done, _) = import(&files, ImportOptions::default(), |command| {
        match command.as_bytes() {
            b"SET a x NX PXAT 4102444800000" => "$-1".into(),
            b"SET b x NX PXAT 4102444800000" | b"SELECT 0" => "+OK".into(),
            _ => "-OOM command not allowed".into(),
        }
    });
    let tally = done.unwrap();
    assert_eq!((tally.keys, tally.existing, tally.seen()), (1, 1, 26));
    let refused = &tally.refused["OOM command not allowed"];
    assert_eq!(refused.count, 24);
    assert_eq!(refused.examples, ["c", "d", "e"]);
}

/// Of the keys that go out together none was set, because one was there.
#[test]
fn keys_beside_one_that_is_there_are_set_all_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let keys = [1, 2, 3].map(|number| format!("\x00\x04{{t}}{number}\x01x"));
    let files = dump(&dir, &keys.each_ref().map(|key| key.as_bytes()));
    let (done, heard) = import(&files, ImportOptions::default(), |command| match command {
        "MSETNX {t}1 x {t}2 x {t}3 x" => ":0".into(),
        "SET {t}2 x NX" => "$-1".into(),
        _ => "+OK".into(),
    });
    let tally = done.unwrap();
    assert_eq!((tally.keys, tally.existing), (2, 1), "{heard:?}");
}

#[test]
fn a_database_that_there_is_not_takes_no_key_to_another_one() {
    let dir = tempfile::tempdir().unwrap();
    let files = dump(&dir, &[b"\x00\x01a\x01x", b"\xFE\x40\x63\x00\x01b\x01x"]);
    let (done, heard) = import(&files, ImportOptions::default(), |command| {
        match command == "SELECT 99" {
            true => "-ERR DB index is out of range".into(),
            false => "+OK".into(),
        }
    });
    let tally = done.unwrap();
    assert_eq!((tally.keys, tally.refused.len()), (1, 1));
    assert!(!heard.iter().any(|command| command.starts_with("MSETNX b")));
}

#[test]
fn a_server_that_goes_away_ends_the_import() {
    let dir = tempfile::tempdir().unwrap();
    let files = dump(&dir, &[b"\x00\x01a\x01x"]);
    let (done, _) = import(&files, ImportOptions::default(), |command| {
        match command == "SELECT 0" {
            true => "+OK".into(),
            // Half an answer, and nothing more.
            false => "$5\r\nab".into(),
        }
    });
    assert!(matches!(done, Err(ImportError::Connection(_))));
}

const LARGE_BYTES: usize = 15 << 20;
const LATER_MS: u64 = 4_102_444_800_000;

/// A list of three long elements, type byte first; `name` stands between that and the rest.
fn large_list(name: &[u8]) -> Vec<u8> {
    let mut list = vec![1];
    list.extend(name);
    list.push(3);
    for letter in [b'a', b'b', b'c'] {
        list.push(0x80);
        list.extend((LARGE_BYTES as u32).to_be_bytes());
        list.extend(vec![letter; LARGE_BYTES]);
    }
    list
}

/// How it is sent.
const LIST_PARTS: [&str; 6] = [
    "RESTORE l",
    "PEXPIRE l",
    "RPUSH l:r",
    "PEXPIRE l",
    "PEXPIREAT",
    "RENAME l:",
];

fn beginnings(heard: &[String]) -> Vec<&str> {
    let each = heard.iter();
    each.map(|command| command.get(..9).unwrap_or(command))
        .collect()
}

/// Each part as a command of its own; the deadline comes when all are there.
#[test]
fn a_value_that_is_too_long_for_one_request_comes_in_parts() {
    let dir = tempfile::tempdir().unwrap();
    let list = [&b"\xFC"[..], &LATER_MS.to_le_bytes(), &large_list(b"\x01l")].concat();
    let files = dump(&dir, &[&list]);
    let options = ImportOptions {
        replaces: true,
        ..ImportOptions::default()
    };
    let (done, heard) = import(&files, options, |_| "+OK".into());
    assert_eq!(done.unwrap().keys, 1);
    assert_eq!(beginnings(&heard)[1..], LIST_PARTS);
}

/// The first part stayed under the key's name, and the next import skipped it as an existing key.
#[test]
fn a_value_that_lacks_a_part_never_gets_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let files = dump(&dir, &[&large_list(b"\x01l")]);
    for (failing, answer) in [
        ("RESTORE", "-OOM command not allowed"),
        ("RPUSH", "-OOM command not allowed"),
        ("RPUSH", "-UNKNOWN the leader was lost"),
        // The staging key was evicted.
        ("PEXPIRE ", ":0"),
    ] {
        let (done, heard) = import(&files, ImportOptions::default(), move |command| {
            String::from(if command.starts_with(failing) {
                answer
            } else {
                "+OK"
            })
        });
        let (tally, heard) = (done.unwrap(), beginnings(&heard));
        let refused = Vec::from_iter(tally.refused.values().map(|it| it.examples.join(",")));
        assert_eq!(
            (tally.keys, refused),
            (0, vec!["l".to_string()]),
            "{failing}"
        );
        assert!(!heard.contains(&"RENAMENX "), "{heard:?}");
        assert_eq!(heard.last(), Some(&"UNLINK l:"));
    }
}

#[test]
fn restored_keys_are_sent_as_those_of_a_dump_are() {
    let heard = Heard::default();
    let server = PlayedServer {
        answer: |_: &str| "+OK".into(),
        answers: VecDeque::new(),
        heard: heard.clone(),
    };
    let mut import = Import::begin(Box::new(server), ImportOptions::default(), None).unwrap();
    let list = decode_value(&large_list(b""), Decoding::Exact).unwrap();
    let until = |ms| KeyMarks {
        deadline: Some(Timestamp(ms)),
        ..KeyMarks::default()
    };
    let marked = KeyMarks {
        item_flags: 5,
        ..until(LATER_MS)
    };
    let short = ValueRef::Str(StrRef::Int(7));
    let mut restored = RestoredKeys::new(&mut import);
    restored.library(b"#!lua name=f").unwrap();
    restored.key(0, b"gone", until(1), short).unwrap();
    let list = list.as_value_ref();
    restored.key(0, b"l", until(LATER_MS), list).unwrap();
    restored.key(0, b"i", marked, short).unwrap();
    restored.key(3, b"n", KeyMarks::default(), short).unwrap();
    restored.end().unwrap();
    let tally = import.tally();
    assert_eq!((tally.keys, tally.expired, tally.libraries), (3, 1, 1));
    let heard = &heard.lock().unwrap()[3..];
    let (begin, end) = (["FUNCTION ", "SELECT 0"], ["SELECT 3", "MSETNX n "]);
    let with_flags = ["RF.KEEP i"];
    let list = [&["EXISTS l"], &LIST_PARTS[..5], &["RENAMENX "]].concat();
    let all = [&begin[..], &list, &with_flags, &end].concat();
    assert_eq!(beginnings(heard), all);
    assert!(heard.contains(&format!("RF.KEEP i 7 5 {LATER_MS} 0")));
}

/// Strings wait for others of their slots: the old value came behind the command that had changed it.
#[test]
fn commands_wait_until_the_keys_before_them_are_there() {
    let dir = tempfile::tempdir().unwrap();
    let files = dump(&dir, &[b"\x00\x01a\x01x"]);
    let mut file = std::fs::read(&files[0]).unwrap();
    file.extend(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$6\r\nAPPEND\r\n$1\r\na\r\n$1\r\ny\r\n");
    std::fs::write(&files[0], file).unwrap();
    let (done, heard) = import(&files, ImportOptions::default(), |_| "+OK".into());
    assert_eq!(done.unwrap().commands, 1);
    assert_eq!(heard[..3], ["SELECT 0", "MSETNX a x", "APPEND a y"]);
}

/// They were dropped, and the import succeeded.
#[test]
fn module_data_and_key_metadata_that_redis_would_not_ignore_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let module = |items: &[u8]| {
        [
            b"\xF7\x81\xBD\xE7\x2D\xA2\xBB\x1E\xB4\x00\x02\x02",
            items,
            b"\0",
        ]
        .concat()
    };
    let (unused, used) = (module(b"\x02\x00"), module(b"\x05\x01x"));
    let ignorable = b"\xF3\x01\x01abc\x02\x05\x00\x00\x01a\x01x";
    let needed = b"\xF3\x01\x00abc\x02\x05\x00\x00\x01b\x01x";
    let files = dump(&dir, &[&unused, &used, ignorable, needed]);
    let tally = import(&files, ImportOptions::default(), |_| ":1".into())
        .0
        .unwrap();
    let refused = Vec::from_iter(
        tally
            .refused
            .values()
            .map(|it| (it.count, it.examples.join(""))),
    );
    assert_eq!(
        (tally.keys, refused),
        (2, vec![(1, "".into()), (1, "b".into())])
    );
}
