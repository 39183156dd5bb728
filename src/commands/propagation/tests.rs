//! A group and a mirror that hears nothing but its echoes: both must hold the same behind every command, also while keys and fields fall due.

use ringfort_protocol::{OwnedArgs, Parsed, RequestParser};
use ringfort_store::{EventFilter, Hash, Rng, Timestamp, ValueRef};

use crate::internal::REPLAY;
use crate::testing::TestGroup;

const PROPAGATION: EventFilter = EventFilter {
    changes: false,
    events: false,
    misses: false,
    propagation: true,
};

/// Each `$` is replaced: `$k` by a key of the family, `$e` by an element, `$n` by a small number, `$d` by a deadline that comes soon, `$i` by an id, and `$*` by
/// one to three elements.
const LINES: &[(&str, &str)] = &[
    ("s", "SET $k $n|SET $k $e EX $n|SET $k $e PX $d|SETNX $k $n|GETSET $k $e|GETDEL $k|MSET $k $e $k $n|MSETNX $k 1 $k 2|SETEX $k $n v|PSETEX $k $d v"),
    ("s", "INCR $k|DECRBY $k $n|INCRBYFLOAT $k 0.$n|APPEND $k $e|SETRANGE $k $n $e|SETBIT $k $n 1|BITFIELD $k INCRBY u8 $n 7|GETEX $k PX $d|GETEX $k PERSIST"),
    ("s", "BITOP XOR $k $k $k|PFADD $k $*|DEL $k|UNLINK $k $k|EXPIRE $k $n|PEXPIRE $k $d|PERSIST $k|EXPIRE $k -1|RENAME $k $k|RENAMENX $k $k|COPY $k $k REPLACE"),
    ("L", "SET $k 0123456789012345678901234567890123456789012345678901234567890123456789|APPEND $k 01234567890123456789012345678901234567890123456789|SETRANGE $k 2$n0 $e|SETBIT $k 2$n3 1|BITFIELD $k SET u8 #3$n 9 INCRBY i5 2$n 3|PEXPIRE $k $d"),
    ("l", "RPUSH $k $*|LPUSH $k $*|RPUSHX $k $e|LPUSHX $k $e|LPOP $k|RPOP $k $n|LSET $k 0 $e|LREM $k $n $e|LTRIM $k 0 $n|LINSERT $k BEFORE $e x|LMOVE $k $k LEFT RIGHT"),
    ("l", "RPOPLPUSH $k $k|BLPOP $k $k 0|BRPOP $k $k 0|BLMOVE $k $k RIGHT LEFT 0|BRPOPLPUSH $k $k 0|LMPOP 2 $k $k RIGHT COUNT $n|BLMPOP 0 2 $k $k LEFT|DEL $k|PEXPIRE $k $d|SORT $k ALPHA STORE $k"),
    ("l", "LMOVEM $k $k LEFT LEFT COUNT $n BULK|LMOVEM $k $k RIGHT LEFT EXACTLY $n OBO|LMOVEM $k $k RIGHT RIGHT COUNT $n OBO|RPUSH $k $*"),
    ("h", "HSET $k $e $n $e $e|HSETNX $k $e $n|HMSET $k $e $n|HDEL $k $*|HINCRBY $k $e $n|HINCRBYFLOAT $k $e 0.$n|HGETDEL $k FIELDS 2 $e $e|HPEXPIRE $k $d FIELDS 2 $e $e"),
    ("h", "HPEXPIRE $k $d NX FIELDS 1 $e|HEXPIRE $k 0 FIELDS 1 $e|HPERSIST $k FIELDS 1 $e|HGETEX $k PX $d FIELDS 1 $e|HSETEX $k PX $d FIELDS 2 $e 1 $e $n|HSETEX $k KEEPTTL FIELDS 1 $e 1|HSETEX $k XX FIELDS 1 $e 2|PEXPIRE $k $d|DEL $k"),
    ("e", "SADD $k $*|SREM $k $*|SPOP $k|SPOP $k $n|SMOVE $k $k $e|SUNIONSTORE $k $k $k|SINTERSTORE $k $k $k|SDIFFSTORE $k $k $k|PEXPIRE $k $d|RENAME $k $k|DEL $k"),
    ("z", "ZADD $k $n $e 1.$n $e|ZADD $k NX CH $n $e|ZADD $k GT INCR $n $e|ZADD $k XX LT $n $e|ZINCRBY $k 0.$n $e|ZREM $k $*|ZPOPMIN $k|ZPOPMAX $k $n|BZPOPMIN $k $k 0|BZPOPMAX $k $k 0"),
    ("z", "ZMPOP 2 $k $k MIN COUNT $n|BZMPOP 0 2 $k $k MAX|ZREMRANGEBYRANK $k 0 1|ZREMRANGEBYSCORE $k 1 ($n|ZREMRANGEBYLEX $k [a [b|ZUNIONSTORE $k 2 $k $k|ZRANGESTORE $k $k 0 $n|GEOADD $k $n 1.5 $e 1 $n $e|GEOSEARCHSTORE $k $k FROMLONLAT 1 1 BYRADIUS 900 km|PEXPIRE $k $d|DEL $k"),
    ("x", "XADD $k * f $e|XADD $k * $e 1-1 g 2-$n|XADD $k MAXLEN 5 * f v|XADD $k MAXLEN ~ 1 LIMIT 9 $i f v|XADD $k NOMKSTREAM MINID = $i * f v|XADD $k DELREF MAXLEN 4 * f v|XTRIM $k MAXLEN $n|XTRIM $k MINID $i|XTRIM $k ACKED MAXLEN $n"),
    ("x", "XDEL $k $i $i|XGROUP CREATE $k g $ MKSTREAM|XGROUP CREATE $k h 0 ENTRIESREAD $n|XGROUP SETID $k g $i|XGROUP DESTROY $k h|XGROUP CREATECONSUMER $k g $e|XGROUP DELCONSUMER $k g $e|XACK $k g $i $i|XSETID $k 99999-1"),
    ("x", "XREADGROUP GROUP g $e COUNT $n STREAMS $k >|XREADGROUP GROUP g $e STREAMS $k $k > >|XREADGROUP GROUP h $e NOACK COUNT 1 STREAMS $k >|XREADGROUP GROUP g $e STREAMS $k 0|XREADGROUP GROUP g $e NOACK STREAMS $k 0|XREADGROUP GROUP g $e NOACK STREAMS $k $k > 0|XCLAIM $k g $e 0 $i $i|XCLAIM $k g $e $n $i FORCE RETRYCOUNT $n LASTID $i"),
    ("x", "XAUTOCLAIM $k g $e 0 0 COUNT $n|XAUTOCLAIM $k g $e $n 0 JUSTID|XDELEX $k DELREF IDS 2 $i $i|XDELEX $k ACKED IDS 1 $i|XACKDEL $k g DELREF IDS 1 $i|XACKDEL $k g IDS 2 $i $i|PEXPIRE $k $d|DEL $k"),
    ("x", "XADD $k IDMP $e $n * f v|XADD $k IDMPAUTO p MAXLEN 3 * f $e|XCFGSET $k IDMP-MAXSIZE $n|XNACK $k g SILENT IDS 2 $i $i|XNACK $k g FATAL IDS 2 $i $i FORCE|XREADGROUP GROUP g $e CLAIM $d COUNT $n STREAMS $k >|XREADGROUP GROUP g $e CLAIM 0 NOACK STREAMS $k >"),
    ("s", "INCREX $k BYINT $n UBOUND 9 SATURATE PX $d ENX|INCREX $k BYFLOAT 0.$n PERSIST|INCREX $k PXAT 1"),
    ("a", "ARSET $k $n $*|ARMSET $k $n $e 9$n $e|ARINSERT $k $*|ARRING $k $n $*|ARSEEK $k $n|ARDEL $k $n|ARDELRANGE $k $n $n0|PEXPIRE $k $d|RENAME $k $k"),
    ("v", "VADD $k VALUES 2 $n 1 $e|VADD $k VALUES 2 1 $n $e SETATTR 7|VREM $k $e|VSETATTR $k $e 5|PEXPIRE $k $d|DEL $k"),
    ("j", r#"JSON.SET $k $ {"a":[$n],"b":"$e"}|JSON.SET $k .$e [0.$n] FPHA FP16|JSON.ARRAPPEND $k .a $n|JSON.MERGE $k . {"$e":null}|JSON.DEL $k .$e|JSON.DEL $k .a[0,0]|JSON.CLEAR $k ..a|JSON.MSET $k .c $n $k $ {}|PEXPIRE $k $d"#),
    ("b", "BF.RESERVE $k 0.$n 9$n NONSCALING|BF.RESERVE $k 0.2 1|BF.INSERT $k CAPACITY 9$n NONSCALING ITEMS $*|BF.INSERT $k ERROR 0.1 ITEMS $*|BF.MADD $k $*|PEXPIRE $k $d|DEL $k"),
    ("*", "RF.SWEEP 0 -1|RF.SWEEPFIELDS|RF.SWEEPFIELDS|MOVE $k 1|COPY $k $k DB 1 REPLACE|RF.REMOVE $k|RF.EVICT ANY $k $k|RF.EVICT TTL $k|SWAPDB 0 1|FLUSHDB|INCR $k|SADD $k $e|RPUSH $k $e|HSET $k $e 1|SET $k $e GET"),
];

fn pick<'a>(rng: &mut Rng, among: &[&'a str]) -> &'a str {
    among[rng.below(among.len())]
}

/// A line of [`LINES`] with its places filled in. Ids are those of entries, mostly.
fn command(rng: &mut Rng, now: Timestamp) -> String {
    let (family, lines) = LINES[rng.below(LINES.len())];
    let family = match family {
        "*" => pick(rng, &["s", "L", "l", "h", "e", "z", "x"]),
        family => family,
    };
    let lines: Vec<&str> = lines.split('|').collect();
    let mut line = String::new();
    let mut parts = pick(rng, &lines).split('$');
    line += parts.next().unwrap_or_default();
    for part in parts {
        let element = |rng: &mut Rng| {
            pick(
                rng,
                &["a", "b", "c", "12", "-7", "long-element-of-some-length"],
            )
        };
        let (kind, rest) = part.split_at(part.len().min(1));
        line += &match kind {
            "k" => format!("{family}{}", rng.below(3)),
            "e" => element(rng).to_string(),
            "n" => rng.below(9).to_string(),
            "d" => (1 + rng.below(400)).to_string(),
            "i" => format!("{}-{}", now.0 - 10 * rng.below(60) as u64, rng.below(5) / 4),
            "*" => [element(rng), element(rng), element(rng)][rng.below(3)..].join(" "),
            _ => format!("${kind}"),
        };
        line += rest;
    }
    line
}

fn group() -> TestGroup {
    TestGroup::new()
}

/// The contents of all keys that have not expired, with the TTLs of fields and the pending entries
/// of consumer groups. The digest covers neither.
fn contents(replica: &mut TestGroup, at: Timestamp) -> (String, Vec<String>) {
    let now = std::mem::replace(&mut replica.now, at);
    let digest = replica.run("DEBUG DIGEST");
    let mut keys = Vec::new();
    let database = std::mem::replace(&mut replica.database, 0);
    for key in ["x0", "x1", "x2"] {
        for group in ["g", "h"] {
            let pending = replica.run(&format!("XPENDING {key} {group} - + 1000"));
            // Without the idle time, which depends on the replica's clock.
            for entry in pending.split("*4 $").skip(1) {
                let words: Vec<&str> = entry.split(' ').collect();
                let (id, consumer, deliveries) = (words[1], words[3], words[5]);
                keys.push(format!("{key} {group} {id} {consumer} {deliveries}"));
            }
        }
    }
    (replica.now, replica.database) = (now, database);
    for (number, keyspace) in replica.databases.iter().enumerate() {
        keyspace.for_each(at, |key, value, deadline| {
            let timed = match value {
                ValueRef::Hash(hash) => Hash::deadlines(hash),
                _ => Vec::new(),
            };
            let timed: Vec<_> = timed
                .iter()
                .map(|(field, at)| (field.to_vec(), at.0))
                .collect();
            let (key, kind) = (String::from_utf8_lossy(key), value.type_name());
            keys.push(format!("{number} {key} {kind} {deadline:?} {timed:?}"));
        });
    }
    keys.sort();
    (digest, keys)
}

/// Has the mirror carry out what the group has told.
fn replicate(from: &mut TestGroup, to: &mut TestGroup) -> Vec<String> {
    (from.databases.iter_mut()).for_each(|keyspace| {
        super::propagate_rest(keyspace, from.now, crate::Call::SEMANTICS_NEWEST)
    });
    let mut propagated = Vec::new();
    for number in 0..from.databases.count() as u16 {
        let mut propagation = from.databases.keyspace_mut(number).take_propagated();
        assert!(!propagation.is_cut_off);
        to.database = number;
        let (mut at, mut commands) = (0, 0);
        while at < propagation.bytes.len() {
            let mut spans = Vec::new();
            let parsed = RequestParser::default().parse(&mut propagation.bytes[at..], &mut spans);
            let Parsed::Command { consumed } = parsed else {
                panic!("{parsed:?}")
            };
            let args = OwnedArgs::from_parts(propagation.bytes[at..at + consumed].to_vec(), spans);
            // With this option, the mirror sizes a Bloom filter as Redis does.
            let mut as_redis: Vec<&[u8]> = args.as_args().from(0).collect();
            match as_redis[0] {
                b"BF.RESERVE" => as_redis.push(REPLAY.as_bytes()),
                b"BF.INSERT" => as_redis.insert(2, REPLAY.as_bytes()),
                _ => {}
            }
            let reply = to.run_args(as_redis);
            let words = args.as_args().from(0).map(String::from_utf8_lossy);
            let words = words.collect::<Vec<_>>().join(" ");
            assert!(!reply.starts_with('-'), "{words}: {reply}");
            propagated.push(words);
            at += consumed;
            commands += 1;
        }
        assert_eq!(commands, propagation.commands);
    }
    propagated
}

#[test]
#[ignore = "slow"]
fn a_mirror_that_hears_the_echoes_holds_the_same() {
    let seeds = std::env::var("ECHO_SEED").map(|seed| vec![seed.parse().unwrap()]);
    for seed in seeds.unwrap_or_else(|_| (1..=8u64).collect()) {
        let mut rng = Rng::new(seed);
        let (mut from, mut to) = (group(), group());
        from.databases.set_event_filter(PROPAGATION);
        for _ in 0..1_500 {
            // So that ids are met again.
            from.advance(10 * rng.below(3) as u64);
            let line = command(&mut rng, from.now);
            let reply = from.run(&line);
            let propagated = replicate(&mut from, &mut to);
            let now = from.now;
            let (there, here) = (contents(&mut from, now), contents(&mut to, now));
            assert_eq!(
                there, here,
                "{line} gave {reply} and told {propagated:#?}. ECHO_SEED={seed} cargo test -p ringfort-commands echoes repeats it"
            );
        }
    }
}

/// A replica kept a delivery count of 1 after a consumer had read its history with NOACK.
#[test]
fn reading_the_history_with_noack_reaches_the_replica() {
    let (mut from, mut to) = (group(), group());
    from.databases.set_event_filter(PROPAGATION);
    for line in [
        "XADD x0 1-1 f v",
        "XGROUP CREATE x0 g 0",
        "XREADGROUP GROUP g c STREAMS x0 >",
        "XREADGROUP GROUP g c NOACK STREAMS x0 0",
    ] {
        from.run(line);
        replicate(&mut from, &mut to);
    }
    let pending = "XPENDING x0 g - + 1";
    to.database = 0;
    assert!(from.run(pending).ends_with(":2"), "{}", from.run(pending));
    assert_eq!(from.run(pending), to.run(pending));
}
