//! Turns a pop into commands that name the elements which it took. After a power cut, a transaction is redone on a value that may lack
//! earlier writes. The pop itself would then take other elements, which no client has received (docs/design/power-cuts.md).

use ringfort_protocol::replies::{Frame, ReplyReader};
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::list::Side;

use crate::per_group::list_removal;
use crate::{for_each_key, Command};

/// The command that removes a named element of the type that this one pops.
pub(crate) fn remover(command: &Command) -> Option<&'static str> {
    match command.name {
        "LPOP" | "RPOP" | "BLPOP" | "BRPOP" | "LMPOP" | "BLMPOP" => Some("LREM"),
        "SPOP" => Some("SREM"),
        "ZPOPMIN" | "ZPOPMAX" | "BZPOPMIN" | "BZPOPMAX" | "ZMPOP" | "BZMPOP" => Some("ZREM"),
        _ => None,
    }
}

/// The commands that repeat a pop with this reply. Each names the key first. `None` for other commands, and if the reply was cut.
pub(crate) fn by_name(command: &Command, args: &Args, reply: &[u8]) -> Option<Vec<OwnedArgs>> {
    let remover = remover(command)?;
    let mut reader = ReplyReader::new(ReplyReader::new(reply).value()?);
    let mut words = std::iter::from_fn(|| reader.frame().ok()).filter_map(|it| match it {
        Frame::Bulk(word) | Frame::Double(word) => Some(word),
        _ => None,
    });
    // A command that can have several keys replies with the one that it chose.
    let key = match command.per_group {
        Some(_) => words.next().unwrap_or_default(),
        None => args.at(1),
    };
    // A score follows each member of a sorted set.
    let taken = Vec::from_iter(words.step_by(1 + usize::from(remover == "ZREM")));
    Some(match remover {
        _ if taken.is_empty() => Vec::new(),
        "LREM" => {
            let side = side_of(command, args);
            taken.iter().map(|it| list_removal(key, side, it)).collect()
        }
        _ => vec![OwnedArgs::new(
            [remover.as_bytes(), key].iter().chain(&taken),
        )],
    })
}

fn side_of(command: &Command, args: &Args) -> Side {
    let mut last = 0;
    for_each_key(command, args, |at, _| last = at);
    match command.name {
        "LPOP" | "BLPOP" => Side::Head,
        "LMPOP" | "BLMPOP" if args.at(last + 1).eq_ignore_ascii_case(b"LEFT") => Side::Head,
        _ => Side::Tail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;
    use crate::testing::TestGroup;

    #[test]
    fn a_pop_becomes_the_removal_of_what_it_took() {
        for (pop, expected) in [
            ("LPOP l", "LREM l 1 a"),
            ("RPOP l 2", "LREM l -1 c; LREM l -1 b"),
            ("BLPOP none l 0", "LREM l 1 a"),
            ("BRPOP none l 0", "LREM l -1 c"),
            ("LMPOP 2 left l RIGHT", "LREM l -1 c"),
            ("BLMPOP 0 1 l left COUNT 2", "LREM l 1 a; LREM l 1 b"),
            ("SPOP s", "SREM s m"),
            ("SPOP s 3", "SREM s m"),
            ("ZPOPMIN z", "ZREM z x"),
            ("ZPOPMAX z 2", "ZREM z y x"),
            ("BZPOPMIN none z 0", "ZREM z x"),
            ("BZPOPMAX z 0", "ZREM z y"),
            ("ZMPOP 1 z MIN COUNT 2", "ZREM z x y"),
            ("BZMPOP 0 1 z MAX", "ZREM z y"),
            ("LPOP none", ""),
            ("BLPOP none 0", ""),
            ("LPOP z", ""),
        ] {
            let mut group = TestGroup::new();
            for write in ["RPUSH l a b c", "SADD s m", "ZADD z 1 x 2 y"] {
                group.run(write);
            }
            let args = OwnedArgs::new(pop.split(' '));
            let (args, reply) = (args.as_args(), group.raw(&args.as_args()));
            let command = registry().called(&args, None).unwrap().command;
            let text = |it: &OwnedArgs| {
                Vec::from_iter(it.as_args().from(0).map(String::from_utf8_lossy)).join(" ")
            };
            let removals = by_name(command, &args, &reply).unwrap();
            assert_eq!(
                Vec::from_iter(removals.iter().map(text)).join("; "),
                expected
            );
            assert!(by_name(command, &args, &reply[..reply.len() - 1]).is_none());
        }
    }
}
