//! The ACL subcommands on users. Queries are answered here. Changes are deferred to the node, because the whole cluster
//! must agree on them.

use ringfort_protocol::{Args, OwnedArgs, Reply};

use super::super::super::acl::User;
use super::super::super::{registry, wrong_arity, Registered};
use super::super::super::{
    Call, CommandError, CommandNames, CommandResult, Host, Pending, Session,
};
use crate::framework::registry::subcommand_syntax;
use crate::framework::spec::{Acl, Flags};
use crate::gate::patterns_refusal;

const NO_ACL_FILE: &str =
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
     command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store \
     users in the Redis configuration.";

pub fn whoami(session: &mut Session, _: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    reply.bulk(session.user_name());
    Ok(())
}

pub fn users(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let users = host.users();
    reply.array(users.all().len());
    users.all().for_each(|user| reply.bulk(user.name()));
    Ok(())
}

pub fn list(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let users = host.users();
    reply.array(users.all().len());
    for user in users.all() {
        reply.bulk(&[b"user ", user.name(), b" ", &user.rules()].concat());
    }
    Ok(())
}

pub fn getuser(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    match host.users().find(call.arg(2)) {
        Some(user) => write_user(user, reply),
        None => reply.null(),
    }
    Ok(())
}

fn write_user(user: &User, reply: &mut Reply) {
    let mut selectors = user.selectors();
    let root = selectors.next().expect("every user has one");
    reply.map(6 + usize::from(root.3.is_some()));
    reply.bulk(b"flags");
    let flags = user.flags();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    let passwords = user.passwords().iter();
    passwords.for_each(|digest| reply.bulk(digest.as_bytes()));
    write_rights(root, reply);
    reply.bulk(b"selectors");
    reply.array(selectors.len());
    for selector in selectors {
        reply.map(3 + usize::from(selector.3.is_some()));
        write_rights(selector, reply);
    }
}

type ShownRights = (String, Vec<u8>, Vec<u8>, Option<String>);

fn write_rights((commands, keys, channels, databases): ShownRights, reply: &mut Reply) {
    let databases = databases.as_ref().map(|databases| databases.as_bytes());
    for (name, rules) in [
        ("commands", Some(commands.as_bytes())),
        ("keys", Some(&keys[..])),
        ("channels", Some(&channels[..])),
        ("databases", databases),
    ] {
        if let Some(rules) = rules {
            reply.bulk(name.as_bytes());
            reply.bulk(rules);
        }
    }
}

/// SETUSER and DELUSER. Hashing passwords is slow, so the whole command is deferred to the node.
pub fn change(session: &mut Session, _: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    session.pending = Some(Pending::Users(OwnedArgs::copy_of(&call.args)));
    Ok(())
}

/// SAVE and LOAD. The node accesses the file.
pub fn with_file(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    _: &mut Reply,
) -> CommandResult {
    if host.settings().startup().acl_file.is_empty() {
        return Err(CommandError::new(NO_ACL_FILE));
    }
    session.pending = Some(Pending::Users(OwnedArgs::copy_of(&call.args)));
    Ok(())
}

/// Checks whether a user may make a call, without running it.
pub fn dryrun(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let users = host.users();
    let Some(user) = users.find(call.arg(2)) else {
        let name = String::from_utf8_lossy(call.arg(2));
        return Err(CommandError::new(format!("ERR User '{name}' not found")));
    };
    let inner = call.args.tail().tail().tail();
    let renamed = CommandNames::here(host).translated(&inner);
    let inner = renamed.as_ref().map_or(inner, OwnedArgs::as_args);
    let Some(found) = find(&inner) else {
        let name = String::from_utf8_lossy(call.arg(3));
        return Err(CommandError::new(format!("ERR Command '{name}' not found")));
    };
    if !found.command.arity.allows(inner.len()) {
        return Err(CommandError::new(wrong_arity(found)));
    }
    let refusal = match user.check(found, &inner, call.database) {
        Err(denied) => Some(denied.explained(user, found, &inner)),
        Ok(()) => patterns_refusal(user, found, &inner, call.database)
            .map(|refusal| refusal.text().trim_start_matches("ERR ").to_string()),
    };
    match refusal {
        None => reply.ok(),
        Some(text) => reply.bulk(text.as_bytes()),
    }
    Ok(())
}

/// The command or subcommand that `args` name.
fn find(args: &Args) -> Option<&'static Registered> {
    let found = registry().find(args.at(0))?;
    let flags = found.command.flags;
    if flags.has(Flags::INTERNAL) {
        return None;
    }
    if found.subcommands.is_empty() || flags.has(Flags::OPAQUE) || args.len() == 1 {
        return Some(found);
    }
    let mut subcommands = found.subcommands.iter().copied();
    subcommands.find(|sub| sub.command.name.as_bytes().eq_ignore_ascii_case(args.at(1)))
}

pub fn cat(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let names = match call.len() {
        2 => Acl::ALL.names().into_iter().map(str::to_string).collect(),
        3 => commands_of(call.arg(2)).ok_or_else(|| {
            CommandError::new(format!(
                "ERR Unknown category '{}'",
                String::from_utf8_lossy(call.arg(2))
            ))
        })?,
        _ => return Err(CommandError::new(subcommand_syntax(&call.args))),
    };
    reply.array(names.len());
    names
        .iter()
        .for_each(|name: &String| reply.bulk(name.as_bytes()));
    Ok(())
}

/// Names of the commands in a category; `None` if there is no such category.
fn commands_of(category: &[u8]) -> Option<Vec<String>> {
    let category = category.to_ascii_lowercase();
    let known = Acl::ALL.names();
    let category = known.iter().find(|name| name.as_bytes() == category)?;
    let belongs = |registered: &&&Registered| {
        let command = registered.command;
        !command.flags.has(Flags::INTERNAL)
            && !command.flags.has(Flags::DEBUG)
            && command.categories().names().contains(category)
    };
    let commands = registry().by_id.iter().filter(belongs);
    Some(
        commands
            .map(|registered| registered.full_name.clone())
            .collect(),
    )
}
