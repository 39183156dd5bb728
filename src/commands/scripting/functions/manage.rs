//! The FUNCTION subcommands. Queries are answered here. Changes are deferred to the node, because the whole cluster
//! must agree on them.

use crate::framework::host::Pending;
use crate::framework::registry::subcommand_syntax;
use crate::{Call, CommandError, CommandResult, Host, Session};
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_settings::glob;
use ringfort_store::rdb::dump_functions;

use super::super::busy::{self, Busy};
use super::{too_long, CODE_BYTES_MAX};
use crate::state::functions::Library;

/// Defers the call to the node, which applies [`super::Functions::change`] cluster-wide and writes the reply.
pub fn change(session: &mut Session, _: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let bytes = call.args.payload_bytes();
    // Reject oversized code here, before it is sent to other nodes.
    if bytes > CODE_BYTES_MAX + 1024 {
        return Err(too_long(bytes));
    }
    session.pending = Some(Pending::Functions(OwnedArgs::copy_of(&call.args)));
    Ok(())
}

pub fn flush(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if call.len() > 3 {
        return Err(CommandError::new(subcommand_syntax(&call.args)));
    }
    if call.len() == 3 && !call.is_word(2, "SYNC") && !call.is_word(2, "ASYNC") {
        return Err(CommandError::new(
            "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
        ));
    }
    change(session, host, call, reply)
}

pub fn restore(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if call.len() > 4 {
        return Err(CommandError::new(subcommand_syntax(&call.args)));
    }
    change(session, host, call, reply)
}

pub fn dump(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let functions = host.functions();
    reply.bulk(&dump_functions(functions.codes()));
    Ok(())
}

pub fn stats(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let (libraries, functions, _) = host.functions().size();
    reply.map(2);
    reply.bulk(b"running_script");
    match busy::oldest() {
        None => reply.null(),
        Some(busy) => write_running(&busy, reply),
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.int(libraries as i64);
    reply.bulk(b"functions_count");
    reply.int(functions as i64);
    Ok(())
}

fn write_running(busy: &Busy, reply: &mut Reply) {
    reply.map(3);
    reply.bulk(b"name");
    reply.bulk(busy.function.as_deref().unwrap_or_default().as_bytes());
    reply.bulk(b"command");
    let asked = busy.asked.as_args();
    reply.array(asked.len());
    asked.from(0).for_each(|word| reply.bulk(word));
    reply.bulk(b"duration_ms");
    reply.int(busy.since.elapsed().as_millis() as i64);
}

pub fn list(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let (mut pattern, mut with_code) = (None, false);
    let mut words = call.args.from(2);
    while let Some(word) = words.next() {
        if !with_code && word.eq_ignore_ascii_case(b"WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"LIBRARYNAME") {
            let missing = CommandError::new("ERR library name argument was not given");
            pattern = Some(words.next().ok_or(missing)?);
        } else {
            return Err(CommandError::new(format!(
                "ERR Unknown argument {}",
                String::from_utf8_lossy(word)
            )));
        }
    }
    let functions = host.functions();
    let is_wanted = |library: &&Library| {
        let name = library.name.as_bytes();
        pattern.is_none_or(|pattern| glob::matches_in_any_case(pattern, name))
    };
    let libraries = functions.libraries.values().map(|library| &**library);
    let libraries: Vec<&Library> = libraries.filter(is_wanted).collect();
    reply.array(libraries.len());
    for library in libraries {
        write_library(library, with_code, reply);
    }
    Ok(())
}

fn write_library(library: &Library, with_code: bool, reply: &mut Reply) {
    reply.map(3 + usize::from(with_code));
    reply.bulk(b"library_name");
    reply.bulk(library.name.as_bytes());
    reply.bulk(b"engine");
    reply.bulk(b"LUA");
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(function.name.as_bytes());
        reply.bulk(b"description");
        reply.bulk_or_null(function.description.as_deref());
        reply.bulk(b"flags");
        let flags = function.flags.names();
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.simple(flag));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.code);
    }
}
