//! What commands say of the keys that they change: command by command what redis-server 7.0 publishes for it, in its order.

use super::super::testing::TestGroup;
use super::*;
use ringfort_store::EventFilter;

/// A command, and its events: with the number of the database where that is not 0.
const EVENTS: &[(&str, &str)] = &[
    ("SET a 1", "a=new a=set"),
    ("SET a 2 EX 100", "a=set a=expire"),
    ("HSETEX nohash FXX FIELDS 1 a 1", ""),
    ("SET a 2 NX", ""),
    ("SET b 1 NX GET", "b=keymiss b=new b=set"),
    ("SETEX a 100 x", "a=set a=expire"),
    ("PSETEX a 100000 x", "a=set a=expire"),
    ("SETNX a x", ""),
    ("SETNX d x", "d=new d=set"),
    ("GETSET d y", "d=set"),
    ("GETDEL d", "d=del"),
    ("GETDEL d", "d=keymiss"),
    ("GETEX a EX 100", "a=expire"),
    ("GETEX a PERSIST", "a=persist"),
    ("GETEX a PERSIST", ""),
    ("GETEX a PXAT 1", "a=del"),
    ("MSET a 1 b 2 e 3", "a=new a=set b=set e=new e=set"),
    ("MSETNX a 1 b 2", ""),
    ("MSETNX h1 1 h2 2", "h1=new h1=set h2=new h2=set"),
    ("INCR a", "a=incrby"),
    ("DECRBY a 3", "a=incrby"),
    ("INCRBYFLOAT a 1.5", "a=incrbyfloat"),
    ("APPEND a x", "a=append"),
    ("APPEND new x", "new=new new=append"),
    ("SETRANGE a 1 \"\"", ""),
    ("SETRANGE nil 0 \"\"", ""),
    ("SETRANGE a 1 zz", "a=setrange"),
    ("SETBIT bits 1 1", "bits=new bits=setbit"),
    ("SETBIT bits 1 1", ""),
    ("SETBIT bits 1 0", "bits=setbit"),
    ("BITFIELD bits SET u8 0 5", "bits=setbit"),
    ("BITFIELD bits GET u8 0", ""),
    ("BITFIELD bits SET u8 0 5 INCRBY u8 0 0", ""),
    (
        "BITFIELD bits OVERFLOW FAIL INCRBY u2 0 3 INCRBY u2 0 3",
        "bits=setbit",
    ),
    ("BITFIELD bits OVERFLOW FAIL INCRBY u2 0 3", ""),
    (
        "BITOP AND dst bits nothing",
        "nothing=keymiss dst=new dst=set",
    ),
    (
        "BITOP AND dst nothing nothing2",
        "nothing=keymiss nothing2=keymiss dst=del",
    ),
    ("BITOP OR dst bits bits", "dst=new dst=set"),
    (
        "BITOP AND dst nothing nothing2",
        "nothing=keymiss nothing2=keymiss dst=del",
    ),
    ("PFADD hll", "hll=new hll=pfadd"),
    ("PFADD hll", ""),
    ("PFADD hll a", "hll=pfadd"),
    ("PFADD hll a", ""),
    (
        "PFMERGE hll2 hll nothing",
        "hll2=keymiss nothing=keymiss hll2=new hll2=pfadd",
    ),
    ("PFMERGE hll2", "hll2=pfadd"),
    ("RPUSH l a b c a", "l=new l=rpush"),
    ("LPUSH l z", "l=lpush"),
    ("LPUSHX l y", "l=lpush"),
    ("LPUSHX nol y", ""),
    ("LINSERT l BEFORE b x", "l=linsert"),
    ("LINSERT l BEFORE nope x", ""),
    ("LSET l 0 q", "l=lset"),
    ("LREM l 0 a", "l=lrem"),
    ("LREM l 0 nope", ""),
    ("LTRIM l 0 3", "l=ltrim"),
    ("LTRIM l 0 100", "l=ltrim"),
    ("LTRIM nol 0 3", ""),
    ("LPOP l", "l=lpop"),
    ("LPOP l 0", ""),
    ("RPOP l 2", "l=rpop"),
    ("RPUSH l2 a", "l2=new l2=rpush"),
    ("LMOVE l2 l3 LEFT RIGHT", "l3=new l3=rpush l2=lpop l2=del"),
    ("LMOVE l3 l3 LEFT RIGHT", "l3=rpush l3=lpop"),
    ("LMOVEM l3 l3 LEFT RIGHT COUNT 2 OBO", "l3=rpush l3=lpop"),
    ("RPOPLPUSH l3 l3", "l3=lpush l3=rpop"),
    ("LMPOP 2 nol l3 LEFT", "l3=lpop l3=del"),
    ("RPUSH l4 a b", "l4=new l4=rpush"),
    ("BLPOP l4 0", "l4=lpop"),
    ("BRPOP l4 0", "l4=rpop l4=del"),
    ("RPUSH l4 a b", "l4=new l4=rpush"),
    ("BLMPOP 0 1 l4 RIGHT COUNT 5", "l4=rpop l4=del"),
    ("RPUSH l4 a b", "l4=new l4=rpush"),
    ("LTRIM l4 5 6", "l4=ltrim l4=del"),
    ("HSET h f 1 g 2", "h=new h=hset"),
    ("HSET h f 1", "h=hset"),
    ("HMSET h f 1", "h=hset"),
    ("HSETNX h f 1", ""),
    ("HSETNX h k 1", "h=hset"),
    ("HINCRBY h f 1", "h=hincrby"),
    ("HINCRBYFLOAT h f 1.5", "h=hincrbyfloat"),
    ("HINCRBY newh f x", ""),
    ("HSET hx f abc", "hx=new hx=hset"),
    ("HINCRBY hx f 1", ""),
    ("HDEL h nope", ""),
    ("HDEL h f g k", "h=hdel h=del"),
    ("HSET h f 1 g 2", "h=new h=hset"),
    ("HGETDEL h FIELDS 1 nope", ""),
    ("HGETDEL h FIELDS 2 f nope", "h=hdel"),
    ("HGETDEL h FIELDS 1 g", "h=hdel h=del"),
    ("HGETDEL h FIELDS 1 g", ""),
    ("SADD s a b c", "s=new s=sadd"),
    ("SADD s a", ""),
    ("SREM s nope", ""),
    ("SREM s a", "s=srem"),
    ("SMOVE s s2 b", "s=srem s2=new s2=sadd"),
    ("SMOVE s s2 c", "s=srem s=del s2=sadd"),
    ("SMOVE s2 s2 c", ""),
    ("SADD s3 b", "s3=new s3=sadd"),
    ("SMOVE s2 s3 b", "s2=srem"),
    ("SPOP s3", "s3=spop s3=del"),
    ("SADD s3 a b c", "s3=new s3=sadd"),
    ("SPOP s3 0", ""),
    ("SPOP s3 2", "s3=spop"),
    ("SPOP s3 2", "s3=spop s3=del"),
    ("SPOP s3", ""),
    ("SADD s4 a b", "s4=new s4=sadd"),
    ("SADD s5 b c", "s5=new s5=sadd"),
    ("SINTERSTORE sd s4 s5", "sd=new sd=sinterstore"),
    ("SUNIONSTORE sd s4 s5", "sd=sunionstore"),
    ("SDIFFSTORE sd s4 s5", "sd=sdiffstore"),
    ("SINTERSTORE sd s4 nope", "nope=keymiss sd=del"),
    ("SINTERSTORE sd s4 nope", "nope=keymiss"),
    ("ZADD z 1 a 2 b 3 c", "z=new z=zadd"),
    ("ZADD z 1 a", ""),
    ("ZADD z 5 a", "z=zadd"),
    ("ZADD z INCR 1 a", "z=zincr"),
    ("ZINCRBY z 1 a", "z=zincr"),
    ("ZINCRBY z 0 a", ""),
    ("ZREM z nope", ""),
    ("ZREM z a", "z=zrem"),
    ("ZPOPMIN z", "z=zpopmin"),
    ("ZPOPMAX z", "z=zpopmax z=del"),
    ("ZPOPMIN z", ""),
    ("ZADD z 1 a 2 b 3 c 4 d", "z=new z=zadd"),
    ("ZREMRANGEBYSCORE z 1 1", "z=zremrangebyscore"),
    ("ZREMRANGEBYRANK z 0 0", "z=zremrangebyrank"),
    ("ZREMRANGEBYLEX z - +", "z=zremrangebylex z=del"),
    ("ZADD z 0 a 0 b 0 c", "z=new z=zadd"),
    ("ZMPOP 1 z MAX COUNT 1", "z=zpopmax"),
    ("BZPOPMIN z 0", "z=zpopmin"),
    ("BZMPOP 0 1 z MIN", "z=zpopmin z=del"),
    ("ZADD z 1 a 2 b", "z=new z=zadd"),
    ("ZUNIONSTORE zd 1 z", "zd=new zd=zunionstore"),
    ("ZINTERSTORE zd 1 z", "zd=zinterstore"),
    ("ZDIFFSTORE zd 1 z", "zd=zdiffstore"),
    ("ZRANGESTORE zd z 0 -1", "zd=zrangestore"),
    ("ZRANGESTORE zd z 5 6", "zd=del"),
    ("ZUNIONSTORE zd 1 nope", "nope=keymiss"),
    // Those of streams are from Redis 8.2.
    ("INCREX bounded UBOUND 0", ""),
    (
        "INCREX bounded EX 9",
        "bounded=new bounded=incrby bounded=expire",
    ),
    (
        "INCREX bounded BYFLOAT 1 PERSIST",
        "bounded=incrbyfloat bounded=persist",
    ),
    ("INCREX bounded PXAT 1", "bounded=del"),
    ("XADD x 1-1 f v", "x=new x=xadd"),
    ("XADD x NOMKSTREAM 2-1 f v", "x=xadd"),
    ("XADD x MAXLEN 1 3-1 f v", "x=xadd x=xtrim"),
    ("XADD nope NOMKSTREAM 2-1 f v", ""),
    ("XADD x 4-1 f v", "x=xadd"),
    ("XTRIM x MAXLEN 1", "x=xtrim"),
    ("XTRIM x MAXLEN 1", ""),
    ("XDEL x 9-9", ""),
    ("XDEL x 4-1", "x=xdel"),
    ("XSETID x 5-1", "x=xsetid"),
    ("XGROUP CREATE x g 0", "x=xgroup-create"),
    ("XGROUP CREATECONSUMER x g a", "x=xgroup-createconsumer"),
    ("XGROUP CREATECONSUMER x g a", ""),
    ("XADD x 6-1 f v", "x=xadd"),
    ("XADD x 7-1 f v", "x=xadd"),
    ("XREADGROUP GROUP g a COUNT 1 STREAMS x >", ""),
    (
        "XREADGROUP GROUP g b COUNT 1 STREAMS x >",
        "x=xgroup-createconsumer",
    ),
    ("XCLAIM x g c 0 6-1", "x=xgroup-createconsumer"),
    ("XAUTOCLAIM x g d 0 0", "x=xgroup-createconsumer"),
    ("XACK x g 6-1", ""),
    ("XGROUP SETID x g 0", "x=xgroup-setid"),
    ("XGROUP DELCONSUMER x g a", "x=xgroup-delconsumer"),
    ("XGROUP DELCONSUMER x g a", ""),
    ("XDELEX x IDS 1 6-1", "x=xdel"),
    ("XDELEX x IDS 1 6-1", ""),
    ("XACKDEL x g IDS 1 7-1", "x=xdel"),
    ("XGROUP DESTROY x g", "x=xgroup-destroy"),
    ("XGROUP DESTROY x g", ""),
    ("XGROUP CREATE y g 0 MKSTREAM", "y=new y=xgroup-create"),
    ("DEL x y", "x=del y=del"),
    ("ARSET ar 0 x", "ar=new ar=arset"),
    ("ARMSET ar 0 y", "ar=armset"),
    ("ARINSERT ar x", "ar=arinsert"),
    ("ARRING ar 3 y z", "ar=arring"),
    ("ARSEEK ar 0", "ar=arseek"),
    ("ARDEL ar 7", ""),
    ("ARDEL ar 1", "ar=ardel"),
    ("ARDELRANGE ar 9 0", "ar=ardelrange ar=del"),
    ("ARSEEK ar 0", ""),
    // Redis says no more of vector sets, not even that one has gone with its last element.
    ("VADD v VALUES 2 1 0 a", "v=new"),
    ("VADD v VALUES 2 1 0 a", ""),
    ("VSETATTR v a {}", ""),
    ("VREM v a", ""),
    ("VSIM v ELE a", "v=keymiss"),
    ("SET k v", "k=new k=set"),
    ("RENAME k k2", "k2=new k=rename_from k2=rename_to"),
    ("RENAME k2 k2", ""),
    ("SET k w", "k=new k=set"),
    ("RENAME k k2", "k2=new k=rename_from k2=rename_to"),
    ("RENAMENX k2 k2", ""),
    ("RENAMENX k2 k3", "k3=new k2=rename_from k3=rename_to"),
    ("COPY k3 k4", "k4=new k4=copy_to"),
    ("COPY k3 k4", ""),
    ("COPY k3 k4 REPLACE", "k4=new k4=copy_to"),
    ("COPY k3 k4 DB 3", "3:k4=new 3:k4=copy_to"),
    ("MOVE k4 3", ""),
    ("MOVE k3 3", "k3=move_from 3:k3=new 3:k3=move_to"),
    ("EXPIRE a 100", "a=expire"),
    ("EXPIRE a 100 NX", ""),
    ("PERSIST a", "a=persist"),
    ("PERSIST a", ""),
    ("EXPIRE a -1", "a=del"),
    ("EXPIRE a 100", ""),
    ("PEXPIREAT b 1", "b=del"),
    ("RPUSH sl 3 1 2", "sl=new sl=rpush"),
    ("SORT sl STORE so", "so=new so=sortstore"),
    ("SORT nope STORE so", "nope=keymiss so=del"),
    ("SORT nope STORE so", "nope=keymiss"),
    ("DEL h1 h2 nope", "h1=del h2=del"),
    ("UNLINK e", "e=del"),
    ("GET nope", "nope=keymiss"),
    ("MGET nope nope2", "nope=keymiss nope2=keymiss"),
    ("EXISTS nope", "nope=keymiss"),
    ("TYPE nope", "nope=keymiss"),
    ("TTL nope", "nope=keymiss"),
    ("TOUCH nope", "nope=keymiss"),
    ("STRLEN nope", "nope=keymiss"),
    ("LLEN nope", "nope=keymiss"),
    ("HGET nope a", "nope=keymiss"),
    ("SMEMBERS nope", "nope=keymiss"),
    ("ZSCORE nope a", "nope=keymiss"),
    ("OBJECT ENCODING nope", ""),
    ("DUMP nope", "nope=keymiss"),
];

fn listening() -> TestGroup {
    let mut group = TestGroup::new();
    group.databases.set_event_filter(EventFilter {
        events: true,
        misses: true,
        ..EventFilter::default()
    });
    group
}

/// A line in the manner of redis-cli, whose only quotes stand for an empty argument.
fn events(group: &mut TestGroup, line: &str) -> String {
    group.run_args(line.split(' ').map(|word| word.trim_matches('"')));
    let key_events = group.databases.take_key_events(None).events.into_iter();
    let shown = key_events.map(|(database, key, event)| {
        let place = match database {
            0 => String::new(),
            other => format!("{other}:"),
        };
        format!(
            "{place}{}={}",
            String::from_utf8_lossy(&key),
            kind_and_name(event).1
        )
    });
    shown.collect::<Vec<_>>().join(" ")
}

#[test]
fn commands_say_what_they_have_changed_and_nothing_else() {
    let mut group = listening();
    let differences: Vec<String> = EVENTS
        .iter()
        .filter_map(|(line, expected)| {
            let said = events(&mut group, line);
            (said != *expected).then(|| format!("{line}: {said}, not {expected}"))
        })
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_key_past_its_deadline_says_so_when_it_is_removed() {
    let mut group = listening();
    assert_eq!(events(&mut group, "SET a 1 PX 5"), "a=new a=set a=expire");
    group.advance(10);
    assert_eq!(events(&mut group, "SET a 2"), "a=expired a=new a=set");
    events(&mut group, "PEXPIRE a 5");
    group.advance(10);
    assert_eq!(events(&mut group, "RF.SWEEP 0 -1"), "a=expired");
}

#[test]
fn what_another_shard_has_told_is_not_told_again() {
    let mut group = listening();
    assert_eq!(events(&mut group, "SET a 1"), "a=new a=set");
    let record = ringfort_store::rdb::put_record;
    let mut bytes = Vec::new();
    let value = ringfort_store::ValueRef::Str(ringfort_store::StrRef::Bytes(b"v"));
    record(
        0,
        b"b",
        ringfort_store::KeyMarks::default(),
        value,
        &mut bytes,
    );
    assert_eq!(group.run_args([&b"RF.PUT"[..], b"b", &bytes]), "+OK");
    group.run("RF.REMOVE a");
    assert!(group.databases.take_key_events(None).is_empty());
}
