//! Undoes what a blocking command has taken for a client that is gone. None of these commands is refused at `maxmemory`.

use ringfort_protocol::replies::{elements, Frame, ReplyReader};
use ringfort_protocol::{parse_f64, parse_i64, Args, OwnedArgs, Reply};
use ringfort_store::list::{List, Side};
use ringfort_store::{Container, Keyspace, Timestamp, ZSet};

use crate::events::{LIST, SORTED_SET};
use crate::framework::spec::{Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run};
use crate::lists::{pushed, side};
use crate::streams::{consumer_of_new_entries, unread};
use crate::{Call, CommandError, CommandResult};

/// The first semantics version with these commands.
pub const PUT_BACK_SINCE: u16 = 12;

/// `RF.UNPOP key expiry end element ...`. An expiry time of 0 means none.
const UNPOP: &str = "RF.UNPOP";
/// `RF.UNZPOP key expiry score member ...`
const UNZPOP: &str = "RF.UNZPOP";
/// `RF.UNMOVE source expiry end destination end element`
const UNMOVE: &str = "RF.UNMOVE";
/// `RF.UNREAD key group consumer id ...`
const UNREAD: &str = "RF.UNREAD";

const KEY: KeySpec = KeySpec::one(1, KeyFlags::RW_UPDATE);

/// As they are generic, no blocked client is served before all the elements of one entry are back.
const BASE: Command = Command {
    since: "8.8.0",
    family: CommandFamily::Generic,
    complexity: "O(N), N: elements",
    arity: Arity::AtLeast(5),
    keys: &[KEY],
    flags: Flags::WRITE.and(Flags::INTERNAL),
    semantics: PUT_BACK_SINCE,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: UNPOP,
        summary: "Returns popped elements to a list.",
        run: Run::Write(unpop),
        ..BASE
    },
    Command {
        name: UNZPOP,
        summary: "Returns popped members to a sorted set.",
        run: Run::Write(unzpop),
        ..BASE
    },
    Command {
        name: UNMOVE,
        summary: "Moves an element back to its list, if the destination still has it.",
        arity: Arity::Exact(7),
        keys: &[KEY, KeySpec::one(4, KeyFlags::RW_UPDATE)],
        run: Run::Write(unmove),
        ..BASE
    },
    Command {
        name: UNREAD,
        summary: "Makes entries new again for a consumer group, unless it has read later ones.",
        run: Run::Write(unread),
        ..BASE
    },
];

/// The commands that undo the blocking command `name`, given its reply and the expiry times that its keys had. Empty if it took nothing.
pub fn put_backs(
    name: &str,
    args: &Args,
    reply: &[u8],
    expiry_of: impl Fn(&[u8]) -> Option<Timestamp>,
) -> Vec<OwnedArgs> {
    if name == "XREADGROUP" {
        return unreads(args, reply).unwrap_or_default();
    }
    let mut reader = ReplyReader::new(reply);
    let texts = std::iter::from_fn(|| reader.frame().ok()).filter_map(|frame| match frame {
        Frame::Bulk(text) | Frame::Double(text) => Some(text),
        _ => None,
    });
    let texts: Vec<&[u8]> = texts.collect();
    let Some((&first, taken)) = texts.split_first() else {
        return Vec::new();
    };
    let (left, right) = (&b"LEFT"[..], &b"RIGHT"[..]);
    let end_of_several = || args.get(3 + parse_i64(args.at(2))? as usize);
    let (command, key, words) = match name {
        "BLPOP" => (UNPOP, first, vec![left]),
        "BRPOP" => (UNPOP, first, vec![right]),
        "BLMPOP" => (UNPOP, first, Vec::from_iter(end_of_several())),
        "BZPOPMIN" | "BZPOPMAX" | "BZMPOP" => (UNZPOP, first, Vec::new()),
        "BRPOPLPUSH" => (UNMOVE, args.at(1), vec![right, args.at(2), left, first]),
        "BLMOVE" => {
            let words = vec![args.at(3), args.at(2), args.at(4), first];
            (UNMOVE, args.at(1), words)
        }
        _ => return Vec::new(),
    };
    let expiry = expiry_of(key).map_or(0, |at| at.0).to_string();
    let head = [command.as_bytes(), key, expiry.as_bytes()].into_iter();
    // Reversed, the first element ends up outermost, and each score precedes its member.
    let taken = taken.iter().rev().copied();
    vec![OwnedArgs::new(head.chain(words).chain(taken))]
}

/// One RF.UNREAD for each stream with new entries. Claimed entries stay pending, as they were before.
fn unreads(args: &Args, reply: &[u8]) -> Option<Vec<OwnedArgs>> {
    let (group, consumer) = consumer_of_new_entries(args)?;
    let mut reader = ReplyReader::new(reply);
    let (streams, is_map) = match reader.frame().ok()? {
        Frame::Array(streams) => (streams, false),
        Frame::Map(streams) => (streams, true),
        _ => return None,
    };
    let mut commands = Vec::new();
    for _ in 0..streams {
        if !is_map {
            reader.array()?;
        }
        let mut words = vec![UNREAD.as_bytes(), reader.bulk()?, group, consumer];
        for entry in elements(reader.value()?)? {
            let entry = elements(entry)?;
            if entry
                .get(3)
                .is_none_or(|deliveries| *deliveries == b":0\r\n")
            {
                words.push(ReplyReader::new(entry.first()?).bulk()?);
            }
        }
        commands.extend((words.len() > 4).then(|| OwnedArgs::new(words)));
    }
    Some(commands)
}

fn unpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (end, limits) = (side(call, 3)?, *keyspace.limits());
    refill(keyspace, call, (LIST, pushed(end)), |list: &mut List| {
        list.extend(end, call.args.from(4), &limits);
    })?;
    reply.ok();
    Ok(())
}

fn unzpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let scores = call.args.from(3).step_by(2).map(parse_f64);
    let scores: Vec<f64> = scores.collect::<Option<_>>().ok_or(CommandError::Syntax)?;
    let limits = *keyspace.limits();
    refill(keyspace, call, (SORTED_SET, "zadd"), |zset: &mut ZSet| {
        for (member, score) in call.args.from(4).step_by(2).zip(scores) {
            // A member that was added again keeps its new score.
            if zset.score(member).is_none() {
                zset.insert(member, score, &limits);
            }
        }
    })?;
    reply.ok();
    Ok(())
}

fn unmove(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (from, to, limits) = (side(call, 3)?, side(call, 5)?, *keyspace.limits());
    let (destination, element) = (call.arg(4), call.arg(6));
    call.int(2)?;
    let nearest = if to == Side::Head { 1 } else { -1 };
    let list = keyspace.edit::<List>(destination, call.now).ok().flatten();
    if list.is_some_and(|mut list| list.remove(nearest, element, &limits) > 0) {
        keyspace.notify(LIST, "lrem", destination);
        refill(keyspace, call, (LIST, pushed(from)), |list: &mut List| {
            list.push(from, element, &limits);
        })?;
    }
    reply.ok();
    Ok(())
}

/// Adds elements to the call's key. A key that the pop has removed returns with its expiry time. Elements that would
/// have expired or been overwritten by now do not return.
fn refill<T: Container>(
    keyspace: &mut Keyspace,
    call: &Call,
    (kind, event): (u32, &'static str),
    add: impl FnOnce(&mut T),
) -> CommandResult {
    let key = call.arg(1);
    let expiry = Some(Timestamp(call.int(2)? as u64));
    let expiry = expiry.filter(|at| at.0 > 0 && !keyspace.contains(key, call.now));
    if expiry.is_some_and(|at| at <= call.now) {
        return Ok(());
    }
    match keyspace.edit_or_default::<T>(key, call.now) {
        Ok(mut value) => add(&mut value),
        Err(_) => return Ok(()),
    }
    if expiry.is_some() {
        keyspace.set_deadline(key, expiry, call.now);
    }
    keyspace.notify(kind, event, key);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestGroup;

    /// Runs `before`, then the blocking command, then `between`, and undoes the blocking command.
    fn undone(before: &[&str], line: &str, between: &[&str]) -> TestGroup {
        let mut group = TestGroup::new();
        before.iter().for_each(|it| drop(group.run(it)));
        let expiry = group.databases.keyspace(0).deadline(b"a", group.now);
        let reply = (group.run(line) + " ").replace(' ', "\r\n");
        between.iter().for_each(|it| drop(group.run(it)));
        let (name, args) = (line.split(' ').next(), OwnedArgs::new(line.split(' ')));
        for undo in put_backs(name.unwrap(), &args.as_args(), reply.as_bytes(), |_| {
            expiry?
        }) {
            assert_eq!(group.run_args(undo.as_args().from(0)), "+OK");
        }
        group
    }

    #[test]
    fn elements_return_to_their_places_with_the_ttl() {
        let list = ["RPUSH a x y", "EXPIRE a 9"];
        let zset = ["ZADD a 1.5 x inf y", "EXPIRE a 9"];
        for (before, read, line) in [
            (list, "LRANGE a 0 -1", "BLPOP b a 0"),
            (list, "LRANGE a 0 -1", "BRPOP a 0"),
            (list, "LRANGE a 0 -1", "BLMPOP 0 2 LEFT a right COUNT 2"),
            (list, "LRANGE a 0 -1", "BLMPOP 0 1 a LEFT COUNT 9"),
            (list, "LRANGE a 0 -1", "BLMOVE a a LEFT RIGHT 0"),
            (list, "LRANGE a 0 -1", "BRPOPLPUSH a b 0"),
            (zset, "ZRANGE a 0 -1", "BZPOPMIN a 0"),
            (zset, "ZRANGE a 0 -1", "BZMPOP 0 1 a MAX COUNT 2"),
        ] {
            let mut group = undone(&before, line, &[]);
            assert_eq!(group.run(read), "*2 $1 x $1 y", "{line}");
            assert_eq!([group.run("TTL a"), group.run("DBSIZE")], [":9", ":1"]);
        }
    }

    #[test]
    fn later_writes_are_kept() {
        let mut group = undone(&["RPUSH a x"], "BLPOP a 0", &["SET a text"]);
        assert_eq!(group.run("GET a"), "$4 text");
        let mut group = undone(&["RPUSH a x"], "BRPOPLPUSH a b 0", &["LPOP b"]);
        assert_eq!(group.run("DBSIZE"), ":0");
        let mut group = undone(&["ZADD a 1 x"], "BZPOPMIN a 0", &["ZADD a 2 x"]);
        assert_eq!(group.run("ZSCORE a x"), "$1 2");
    }

    #[test]
    fn entries_become_new_again_unless_the_group_has_moved_on() {
        let before = [
            "XGROUP CREATE a g 0 MKSTREAM",
            "XADD a 1 f v",
            "XREADGROUP GROUP g c STREAMS a >",
            "XADD a 2 f v",
            "XADD a 3 f v",
        ];
        let groups = |between, line| undone(&before, line, between).run("XINFO GROUPS a");
        let read = "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS a >";
        let untouched = groups(&[], "XLEN a");
        assert_eq!(groups(&[], read), untouched);
        assert_eq!(
            groups(&[], "XREADGROUP GROUP g c NOACK STREAMS a >"),
            untouched
        );
        assert_eq!(
            groups(&[], "XREADGROUP GROUP g c CLAIM 0 STREAMS a >"),
            untouched
        );
        assert_eq!(groups(&[], "XREADGROUP GROUP g c STREAMS a 0"), untouched);
        assert!(groups(&["XREADGROUP GROUP g d STREAMS a >"], read).contains("pending :3"));
        assert!(groups(&["XCLAIM a g d 0 2"], read).contains("pending :2"));
    }
}
