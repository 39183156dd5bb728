//! Scripts that call KEYS or SCAN: the script runs again in a transaction that locks all groups and lists the matching keys. While
//! a node runs 0.6.0, the groups list those of a SCAN beforehand.

use ringfort_cluster::SlotSet;
use ringfort_commands::{scripting, Merge};
use ringfort_protocol::replies::strings;
use ringfort_protocol::OwnedArgs;

use crate::capability::Capability;
use crate::context::{Context, Dispatcher};
use crate::multikey::gather::TOO_MANY_KEYS;
use crate::multikey::spread;
use crate::reply::collector::{Join, INVALID_PEER_REPLY};
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// Adds the keys that a script wants listed to its arguments, and passes these or an error reply to
/// `then`. Usually there is nothing to list, and `then` runs at once.
pub(crate) fn with_listed_keys<H: Dispatcher>(
    host: &mut H,
    args: OwnedArgs,
    target: ReplyTo,
    then: impl FnOnce(&mut H, Result<OwnedArgs, Vec<u8>>) + Send + 'static,
) {
    let Some(wanted) = scripting::wanted_names(&args.as_args()) else {
        return then(host, Ok(args));
    };
    let cx = host.cx_mut();
    // The connection's next command must not overtake it.
    cx.io.hold_next(&target);
    let block = wanted.block(estimated_keys(cx, wanted.database));
    if block == scripting::CursorBlock::ALL || cx.has(Capability::PARTIAL_LISTINGS) {
        return match wanted.under_lock(&args.as_args(), block) {
            Some(args) => with_listed_keys(host, args, target, then),
            None => then(host, Err(format!("-{TOO_MANY_KEYS}\r\n").into_bytes())),
        };
    }
    let keys = wanted.command(block);
    let version = cx.reader.map.version();
    let parts = cx.reader.map.serving().iter().map(|it| (*it, keys.clone()));
    let parts = parts.collect();
    let (keys, database) = (keys.as_args(), wanted.database);
    let (shared, worker) = (cx.shared.clone(), cx.number);
    let callback = cx.io.call_back(Box::new(move |reply| {
        let args = match strings(reply) {
            Some(names) => {
                let names: Vec<_> = names.iter().map(|name| name.to_vec()).collect();
                let found = wanted.found(&args.as_args(), block, names);
                found.ok_or_else(|| format!("-{TOO_MANY_KEYS}\r\n").into_bytes())
            }
            // Groups have joined meanwhile.
            None if reply.starts_with(b"-") && shared.topology.map_version() > version => Ok(args),
            None if reply.starts_with(b"-") => Err(reply.to_vec()),
            None => Err(INVALID_PEER_REPLY.to_vec()),
        };
        shared.task_as(worker, move |host: &mut H| {
            match args {
                // It may want more than one listing.
                Ok(args) => with_listed_keys(host, args, target, then),
                Err(error) => then(host, Err(error)),
            }
            host.cx_mut().flush_wanted = true;
        });
    }));
    let invocation = Invocation::for_reply(&callback, CommandLine::of(keys), database);
    let join = Join::Merge(Merge::Concat);
    spread::send_parts(host, &invocation, parts, join, callback);
}

/// The size of a database, extrapolated from this worker's replicas. 0 if it has none.
fn estimated_keys(cx: &Context, database: u16) -> u64 {
    let (mut keys, mut slots) = (0, 0);
    for &group in cx.reader.map.serving() {
        if let Some(place) = cx.held_place(group) {
            keys += cx.groups[place].databases.keyspace(database).len();
            slots += cx.reader.map.slots(group).map_or(0, SlotSet::len);
        }
    }
    (keys * SlotSet::all().len())
        .checked_div(slots)
        .unwrap_or(0) as u64
}
