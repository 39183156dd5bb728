//! Splits an RF.EXEC whose commands each use one group, or split by key, into the items of each
//! group. Such a transaction needs no values: its commands run where their keys are.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::staged::is_stageable;
use ringfort_commands::transactions::items::{Item, Items, UNCOUNTED};
use ringfort_commands::{for_each_key, Spread};
use ringfort_protocol::{Args, OwnedArgs};

use super::spread::{split_and_join, split_shape};
use crate::reply::collector::{ExecLayout, ReplySource};
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;

pub(crate) struct ExecParts {
    /// Ordered by group.
    pub parts: Vec<(GroupId, OwnedArgs)>,
    pub layout: ExecLayout,
}

/// None if the call is no RF.EXEC, or a command needs keys of several groups at once.
pub(crate) fn split_exec(
    call: &Invocation,
    group_of: impl Fn(&[u8]) -> GroupId,
) -> Option<ExecParts> {
    call.command.command.keys_within?;
    let (args, mut parts) = (&call.args, Vec::<(GroupId, OwnedArgs)>::new());
    let (mut items, mut sources) = (Items::new(*args), Vec::new());
    let mut add = |group: GroupId, words: &mut dyn Iterator<Item = &[u8]>| {
        let found = parts.binary_search_by_key(&group, |part| part.0);
        if let Err(at) = found {
            parts.insert(at, (group, OwnedArgs::with_capacity(16, 128)));
        }
        let (Ok(at) | Err(at)) = found;
        parts[at].1.extend(words);
    };
    loop {
        let first = items.position();
        let Some(item) = items.next() else { break };
        let mut words = args.from(first).take(items.position() - first);
        match item {
            Item::Guard { key, .. } => add(group_of(args.at(key)), &mut words),
            Item::Known(reply) => sources.push(ReplySource::Known(reply.to_vec())),
            Item::Found { .. } => return None,
            Item::Command { .. } => {
                let (database, command, args) = item.command().filter(|it| is_stageable(it.1))?;
                let within =
                    Invocation::new(CommandLine::expecting(command, args), database, call.caller);
                if let Some(group) = only_group(&within, &group_of) {
                    add(group, &mut words);
                    sources.push(ReplySource::Group(group));
                    continue;
                }
                let Spread::ByKey(merge) = command.command.spread else {
                    return None;
                };
                let (first_key, step) = split_shape(&within);
                if (args.len() - first_key) % step != 0 {
                    return None;
                }
                let (pieces, join) = split_and_join(&within, merge, &group_of);
                for (number, (group, piece)) in pieces.iter().enumerate() {
                    add_piece(&mut add, *group, database, &piece.as_args(), number == 0);
                }
                let groups = pieces.iter().map(|piece| piece.0).collect();
                sources.push(ReplySource::Merged(join, groups));
            }
        }
    }
    let groups = parts.iter().map(|part| part.0).collect();
    let layout = ExecLayout { groups, sources };
    (!parts.is_empty()).then_some(ExecParts { parts, layout })
}

fn add_piece(
    add: &mut impl FnMut(GroupId, &mut dyn Iterator<Item = &[u8]>),
    group: GroupId,
    database: u16,
    piece: &Args,
    is_counted: bool,
) {
    let numbers = [database.to_string(), piece.len().to_string()];
    let head = (!is_counted).then_some(UNCOUNTED).into_iter();
    let head = head.chain(numbers.iter().map(String::as_bytes));
    add(group, &mut head.chain(piece.from(0)));
}

/// The group of all keys of a command, if it has keys.
fn only_group(call: &Invocation, group_of: impl Fn(&[u8]) -> GroupId) -> Option<GroupId> {
    if let Some(at) = call.command.single_key {
        return call.args.get(at).map(group_of);
    }
    let (mut first, mut are_together) = (None, true);
    for_each_key(call.command.command, &call.args, |at, _| {
        let group = group_of(call.args.at(at));
        are_together &= *first.get_or_insert(group) == group;
    });
    first.filter(|_| are_together)
}
