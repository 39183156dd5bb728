//! Tests that the parts of held reads add up to the replies that their commands would have built.

use ringfort_protocol::Proto;
use ringfort_store::{Limits, Timestamp};

use super::*;
use crate::registry;

const HOLDING: Holding = Holding {
    built_bytes: 300,
    snapshot_bytes_max: 1 << 20,
    node: 7,
    token: 9,
};

fn run(databases: &mut Databases, line: &str) -> Vec<u8> {
    let (args, mut out) = (OwnedArgs::new(line.split(' ')), Vec::new());
    let call = Call {
        args: args.as_args(),
        now: Timestamp(1),
        seed: 5,
        database: 0,
        proto: Proto::Resp3,
        semantics: Call::SEMANTICS_NEWEST,
    };
    let command = registry().called(&call.args, None).expect("a command");
    let mut reply = Reply::new(&mut out, call.proto);
    let result = run_or_hold(databases, command, &call, &mut reply);
    assert_eq!(result, Ok(()), "{line}");
    out
}

/// The outline of a command's reply, and the reply as a client gets it.
fn run_held(databases: &mut Databases, line: &str) -> (Vec<u8>, Vec<u8>) {
    let (mut outline, mut whole, mut end) = (Vec::new(), Vec::new(), 0);
    let reads = HOLDING.during(|| outline = run(databases, line));
    for (at, reference) in references(&outline) {
        whole.extend_from_slice(&outline[end..at.start]);
        let step = reference.bytes / 7;
        for start in (0..reference.bytes).step_by(step) {
            let range = start..reference.bytes.min(start + step);
            whole.extend(reads[reference.index as usize].part(range));
        }
        end = at.end;
    }
    whole.extend_from_slice(&outline[end..]);
    (outline, whole)
}

fn filled() -> Databases {
    let mut databases = Databases::new(1, (1, 2), Limits::default());
    run(
        &mut databases,
        &format!("MSET s {} short 1", "0123456789".repeat(2000)),
    );
    run(&mut databases, "JSON.SET j $ []");
    for n in 1..60 {
        run(
            &mut databases,
            &format!("XADD x {n} field {}", "v".repeat(20_000)),
        );
    }
    for n in 0..600 {
        for line in [
            format!("RPUSH l element{n}"),
            format!("HSET h field{n} {n}"),
            format!("SADD set member{n}"),
            format!("SADD numbers {n}"),
            format!("ZADD z {n} member{n}"),
            format!("GEOADD g 1.{n} 2 place{n}"),
            format!("JSON.ARRAPPEND j $ {n}"),
        ] {
            run(&mut databases, &line);
        }
    }
    databases
}

#[test]
fn the_parts_of_a_held_read_make_up_its_reply() {
    let mut databases = filled();
    for line in [
        "GET s",
        "GETRANGE s 7 -3",
        "MGET s short missing l s",
        "DUMP h",
        "LRANGE l 0 -1",
        "HGETALL h",
        "HRANDFIELD h -2000 WITHVALUES",
        "HSCAN h 0 COUNT 500",
        "SMEMBERS numbers",
        "SRANDMEMBER set 400",
        "SUNION set numbers",
        "SDIFF set numbers",
        "ZRANGE z 0 -1 WITHSCORES",
        "GEOSEARCH g FROMLONLAT 1 2 BYRADIUS 500 km WITHCOORD",
        "XRANGE x - +",
        "XREVRANGE x + - COUNT 58",
        "JSON.GET j $",
    ] {
        let (outline, whole) = run_held(&mut databases, line);
        assert!(is_outline(&outline) && outline.len() < 100, "{line}");
        assert!(
            whole == run(&mut databases, line) && !is_outline(&whole),
            "{line}"
        );
    }
}

#[test]
fn a_held_read_sees_its_place_in_the_transaction() {
    let exec = "RF.EXEC 0 2 GET s 0 4 SETRANGE s 0 x 0 2 GET s 0 2 DEL s 0 2 GET s 0 2 HGETALL h 0 1 FLUSHALL";
    let (outline, whole) = run_held(&mut filled(), exec);
    assert_eq!(references(&outline).count(), 3);
    assert!(whole == run(&mut filled(), exec));
}

#[test]
fn a_transaction_keeps_only_so_many_versions_of_a_value() {
    let count = |step: &str| {
        let (outline, _) = run_held(&mut filled(), &format!("RF.EXEC{}", step.repeat(200)));
        references(&outline).count()
    };
    assert_eq!(count(" 0 2 GET s"), 200);
    assert!((20..60).contains(&count(" 0 2 GET s 0 3 APPEND s x")));
}

#[test]
fn a_value_cannot_pose_as_a_reference() {
    let reference = "@RF.HELD 1 2 3 4\r\n";
    assert!(is_outline(format!("*1\r\n{reference}").as_bytes()));
    assert!(!is_outline(
        format!("*1\r\n$20\r\n\r\n{reference}\r\n").as_bytes()
    ));
}
