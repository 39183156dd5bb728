//! Tells which databases a command may add data to. Their quotas decide whether it runs.

use ringfort_protocol::Args;
use ringfort_store::canonical_int;

use crate::framework::registry::Registered;
use crate::transactions::items::{Item, Items, EXEC_CONFINED};

/// The database that a call which is no script or transaction may add data to.
pub fn grown_database(command: &Registered, args: &Args, selected: u16) -> Option<u16> {
    let number = |at| u16::try_from(canonical_int(args.get(at)?)?).ok();
    match command.command.name {
        _ if !command.may_grow_elsewhere => command.takes_memory.then_some(selected),
        "MOVE" => number(2),
        _ => {
            let option = (3..args.len()).rfind(|at| args.at(*at).eq_ignore_ascii_case(b"DB"));
            option.map_or(Some(selected), |at| number(at + 1))
        }
    }
}

/// Whether a call, or a command within it, may add data to a database for which `is_full` holds. The scripts of an
/// RF.EXECCONFINED count for the database in which they start.
pub fn grows_any(
    (command, args, selected): (&Registered, &Args, u16),
    is_full: impl Fn(u16) -> bool,
) -> bool {
    if command.command.keys_within.is_none() {
        return grown_database(command, args, selected).is_some_and(is_full);
    }
    let mut within = Items::new(*args).filter_map(Item::command);
    within.any(|(database, it, args)| {
        let is_tried = it.is_writing_script && command.command.name == EXEC_CONFINED;
        (is_tried.then_some(database))
            .or_else(|| grown_database(it, &args, database))
            .is_some_and(&is_full)
    })
}
