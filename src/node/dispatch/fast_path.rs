//! Admits a run of simple commands at once, without the worker lock. It only ever says yes: any
//! other command goes through the full checks of `worker/admission.rs`.

use std::sync::Arc;

use ringfort_commands::cluster::RedisClusterView;
use ringfort_commands::{Flags, Session, SessionCheck};
use ringfort_protocol::Args;

use crate::membership::view::{ViewCell, ViewReader};
use crate::request::caller::Caller;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::reader::PreparedCommand;
use crate::request::PipelinePart;

/// What holds for all consecutive simple commands of a session.
pub(crate) struct FastPath {
    /// The slot map, if the session is on the cluster port.
    view: Option<Arc<RedisClusterView>>,
}

impl FastPath {
    /// `None` if the session needs the full checks.
    #[inline]
    pub(crate) fn of(session: &Session, view: &mut ViewReader, cell: &ViewCell) -> Option<Self> {
        let checks_slot = session.checks().has(SessionCheck::Slot);
        session.is_simple().then(|| Self {
            view: checks_slot.then(|| view.current(cell).clone()),
        })
    }

    /// Like [`FastPath::each`], and records the commands in the session.
    #[inline(always)]
    pub(crate) fn each_simple(
        &self,
        session: &mut Session,
        part: &PipelinePart,
        from: usize,
        mut run: impl FnMut(usize, &PreparedCommand, &Invocation) -> bool,
    ) -> usize {
        let (mut last, mut wrote) = (session.last_command, 0);
        let count = self.each(
            session,
            part,
            from,
            #[inline(always)]
            |at, prepared, invocation| {
                let is_taken = run(at, prepared, invocation);
                if is_taken {
                    wrote |= u64::from(invocation.command.is_write) * prepared.group.bit();
                    last = invocation.command.id;
                }
                is_taken
            },
        );
        session.last_command = last;
        session.wrote |= wrote;
        count
    }

    /// Passes requests to `run`, starting at `from`, while they are simple commands on a key of
    /// this worker, pass the session's checks, and `run` takes them. Returns how many it took.
    #[inline(always)]
    pub(crate) fn each(
        &self,
        session: &Session,
        part: &PipelinePart,
        from: usize,
        mut run: impl FnMut(usize, &PreparedCommand, &Invocation) -> bool,
    ) -> usize {
        let (database, caller) = (session.database, Caller::from(session.proto));
        let limited = session.user.as_ref().filter(|_| session.is_limited);
        let mut rights = limited.map(|user| user.key_rights(database));
        let mut at = from;
        while let Some(request) = part.requests.get(at) {
            let prepared = &request.prepared;
            let Some(command) = prepared.command.filter(|command| command.is_simple) else {
                break;
            };
            let is_own = |view: &RedisClusterView| {
                view.owns(prepared.slot)
                    && !command.command.flags.has(Flags::CLUSTER_LIMITED)
                    && !(session.is_on_replica_port && command.is_write)
            };
            if !prepared.is_here || !self.view.as_deref().is_none_or(is_own) {
                break;
            }
            let (bytes, spans) = part.args(at);
            if let Some(rights) = &mut rights {
                if !rights.allow(command, &Args::new(bytes, spans))
                    && !planted!(RightsUncheckedOnFastPath)
                {
                    break;
                }
            }
            let invocation = Invocation {
                line: CommandLine::expecting(command, Args::new(bytes, spans)),
                database,
                caller,
            };
            if !run(at, prepared, &invocation) {
                break;
            }
            at += 1;
        }
        at - from
    }
}

#[cfg(test)]
mod tests;
