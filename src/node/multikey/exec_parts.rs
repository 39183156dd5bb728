//! Splits an RF.EXEC whose commands each use one group, or split by key, into the items of each
//! group. Such a transaction needs no values: its commands run where their keys are.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::staged::is_stageable;
use ringfort_commands::scripting::Said;
use ringfort_commands::transactions::items::{is_message, Item, Items, UNCOUNTED};
use ringfort_commands::transactions::messages::message_of;
use ringfort_commands::{for_each_key, Merge, Spread};
use ringfort_protocol::{Args, OwnedArgs};

use super::spread::{split_and_join, split_shape};
use crate::reply::collector::{ExecLayout, Join, ReplySource};
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;

pub(crate) struct ExecParts {
    /// Ordered by group.
    pub parts: Vec<(GroupId, OwnedArgs)>,
    pub layout: ExecLayout,
    /// The messages of its RF.PUBLISH commands, which are sent to no group.
    pub messages: Vec<Said>,
}

/// None if the call is no RF.EXEC, or a command needs keys of several groups at once. With `has_events`, a write such as DEL gets
/// one piece for each key, so that the layout has their order.
pub(crate) fn split_exec(
    call: &Invocation,
    has_events: bool,
    group_of: impl Fn(&[u8]) -> GroupId,
) -> Option<ExecParts> {
    call.command.command.keys_within?;
    let (args, mut parts) = (&call.args, Vec::<(GroupId, OwnedArgs)>::new());
    let (mut items, mut sources) = (Items::new(*args), Vec::new());
    let (bytes, mut messages) = (args.payload_bytes(), Vec::new());
    let part_of = |parts: &mut Vec<(GroupId, OwnedArgs)>, group: GroupId| {
        let found = parts.binary_search_by_key(&group, |part| part.0);
        if let Err(at) = found {
            parts.insert(
                at,
                (group, OwnedArgs::with_capacity(args.len() / 4, bytes / 3)),
            );
        }
        let (Ok(at) | Err(at)) = found;
        at
    };
    let mut add = |group: GroupId, words: &Args| {
        let at = part_of(&mut parts, group);
        parts[at].1.append(words);
    };
    loop {
        let first = items.position();
        let Some(item) = items.next() else { break };
        let words = args.part(first, items.position() - first)?;
        match item {
            Item::Guard { key, .. } => add(group_of(args.at(key)), &words),
            Item::Known(reply) => sources.push(ReplySource::Known(reply.to_vec())),
            Item::Found { .. } => return None,
            Item::Command { .. } => {
                let (database, command, args) = item.command().filter(|it| is_stageable(it.1))?;
                let within =
                    Invocation::new(CommandLine::expecting(command, args), database, call.caller);
                if let Some(group) = only_group(&within, &group_of) {
                    add(group, &words);
                    sources.push(ReplySource::Group(group));
                    continue;
                }
                if is_message(command) {
                    let (message, reply) = message_of(&args)?;
                    messages.push(message);
                    sources.push(ReplySource::Message(reply.to_vec()));
                    continue;
                }
                let merge = merge_of(&within)?;
                let (pieces, join) =
                    match has_events && command.is_write && merge != Merge::InKeyOrder {
                        true => (key_by_key(&within, &group_of), Join::Merge(merge)),
                        false => split_and_join(&within, merge, &group_of),
                    };
                for (number, (group, piece)) in pieces.iter().enumerate() {
                    add(
                        *group,
                        &item_of(database, &piece.as_args(), number == 0).as_args(),
                    );
                }
                let groups = pieces.iter().map(|piece| piece.0).collect();
                sources.push(ReplySource::Merged(join, groups));
            }
        }
    }
    let groups = parts.iter().map(|part| part.0).collect();
    let layout = ExecLayout { groups, sources };
    (!parts.is_empty()).then_some(ExecParts {
        parts,
        layout,
        messages,
    })
}

fn key_by_key(call: &Invocation, group_of: impl Fn(&[u8]) -> GroupId) -> Vec<(GroupId, OwnedArgs)> {
    let (args, (first, step)) = (&call.args, split_shape(call));
    let piece = |at| OwnedArgs::new(args.from(0).take(first).chain(args.from(at).take(step)));
    let keys = (first..args.len()).step_by(step);
    keys.map(|at| (group_of(args.at(at)), piece(at))).collect()
}

fn item_of(database: u16, piece: &Args, is_counted: bool) -> OwnedArgs {
    let mut item = OwnedArgs::with_capacity(3 + piece.len(), 16 + piece.payload_bytes());
    item.extend((!is_counted).then_some(UNCOUNTED));
    for number in [usize::from(database), piece.len()] {
        item.extend([itoa::Buffer::new().format(number)]);
    }
    item.append(piece);
    item
}

/// Whether each group can run its part of a command without the others' data.
pub(crate) fn has_parts(call: &Invocation, group_of: impl Fn(&[u8]) -> GroupId) -> bool {
    let has_keys = call.command.single_key.is_some();
    has_keys || merge_of(call).is_some() || only_group(call, group_of).is_some()
}

/// How the replies of a command that splits by key are merged. `None` also if an argument is missing.
fn merge_of(call: &Invocation) -> Option<Merge> {
    let Spread::ByKey(merge) = call.command.command.spread else {
        return None;
    };
    let (first_key, step) = split_shape(call);
    (call.args.len() - first_key)
        .is_multiple_of(step)
        .then_some(merge)
}

/// The group of all keys of a command, if it has keys.
pub(crate) fn only_group(
    call: &Invocation,
    group_of: impl Fn(&[u8]) -> GroupId,
) -> Option<GroupId> {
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
