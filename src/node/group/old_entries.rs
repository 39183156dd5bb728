//! Tests of the [`Old`] behaviors that belong to a group, and not to a command.

use ringfort_cluster::entry::{ChildGroup, RegroupEntry, RegroupStep};
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{
    BatchBuilder, GroupId, LogEntry, MapVersion, Old, ReplicaId, SlotSet, Stamp,
};
use ringfort_protocol::OwnedArgs;
use ringfort_store::rdb::put_record;
use ringfort_store::{KeyState, StrRef, Timestamp, ValueRef};

use super::tests::Lone;
use crate::recovery::{describe, LoadedSnapshot};

const STAMP: Stamp = Stamp {
    clock_ms: 1,
    seed: 7,
};

/// Applies an entry of another leader.
fn after(mut lone: Lone, data: bytes::Bytes) -> Lone {
    let (last, term) = lone.group.applied();
    let (index, kind) = (last.next(), EntryKind::Commands);
    lone.group.apply(
        &LogEntry {
            index,
            term,
            kind,
            data,
        },
        &mut lone.recorded,
    );
    lone
}

fn after_script(script: &str, semantics: u16) -> Lone {
    let (args, mut batch) = (OwnedArgs::new(["EVAL", script, "0"]), BatchBuilder::new());
    let (bytes, spans) = args.as_args().parts();
    batch.push(0, bytes, spans, &mut Vec::new()).unwrap();
    after(Lone::new(), batch.finish(STAMP, semantics))
}

#[test]
fn the_first_entries_keep_their_random_numbers() {
    let drawn = Old::SeedsOverlap.versions().map(|semantics| {
        let lone = after_script("redis.call('set', 'k', math.random(1e6))", semantics);
        let value = lone
            .group
            .databases
            .keyspace(0)
            .peek_str(b"k", Timestamp(1));
        value
            .unwrap()
            .unwrap()
            .with_bytes(|it| String::from_utf8_lossy(it).into_owned())
    });
    assert_eq!(drawn, ["389830", "721509"]);
}

#[test]
fn an_old_script_waits_for_no_verdict() {
    let long = "local text = string.rep('x', 80000) for i = 1, 999 do string.find(text, 'x') end";
    let waits = |semantics| after_script(long, semantics).group.awaits_verdict();
    assert_eq!(
        Old::ScriptsNeedNoVerdict.versions().map(waits),
        [false, true]
    );
}

#[test]
fn an_old_division_starts_no_branch() {
    let child = ChildGroup {
        id: GroupId(1),
        slots: SlotSet::from((8192, 16383)),
        leader: ReplicaId(1),
    };
    let (version, slots) = (MapVersion(1), SlotSet::from((0, 8191)));
    let division = RegroupEntry {
        version,
        slots,
        step: RegroupStep::Divide(child),
    };
    let branches = Old::JoinsAbortWatches.versions().map(|semantics| {
        let lone = after_script("redis.call('set', 'j', 1)", semantics);
        let lone = after(lone, division.encode(STAMP, semantics));
        match lone
            .group
            .databases
            .keyspace(0)
            .key_state(b"k", Timestamp(1))
        {
            KeyState::Missing(position) => position.branch,
            _ => panic!("the key is missing"),
        }
    });
    assert_eq!(branches, [0, 2]);
}

/// A snapshot holds the internal state in databases with high numbers, which clients can use too.
#[test]
fn an_old_snapshot_keeps_the_keys_of_the_highest_database() {
    let (source, mut records) = (Lone::new(), Vec::new());
    let value = ValueRef::Str(StrRef::Bytes(b"v"));
    put_record(u16::MAX, b"k", Default::default(), value, &mut records);
    let found = Old::KeysAreUnprefixed.versions().map(|semantics| {
        let mut meta = describe(&source.group);
        meta.semantics = semantics;
        let loaded =
            LoadedSnapshot::of_records(meta, &records[..], records.len() as u64, 1 << 16, 1);
        let mut copy = Lone::new();
        loaded.unwrap().replace_data_of(&mut copy.group);
        copy.group
            .databases
            .keyspace(u16::MAX)
            .contains(b"k", Timestamp(1))
    });
    assert_eq!(found, [true, false]);
}
