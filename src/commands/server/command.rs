//! COMMAND: describes the command table to clients.

mod docs;
mod entry;
mod keys;
mod table;

pub use table::COMMAND;

use ringfort_protocol::Reply;
use ringfort_settings::glob;

use super::super::{registry, Call, CommandError, CommandNames, CommandResult, Host, Registered};
use crate::framework::spec::Flags;

/// The commands that the call names, or all visible commands if it names none.
fn wanted(host: &dyn Host, call: &Call) -> Vec<Option<&'static Registered>> {
    let names = CommandNames::here(host);
    match call.len() {
        0..=2 => visible(&names).map(Some).collect(),
        _ => call.args.from(2).map(|name| find(&names, name)).collect(),
    }
}

/// All callable commands, except internal ones.
fn visible(names: &CommandNames) -> impl Iterator<Item = &'static Registered> + '_ {
    registry().commands.iter().copied().filter(|registered| {
        !registered.command.flags.has(Flags::INTERNAL) && names.has(registered)
    })
}

/// The same, with each command followed by its subcommands.
fn visible_with_subcommands(
    names: &CommandNames,
) -> impl Iterator<Item = &'static Registered> + '_ {
    visible(names)
        .flat_map(|top| std::iter::once(top).chain(visible_subcommands(top).iter().copied()))
}

/// The subcommands that clients may see.
fn visible_subcommands(registered: &Registered) -> &[&'static Registered] {
    match registered.command.flags.has(Flags::OPAQUE) {
        true => &[],
        false => &registered.subcommands,
    }
}

/// The command of this name; a subcommand by `container|name`.
fn find(names: &CommandNames, name: &[u8]) -> Option<&'static Registered> {
    let mut parts = name.splitn(2, |byte| *byte == b'|');
    let top = parts.next().and_then(|top| names.find(top))?;
    let found = match parts.next() {
        None => top,
        Some(sub) => visible_subcommands(top)
            .iter()
            .find(|candidate| candidate.command.name.as_bytes().eq_ignore_ascii_case(sub))?,
    };
    (!found.command.flags.has(Flags::INTERNAL)).then_some(found)
}

fn all(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let names = CommandNames::here(host);
    let commands: Vec<_> = visible(&names).collect();
    reply.array(commands.len());
    commands
        .iter()
        .for_each(|registered| entry::write(registered, reply));
    Ok(())
}

fn info(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let wanted = wanted(host, call);
    reply.array(wanted.len());
    for registered in wanted {
        match registered {
            Some(registered) => entry::write(registered, reply),
            None => reply.null(),
        }
    }
    Ok(())
}

fn count(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    reply.int(visible(&CommandNames::here(host)).count() as i64);
    Ok(())
}

fn list(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let known = CommandNames::here(host);
    let names: Vec<&str> = match call.len() {
        2 => visible_with_subcommands(&known)
            .map(|registered| registered.full_name.as_str())
            .collect(),
        5 if call.is_word(2, "FILTERBY") => filtered(&known, call)?,
        _ => return Err(CommandError::Syntax),
    };
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(())
}

/// The names of the commands and subcommands that match a filter.
fn filtered(names: &CommandNames, call: &Call) -> Result<Vec<&'static str>, CommandError> {
    let text = call.arg(4).to_ascii_lowercase();
    let lets_through: Box<dyn Fn(&Registered) -> bool> = match () {
        // There are no modules.
        () if call.is_word(3, "MODULE") => Box::new(|_| false),
        () if call.is_word(3, "ACLCAT") => Box::new(|registered| {
            let categories = registered.command.categories().names();
            categories.iter().any(|name| name.as_bytes() == text)
        }),
        () if call.is_word(3, "PATTERN") => {
            Box::new(|registered| glob::matches(&text, registered.full_name.as_bytes()))
        }
        () => return Err(CommandError::Syntax),
    };
    Ok(visible_with_subcommands(names)
        .filter(|registered| lets_through(registered))
        .map(|registered| registered.full_name.as_str())
        .collect())
}
