//! Splits a command that moves or pops elements across keys (BLPOP, LMOVE, SMOVE ...) into one
//! command per changed key, so that no whole value has to be logged. Knows no groups.

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::list::{List, Side};
use ringfort_store::{Keyspace, Timestamp};

use crate::{for_each_key, Command};

/// The kind of command, which determines how it is split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PerGroupPlan {
    /// Pops from the first non-empty key (BLPOP, ZMPOP ...). It becomes the same command with only that key.
    TakesFromFirst,
    /// Moves an element between lists. The keywords for the ends follow the keys; the default is tail to head.
    MovesElement,
    /// LMOVEM: the same with several elements.
    MovesElements,
    /// Moves a member between sets.
    MovesMember,
    /// JSON.MSET: each key gets its own paths and values.
    SetsPaths,
}

/// A key, and the command that applies the change to it.
pub type Piece<'a> = (&'a [u8], OwnedArgs);

impl PerGroupPlan {
    /// The length of LMOVEM's source, from which the number of moved elements follows. 0 for other commands.
    pub fn source_len(self, args: &Args, keyspace: &Keyspace, now: Timestamp) -> usize {
        let source = (self == PerGroupPlan::MovesElements).then(|| args.at(1));
        let list = source.and_then(|key| keyspace.peek_as::<List>(key, now).ok()?);
        list.map_or(0, List::len)
    }

    /// The per-key commands. `has_changed` says which keys the full command changed, and `after` holds its result.
    /// `source_len` is from before it ran.
    pub fn pieces<'a>(
        self,
        command: &Command,
        args: &Args<'a>,
        (has_changed, source_len): (impl Fn(&[u8]) -> bool, usize),
        (after, now): (&Keyspace, Timestamp),
    ) -> Vec<Piece<'a>> {
        if self == PerGroupPlan::TakesFromFirst {
            return taken(command, args, has_changed).into_iter().collect();
        }
        if self == PerGroupPlan::SetsPaths {
            let mut pieces = std::collections::BTreeMap::new();
            for at in (1..args.len())
                .step_by(3)
                .filter(|at| has_changed(args.at(*at)))
            {
                let piece = pieces
                    .entry(args.at(at))
                    .or_insert_with(|| OwnedArgs::new([command.name]));
                piece.extend(args.from(at).take(3));
            }
            return pieces.into_iter().collect();
        }
        let (source, destination) = (args.at(1), args.at(2));
        if !has_changed(source) {
            return Vec::new();
        }
        if matches!(self, PerGroupPlan::MovesMember) && !has_changed(destination) {
            return vec![(
                source,
                OwnedArgs::new(["SREM".as_bytes(), source, args.at(3)]),
            )];
        }
        if self == PerGroupPlan::MovesMember {
            let piece = |name: &[u8], key| (key, OwnedArgs::new([name, key, args.at(3)]));
            return vec![piece(b"SREM", source), piece(b"SADD", destination)];
        }
        let (from, to) = (end(args, 3, Side::Tail), end(args, 4, Side::Head));
        let count = match self {
            PerGroupPlan::MovesElements => source_len - self.source_len(args, after, now),
            _ => 1,
        };
        let mut push = OwnedArgs::new([named(to, ["LPUSH", "RPUSH"]).as_bytes(), destination]);
        if let Ok(Some(list)) = after.peek_as::<List>(destination, now) {
            let moved = match to {
                Side::Head => list.iter_back_from(count - 1),
                Side::Tail => list.iter_from(list.len() - count),
            };
            push.extend(moved.map(|element| element.to_vec()));
        }
        let removal = |element| (source, list_removal(source, from, element));
        let mut pieces = Vec::from_iter(push.as_args().from(2).map(removal));
        pieces.push((destination, push));
        pieces
    }
}

/// Removes the occurrence of an element that is nearest to this end of a list.
pub(crate) fn list_removal(key: &[u8], side: Side, element: &[u8]) -> OwnedArgs {
    OwnedArgs::new([b"LREM", key, named(side, ["1", "-1"]).as_bytes(), element])
}

/// The command for the key that was popped from, if any.
fn taken<'a>(
    command: &Command,
    args: &Args<'a>,
    has_changed: impl Fn(&[u8]) -> bool,
) -> Option<Piece<'a>> {
    let mut places = Vec::new();
    for_each_key(command, args, |at, _| places.push(at));
    let (first, last) = (*places.first()?, *places.last()?);
    let at = places.into_iter().find(|at| has_changed(args.at(*at)))?;
    // Only commands with a key count have arguments before the keys.
    let before = args.from(0).take(first).enumerate();
    let before = before.map(|(at, word)| match at > 0 && at + 1 == first {
        true => b"1",
        false => word,
    });
    let key = std::iter::once(args.at(at));
    let only = before.chain(key).chain(args.from(last + 1));
    Some((args.at(at), OwnedArgs::new(only)))
}

/// The list end that argument `at` names, or `without` if the command has no such argument.
fn end(args: &Args, at: usize, without: Side) -> Side {
    match args.get(at).filter(|_| args.len() > 4) {
        Some(word) if word.eq_ignore_ascii_case(b"LEFT") => Side::Head,
        Some(_) => Side::Tail,
        None => without,
    }
}

fn named(side: Side, [head, tail]: [&'static str; 2]) -> &'static str {
    match side {
        Side::Head => head,
        Side::Tail => tail,
    }
}
