//! Rewrites commands for a Redis 7.0 replica: older value encodings, no idempotent ids and no
//! field TTLs. Expired fields are deleted by separate commands.

use ringfort_commands::registry;
use ringfort_commands::CommandFamily::{Array, Bloom, Json, VectorSet};
use ringfort_store::rdb::for_older_replica;

use super::rewrite::{for_each_command, put};

/// The rewritten commands, and their number. Fails for a type that the replica lacks, which must not pass for a complete copy.
pub fn downgrade(commands: &[u8]) -> Result<(Vec<u8>, u32), String> {
    let (mut out, mut count) = (Vec::with_capacity(commands.len()), 0);
    for_each_command(commands, |args| {
        let name = args.at(0);
        let refused = || {
            let key = args.get(1).unwrap_or_default().escape_ascii();
            Err(format!("the key '{key}' has a type that needs Redis 8"))
        };
        let command = registry().find(name).map(|it| it.command);
        if command.is_some_and(|it| matches!(it.family, Array | Bloom | Json | VectorSet)) {
            return refused();
        }
        if command.is_some_and(|it| matches!(it.name, "HPEXPIREAT" | "XCFGSET" | "XIDMPRECORD")) {
            return Ok(());
        }
        let mut words: Vec<&[u8]> = args.from(0).collect();
        let payload = (name == b"RESTORE").then(|| for_older_replica(args.at(3)));
        match &payload {
            Some(Some(payload)) => words[3] = payload,
            Some(None) => return refused(),
            None => {}
        }
        // As in a converted value, a released entry belongs to a consumer with an empty name.
        if let [b"XNACK", key, group, b"FAIL", b"IDS", b"1", id, b"RETRYCOUNT", count, _] =
            words[..]
        {
            words = vec![b"XCLAIM", key, group, b"", b"0", id, b"TIME", b"0"];
            words.extend([&b"RETRYCOUNT"[..], count, b"FORCE", b"JUSTID"]);
        }
        put(&mut out, &words);
        count += 1;
        Ok(())
    })?;
    Ok((out, count))
}

#[cfg(test)]
mod tests {
    use ringfort_store::rdb::dump;
    use ringfort_store::{Hash, Limits, Timestamp, Value};

    use super::*;

    fn encoded(commands: &[&[&[u8]]]) -> Vec<u8> {
        let mut out = Vec::new();
        for words in commands {
            put(&mut out, words);
        }
        out
    }

    #[test]
    fn commands_unknown_to_redis_7_0_are_dropped_or_rewritten() {
        let limits = Limits::default();
        let mut hash = Hash::new();
        hash.set(b"f", b"v", &limits);
        let plain = dump(Value::Hash(hash.clone()).as_value_ref(), false);
        hash.set_deadline(b"f", Some(Timestamp(5_000)), &limits);
        let timed = dump(Value::Hash(hash).as_value_ref(), false);
        let restore: [&[u8]; 6] = [b"RESTORE", b"h", b"0", &timed, b"REPLACE", b"ABSTTL"];
        let commands = encoded(&[
            &[b"SET", b"k", b"HPEXPIREAT"],
            &[b"HPEXPIREAT", b"h", b"5000", b"FIELDS", b"1", b"f"],
            &restore,
        ]);
        let (out, count) = downgrade(&commands).unwrap();
        let plain = for_older_replica(&plain).unwrap();
        let mut restore = restore;
        restore[3] = &plain;
        let expected = encoded(&[&[b"SET", b"k", b"HPEXPIREAT"], &restore]);
        assert_eq!((out, count), (expected, 2));
    }

    /// They were dropped, and the replica reported that it was in sync.
    #[test]
    fn types_unknown_to_redis_7_0_end_the_stream() {
        for line in [
            "arset k 0 x",
            "BF.ADD k x",
            "JSON.SET k $ 1",
            "VADD k VALUES 1 1 e",
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
            assert!(downgrade(&encoded(&[&words])).unwrap_err().contains("'k'"));
        }
    }
}
