//! Hand-built dumps: every record type, the layouts of all RDB versions, and corruption.

use std::io::Read;

use proptest::prelude::*;
use ringfort_store::rdb::{crc64, decode_value, Decoding};
use ringfort_store::{Limits, Value};

use super::*;

/// Gives few bytes at a time, as a socket may.
struct Slowly<'a>(&'a [u8], usize);

impl Read for Slowly<'_> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let count = self.1.min(into.len()).min(self.0.len());
        let (now, later) = self.0.split_at(count);
        into[..count].copy_from_slice(now);
        self.0 = later;
        Ok(count)
    }
}

fn sealed(head: &[u8], body: &[u8]) -> Vec<u8> {
    let mut file = [head, body, b"\xFF"].concat();
    let checksum = crc64(&file);
    file.extend_from_slice(&checksum.to_le_bytes());
    file
}

/// Everything in a dump, a line for each thing.
fn read(file: impl Read) -> Result<Vec<String>, RdbError> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut reader = RdbReader::begin(file)?;
    let mut lines = Vec::new();
    while reader.advance()? {
        lines.push(match reader.item() {
            RdbItem::Key(key) => {
                let mut line = format!("{}:{} {}", key.database, text(key.key), shown(&key.value));
                for (name, number) in [
                    ("deadline", key.deadline_ms),
                    ("idle", key.idle_seconds.map(|it| it as i64)),
                    ("freq", key.frequency.map(i64::from)),
                ] {
                    if let Some(number) = number {
                        line.push_str(&format!(" {name}={number}"));
                    }
                }
                line
            }
            RdbItem::More(value) => format!("more {}", shown(&value)),
            RdbItem::Library(code) => format!("library {}", text(code)),
            RdbItem::Field(name, value) => format!("{}={}", text(name), text(value)),
            RdbItem::ModuleData(name) => format!("data of {name}"),
            RdbItem::SearchIndexes(indexes) => {
                let lines = indexes.iter().map(|index| match index {
                    RdbIndex::Command(_, words) => text(&words.join(&b' ')),
                    RdbIndex::Unreadable(name, why) => format!("{}: {why}", text(name)),
                });
                lines.collect::<Vec<_>>().join("\n")
            }
            RdbItem::SlotsComing(first, last) => format!("slots {first}-{last}"),
        });
    }
    Ok(lines)
}

fn shown(value: &RdbValue<'_>) -> String {
    let bytes = match value {
        RdbValue::Whole { bytes, .. } => *bytes,
        other => return format!("{other:?}"),
    };
    match decode_value(bytes, Decoding::Natural(&Limits::default())) {
        Ok(Value::Str(text)) => String::from_utf8_lossy(&text).into_owned(),
        Ok(Value::Hash(hash)) => {
            let fields = hash.iter().map(|(field, value)| {
                let (field, value) = (field.to_vec(), value.to_vec());
                let at = hash
                    .deadline(&field)
                    .map_or(String::new(), |at| format!("@{}", at.0));
                format!(
                    "{}={}{at}",
                    String::from_utf8_lossy(&field),
                    String::from_utf8_lossy(&value)
                )
            });
            format!("{{{}}}", fields.collect::<Vec<_>>().join(" "))
        }
        Ok(value) => {
            let value = value.as_value_ref();
            format!("{} of {}", value.encoding(false), value.elements())
        }
        Err(error) => error.to_string(),
    }
}

#[test]
fn everything_that_stands_between_keys_is_understood() {
    let body = b"\xFA\x09redis-ver\x058.2.3\xFA\x0Aredis-bits\xC0\x40\xF5\x05#!lua\
        \xF7\x81\xBD\xE7\x2D\xA2\xBB\x1E\xB4\x00\x02\x02\x05\x03abc\x03\0\0\0\0\x04\0\0\0\0\0\0\0\0\x01\x07\0\
        \xFE\x00\xFB\x02\x01\xF4\x01\x02\x03\x00\x01a\x01b\xFC\x10\0\0\0\0\0\0\0\xF8\x40\xFF\x00\x01c\xC1\x10\x27\
        \xFE\x05\xFD\x02\0\0\0\xF9\x07\x00\xC0\x0B\xC3\x04\x08\x00a\xA0\x00";
    let lines = read(&sealed(b"REDIS0012", body)[..]);
    let lines = lines.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(
        lines,
        [
            "redis-ver=8.2.3",
            "redis-bits=64",
            "library #!lua",
            "data of vectorset",
            "0:a b",
            "0:c 10000 deadline=16 idle=255",
            "5:11 aaaaaaaa deadline=2000 freq=7",
        ]
    );
}

#[test]
fn search_indexes_of_an_unknown_format_are_named() {
    let text = |text: &str| [&[5, text.len() as u8 + 1], text.as_bytes(), &[0]].concat();
    let numbers = |numbers: &[u8]| numbers.iter().flat_map(|it| [2, *it]).collect::<Vec<u8>>();
    let index = |name, key_type| {
        let field = [
            text("title"),
            numbers(&[1]),
            text("$.title"),
            numbers(&[1, 1]),
            text("other"),
            numbers(&[0, 2]),
        ]
        .concat();
        let rule = [
            text(key_type),
            numbers(&[1]),
            text("doc:"),
            numbers(&[0, 1]),
            text("language"),
            numbers(&[0, 0]),
        ]
        .concat();
        [text(name), numbers(&[51, 2]), field, rule].concat()
    };
    let digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = "ft_index0"
        .chars()
        .fold(0, |id, it| id << 6 | digits.find(it).unwrap() as u64)
        << 10;
    let body = [
        &b"\xF7\x81"[..],
        &id.to_be_bytes(),
        &numbers(&[1, 2]),
        &index("first", "HASH"),
        &index("second", "JSON"),
        &[0],
    ]
    .concat();
    assert_eq!(
        read(&sealed(b"REDIS0012", &body)[..]).unwrap(),
        ["first: its definition has an unknown format (version 0)\nsecond: its definition has an unknown format (version 0)"]
    );
}

/// Redis Stack 7.4 wrote this file, with all its modules loaded.
#[test]
fn search_indexes_become_the_commands_that_created_them() {
    let lines = read(&include_bytes!("redis_stack_7_4.rdb")[..]).unwrap();
    assert!(
        !lines.iter().any(|it| it.starts_with("data of")),
        "{lines:?}"
    );
    let indexes = lines.iter().find(|it| it.contains("FT.CREATE")).unwrap();
    let mut indexes = Vec::from_iter(indexes.lines());
    indexes.sort_unstable();
    let expected = [
        "FT.ALIASADD current docs",
        "FT.CREATE books ON HASH PREFIX 2 a: b: LANGUAGE_FIELD lang SCORE 0.5 LANGUAGE german STOPWORDS 1 foo NOHL SCHEMA \
         t AS title TEXT WEIGHT 2.5 NOSTEM WITHSUFFIXTRIE INDEXEMPTY SORTABLE UNF g TAG SEPARATOR ; CASESENSITIVE INDEXMISSING \
         n NUMERIC SORTABLE UNF NOINDEX p GEO h VECTOR HNSW 12 TYPE FLOAT64 DIM 3 DISTANCE_METRIC IP M 7 EF_CONSTRUCTION 77 EF_RUNTIME 17",
        "FT.CREATE docs ON JSON SCORE 1 LANGUAGE english SCHEMA $.a AS a TAG $.v AS v VECTOR FLAT 6 TYPE BFLOAT16 DIM 2 DISTANCE_METRIC L2",
        "FT.CREATE odd ON HASH FILTER @x>1 SCORE 1 LANGUAGE english TEMPORARY 1000 NOOFFSETS NOHL SCHEMA x TEXT WEIGHT 1 PHONETIC dm:en y GEOSHAPE",
        "kids: synonyms are not supported",
    ];
    assert_eq!(indexes, expected);
}

/// Built from the module's source, not by a server.
#[test]
fn vector_fields_of_redis_8_have_another_layout() {
    let items = "1 1 i 83 2 f 0 16 0 0 8 0 0 2 2 0 h 0 16 0 0 2 2 1 0 4 2 0 0 7 9 11 0.25 HASH 1 p 0 0 0 0 1.0 0 0 0 0";
    let item = |word: &str| match (word.parse::<u8>(), word.parse::<f64>()) {
        (Ok(number), _) => vec![2, 0x40, number],
        (_, Ok(real)) => [&[4][..], &real.to_le_bytes()].concat(),
        _ => [&[5, word.len() as u8 + 1], word.as_bytes(), &[0]].concat(),
    };
    let items = Vec::from_iter(items.split(' ').flat_map(item));
    let body = [
        &b"\xF7\x81\x7E\xDF\xE2\x9D\xD7\xB1\xD0\x19"[..],
        &items,
        &[0],
    ]
    .concat();
    let expected = "FT.CREATE i ON HASH PREFIX 1 p SCORE 1 LANGUAGE english SCHEMA f VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE \
        h VECTOR HNSW 14 TYPE INT8 DIM 2 DISTANCE_METRIC L2 M 7 EF_CONSTRUCTION 9 EF_RUNTIME 11 EPSILON 0.25";
    assert_eq!(read(&sealed(b"REDIS0012", &body)[..]).unwrap(), [expected]);
}

/// `total | last | count | entries | end`, with texts alone.
fn ziplist(texts: &[&str]) -> Vec<u8> {
    let (mut entries, mut before) = (Vec::new(), 0);
    for text in texts {
        entries.extend([before, text.len() as u8]);
        entries.extend(text.as_bytes());
        before = text.len() as u8 + 1;
    }
    let mut out = (entries.len() as u32 + 11).to_le_bytes().to_vec();
    out.extend([0; 4]);
    out.extend((texts.len() as u16).to_le_bytes());
    out.extend(entries);
    out.push(0xFF);
    [&[out.len() as u8][..], &out].concat()
}

/// One key of each layout that a version of Redis has written, and what becomes of it.
fn layouts() -> Vec<(u8, Vec<u8>, &'static str)> {
    let listpack = |elements: &[&str]| {
        let mut entries = Vec::new();
        for text in elements {
            entries.push(0x80 | text.len() as u8);
            entries.extend(text.as_bytes());
            entries.push(text.len() as u8 + 1);
        }
        let mut out = vec![entries.len() as u8 + 7, entries.len() as u8 + 7, 0, 0, 0];
        out.extend((elements.len() as u16).to_le_bytes());
        out.extend(entries);
        out.push(0xFF);
        out
    };
    let quicklist = |of: Vec<u8>| [&b"\x01"[..], &of].concat();
    let stream_head = b"\x00\x00\x05\x01".to_vec();
    let group = |kind: u8| {
        let mut out = b"\x01\x01g\x05\x01".to_vec();
        if kind > 1 {
            out.push(0);
        }
        // Nothing is pending; one consumer.
        out.extend(b"\x00\x01\x01c");
        out.extend([7; 8]);
        if kind > 2 {
            out.extend([8; 8]);
        }
        out.push(0);
        out
    };
    // Nobody has given anything back, and one producer has sent one entry.
    let producers = b"\x40\x64\x40\x64\x01\x01p\x01\x02i1\x05\x01\x01\x00";
    let later_head = [&stream_head[..], b"\x00\x00\x05\x01\x09"].concat();
    vec![
        (0, b"\x02hi".to_vec(), "hi"),
        (1, b"\x02\x01a\xC0\x07".to_vec(), "listpack of 2"),
        (2, b"\x02\x01a\xC0\x07".to_vec(), "listpack of 2"),
        (
            3,
            b"\x03\x01a\x031.5\x01b\xFE\x01c\xFF".to_vec(),
            "listpack of 3",
        ),
        (4, b"\x01\x01f\x01v".to_vec(), "{f=v}"),
        (
            5,
            b"\x01\x01a\0\0\0\0\0\0\xF8\x3F".to_vec(),
            "listpack of 1",
        ),
        (
            9,
            b"\x08\x01\x01f\x01\x00v\xFF\xFF".to_vec(),
            "bad data format",
        ),
        (9, b"\x07\x01\x01f\x01\x00v\xFF".to_vec(), "{f=v}"),
        (10, ziplist(&["a", "b"]), "listpack of 2"),
        (
            11,
            b"\x0A\x02\0\0\0\x01\0\0\0\x07\0".to_vec(),
            "intset of 1",
        ),
        (12, ziplist(&["a", "1"]), "listpack of 1"),
        (13, ziplist(&["f", "v"]), "{f=v}"),
        (14, quicklist(ziplist(&["a", "b"])), "listpack of 2"),
        (15, [&stream_head[..], &group(1)].concat(), "stream of 0"),
        (16, listpack(&["f", "v"]), "{f=v}"),
        (17, listpack(&["a", "1"]), "listpack of 1"),
        (
            18,
            [&b"\x02\x02"[..], &listpack(&["a"]), b"\x01\x02bc"].concat(),
            "quicklist of 2",
        ),
        (19, [&later_head[..], &group(2)].concat(), "stream of 0"),
        (20, listpack(&["a", "b"]), "listpack of 2"),
        (21, [&later_head[..], &group(3)].concat(), "stream of 0"),
        (
            26,
            [&later_head[..], &group(4), producers].concat(),
            "stream of 0",
        ),
        (
            27,
            [&later_head[..], &group(5), b"\x00", producers].concat(),
            "stream of 0",
        ),
        (
            24,
            b"\x10\0\0\0\0\0\0\0\x02\x00\x01f\x01v\x03\x01g\x01w".to_vec(),
            "{f=v g=w@18}",
        ),
    ]
}

#[test]
fn values_of_all_versions_are_taken_over_as_they_stand() {
    let (mut body, mut expected) = (Vec::new(), Vec::new());
    for (kind, value, shown) in layouts() {
        body.push(kind);
        body.extend(b"\x01k");
        body.extend(value);
        expected.push(format!("0:k {shown}"));
    }
    let file = sealed(b"REDIS0009", &body);
    assert_eq!(read(&file[..]).unwrap(), expected);
    assert_eq!(read(Slowly(&file, 1)).unwrap(), expected);
}

#[test]
fn hashes_of_valkey_9_keep_the_deadlines_of_their_fields() {
    let mut body = b"\xF3\x01j\x02\x05\x06\x01\x02\x16\x01h\x02\x01f\x01v".to_vec();
    body.extend((-1i64).to_le_bytes());
    body.extend(b"\x01g\x01w");
    body.extend(1_999_999_999_999i64.to_le_bytes());
    let lines = read(&sealed(b"VALKEY080", &body)[..]).unwrap();
    assert_eq!(lines, ["slots 1-6", "0:h {f=v g=w@1999999999999}"]);
    // In a file of Redis the same number was another type, which no release has written.
    let error = read(&sealed(b"REDIS0012", &body[8..])[..]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "damaged or unknown at byte 9: the key 'h' has a value of type 22, which neither Redis 8.10 nor Valkey 9.1 writes"
    );
}

/// An array ended the whole import, and so did a key of which a module had noted something.
#[test]
fn keys_beside_the_arrays_of_redis_8_8_are_read() {
    let notes = b"\xFC\x10\0\0\0\0\0\0\0\xF3\x01name\x02\x05\x05\x02xy\x00\x00\x01a\x01b";
    // As it has written them: with the place of the next element and without, and with each kind of element.
    let arrays: [&[u8]; 2] = [
        b"\x1C\x01l\x04\x01\x00\x00\x03\x01a\x01\x01\x07\0\0\0\0\0\0\0\x02\x02\0\0\0\0\0\0\x04\x40\x80\x00\x01\x11\x70\x00\x02bc",
        b"\x1C\x01m\x01\x00\x40\x64\x03\x01a",
    ];
    let body = [&notes[..], arrays[0], arrays[1], b"\x00\x01z\x01y"].concat();
    let lines = read(&sealed(b"REDIS0014", &body)[..]).unwrap();
    assert_eq!(lines.len(), 4);
    assert_eq!([&lines[0], &lines[3]], ["0:a b deadline=16", "0:z y"]);
    let value = [&[ringfort_store::rdb::kind::ARRAY], &arrays[0][3..]].concat();
    let commands = crate::parts::commands(b"l", &value).unwrap().concat();
    let commands = String::from_utf8(commands).unwrap();
    let words: Vec<&str> = commands.lines().skip(2).step_by(2).collect();
    assert_eq!(words.join(" "), "ARMSET l 0 a 1 7 2 2.5 70000 bc");
}

#[test]
fn a_long_value_comes_in_parts_that_are_values_themselves() {
    let mut body = b"\x02\x01s\x40\x64".to_vec();
    (0..100u8).for_each(|number| body.extend([0xC0, number]));
    let file = sealed(b"REDIS0009", &body);
    let mut reader = RdbReader::begin(&file[..]).unwrap();
    reader.part_bytes = 70;
    let (mut elements, mut parts) = (0, 0);
    while reader.advance().unwrap() {
        let bytes = match reader.item() {
            RdbItem::Key(RdbKey {
                value: RdbValue::Whole { bytes, goes_on },
                ..
            })
            | RdbItem::More(RdbValue::Whole { bytes, goes_on }) => {
                parts += 1;
                assert_eq!(goes_on, parts < 3);
                bytes.to_vec()
            }
            other => panic!("{other:?}"),
        };
        let value = decode_value(&bytes, Decoding::Natural(&Limits::default())).unwrap();
        elements += value.as_value_ref().elements();
    }
    assert_eq!((elements, parts), (100, 3));
}

#[test]
fn values_of_modules_are_named_and_empty_ones_told() {
    // The id of a module "abcdefghi", a number, and the end.
    let id = b"abcdefghi"
        .iter()
        .fold(0u64, |id, letter| id << 6 | u64::from(letter - b'a' + 26))
        << 10;
    let mut body = b"\x07\x01m\x81".to_vec();
    body.extend(id.to_be_bytes());
    body.extend(b"\x02\x07\x00\x01\x01e\x00");
    let lines = read(&sealed(b"REDIS0009", &body)[..]).unwrap();
    assert_eq!(lines, ["0:m OfModule(\"abcdefghi\")", "0:e Empty"]);
}

#[test]
fn checksums_are_checked_where_there_are_any() {
    let body = b"\x00\x01k\x01v";
    let file = sealed(b"REDIS0011", body);
    for at in 9..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        assert!(read(&damaged[..]).is_err(), "byte {at}");
        let error = read(&file[..at]).unwrap_err();
        assert!(error.offset <= at as u64, "{error}");
    }
    let without = [b"REDIS0011", &body[..], b"\xFF\0\0\0\0\0\0\0\0"].concat();
    assert_eq!(read(&without[..]).unwrap(), ["0:k v"]);
    // Before version 5 there was none.
    let old = [b"REDIS0004", &body[..], b"\xFF"].concat();
    assert_eq!(read(&old[..]).unwrap(), ["0:k v"]);
    for foreign in [&b"PK\x03\x04 it is a zip"[..], b"REDIS", b"REDISxxxx", b""] {
        let error = read(foreign).unwrap_err().to_string();
        assert!(
            error.contains("byte 0") && error.contains("invalid RDB header"),
            "{error}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn damaged_dumps_are_errors_or_end(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..5),
        is_of_valkey: bool,
    ) {
        let mut file = if is_of_valkey { b"VALKEY080".to_vec() } else { b"REDIS0012".to_vec() };
        for (kind, value, _) in layouts() {
            file.push(kind);
            file.extend(b"\x01k");
            file.extend(value);
        }
        for (at, byte) in changes {
            let at = 9 + at.index(file.len() - 9);
            file[at] = byte;
        }
        let _ = read(&file[..]);
    }

    #[test]
    fn bytes_of_no_meaning_are_errors(body in prop::collection::vec(any::<u8>(), 0..300)) {
        prop_assert!(read(&[b"REDIS0012", &body[..]].concat()[..]).is_err());
    }
}

#[test]
fn template_hashes_of_redis_8_10_become_ordinary_ones() {
    let mut values = ringfort_store::listpack::Listpack::new();
    (["7", "x", "42"].iter()).for_each(|it| values.push_back(it.as_bytes()));
    let values = values.as_bytes();
    let template: &[u8] = b"\xF2\x07\x02\x01n\x03age";
    let packed = [b"\x1E\x01p", &[values.len() as u8][..], values].concat();
    let array: &[u8] = b"\x20\x01a\x07\x01y\xC0\x05";
    let read = |parts: &[&[u8]]| read(&sealed(b"REDIS0015", &parts.concat())[..]);
    assert_eq!(
        read(&[template, &packed, array]).unwrap(),
        ["0:p {n=x age=42}", "0:a {n=y age=5}"]
    );
    for damaged in [&[&packed[..]][..], &[array], &[template, template]] {
        let problem = read(damaged).unwrap_err().problem;
        assert!(matches!(problem, RdbProblem::Template), "{problem}");
    }
}
