//! Connects HTTP clients to the workers. Each gets an in-process connection. A simple read skips it
//! and runs on the HTTP thread. Knows no HTTP.

use std::io;
use std::sync::PoisonError;

use crate::context::Dispatcher;
use crate::group::KeyToRead;
use ringfort_commands::framework::patterns;
use ringfort_commands::{gate, registry, Flags};
use ringfort_protocol::{Args, ParserLimits, Proto};

pub use ringfort_protocol::OwnedArgs;

pub use crate::clients::http::{HttpClient, HttpPermit};
use crate::clients::CountGuard;
use crate::request::reader::PreparedCommand;
use crate::shared::Shared;
use crate::worker::shared_worker::SharedWorker;
use crate::worker::Worker;

/// The most arguments that a worker accepts in one command, including its name.
pub fn arguments_max() -> usize {
    ParserLimits::default().multibulk_args_max as usize
}

/// Whether clients can call a command by this name.
pub fn is_command(name: &str) -> bool {
    let command = registry().find(name.as_bytes());
    command.is_some_and(|command| !command.command.flags.has(Flags::INTERNAL))
}

/// Whether a command is read-only.
pub fn only_reads(args: &OwnedArgs) -> bool {
    let command = registry().called(&args.as_args(), None);
    command.is_some_and(|command| command.command.flags.has(Flags::READONLY))
}

impl Shared {
    /// See [`crate::NodeHandle::acquire_permit`].
    pub(crate) fn acquire_http_permit(&self) -> io::Result<Option<HttpPermit>> {
        if self.http.opener.get().is_none() {
            return Ok(None);
        }
        let Some(permit) = self.connection_permit() else {
            self.stats.workers()[0].connections_rejected.add(1);
            let reason = "max number of clients reached: try again, or raise maxclients";
            return Err(io::Error::other(reason));
        };
        let (_connected, _) = CountGuard::new(&self.http.connected);
        Ok(Some(HttpPermit { permit, _connected }))
    }

    /// See [`crate::NodeHandle::read_at_once`].
    pub(crate) fn read_for_http(&self, client: &HttpClient, args: &Args) -> Option<Vec<u8>> {
        self.http.opener.get()?;
        if self.may_hold_commands() || self.interests.is_monitored() {
            return None;
        }
        let workers = self.http.workers.read();
        let workers = workers.unwrap_or_else(PoisonError::into_inner);
        let (worker, prepared) = workers.iter().find_map(|worker| {
            let worker: &SharedWorker = worker.downcast_ref().expect("a worker");
            let prepared = worker.reader.prepare_asked(args, None);
            prepared.is_here.then_some((worker, prepared))
        })?;
        let command = prepared.command?;
        let may_read = command.is_simple
            && !command.is_write
            && (client.user.may_all() || client.user.check(command, args, client.database).is_ok());
        if !may_read {
            // The general path rejects it, and logs a denial.
            return None;
        }
        let mut worker = worker.lock_soon()?;
        read_now(&mut worker, client, args, prepared)
    }
}

/// Reads one key, if that can be done now and its reply is small.
fn read_now(
    worker: &mut Worker,
    client: &HttpClient,
    args: &Args,
    mut prepared: PreparedCommand,
) -> Option<Vec<u8>> {
    worker.cx.reader.relocate(&mut prepared);
    // Its key may belong to another worker by now.
    let command = prepared.command.filter(|_| prepared.is_here)?;
    let place = usize::from(prepared.group_place);
    if command.is_gated
        && (patterns::refusal(command, args).is_some()
            || !gate::is_known_to_all(command.command, &worker.host))
    {
        return None;
    }
    worker.cx.refresh_clock();
    let key = KeyToRead {
        database: client.database,
        name: args.at(command.single_key?),
        hash: prepared.hash,
    };
    if !command.reads_named_keys || !worker.may_read_key(place, key) {
        return None;
    }
    let (cx, mut out) = (&mut worker.cx, Vec::new());
    let (seed, group) = (cx.rng.next_u64(), &cx.groups[place]);
    let call = group.read_call(*args, client.database, cx.now(), seed, Proto::Resp2);
    let key = prepared.key().zip(command.single_key);
    if !group.read_at(command, &call, key, &mut out) {
        return None;
    }
    let nanos = cx.io.count_timed(command, client.database, &out, 1);
    let slow = &cx.io.slow;
    if slow.is_slow(nanos) {
        let address = client.from.to_string();
        slow.record(slow.timed(command, args, nanos), (&address, b""));
    }
    Some(out)
}
