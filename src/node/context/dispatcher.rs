//! What a subsystem may ask of the worker that runs it.

use super::Context;
use crate::group::KeyToRead;
use crate::reply::io::{Forwarded, Message, Task};
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use ringfort_cluster::GroupId;
use ringfort_store::BegunLookup;

/// Whether this node may answer a linearizable read of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalRead {
    Now,
    /// A transaction has locked keys of the group, or elements are being put back. Reads of these keys must wait.
    UnlessLocked,
    /// The read must be forwarded, or held until this node can prove that it is the leader.
    No,
}

/// The worker as its subsystems see it. These operations may call back into any subsystem, so a
/// subsystem that needs them takes the dispatcher instead of holding a borrow of its own state.
pub trait Dispatcher: Sized + 'static {
    fn cx(&self) -> &Context;

    fn cx_mut(&mut self) -> &mut Context;

    /// Sends a command to a group, on whatever worker or node it is led. The reply goes to
    /// `target`.
    fn send(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo);

    /// Like [`Dispatcher::send`], for a command that owns its arguments.
    fn hand_over(&mut self, forwarded: Forwarded);

    /// Runs a command on a group of this worker, or forwards it to the group's leader. `key` is its
    /// only key, if the lookup has begun.
    fn ask(
        &mut self,
        invocation: &Invocation,
        group: GroupId,
        key: Option<BegunLookup>,
        target: ReplyTo,
    );

    /// Runs a command that another worker or node has sent here.
    fn run_forwarded(&mut self, forwarded: &Forwarded);

    /// Whether the applied state of the group at `place` may answer a read.
    fn local_read(&self, place: usize, group: GroupId) -> LocalRead;

    /// Whether it may answer a read of one key at once. Unlike [`Dispatcher::local_read`], this can
    /// be true at a follower.
    fn may_read_key(&self, place: usize, key: KeyToRead) -> bool;

    /// Records that `bytes` were added to the turn of the group at `place`. May end the turn.
    fn mark_dirty(&mut self, place: usize, was_idle: bool, bytes: usize);

    /// Ends the turn and waits until it is written. False if the log had no room for it.
    fn flush(&mut self) -> bool;

    /// Whether `maxmemory` and the quotas admit a write that may grow `database`.
    fn admits_growth(&mut self, database: u16) -> bool;

    /// Runs `act` without ending the turn: because the turn is already ending, or so that its commands share a log record.
    #[inline(always)]
    fn within_turn(&mut self, act: impl FnOnce(&mut Self)) {
        let was_held = std::mem::replace(&mut self.cx_mut().turn.is_held, true);
        act(self);
        self.cx_mut().turn.is_held = was_held;
    }

    /// Runs `task` on a worker: at once if it is this one, otherwise after this turn.
    fn task(&mut self, worker: u16, task: impl FnOnce(&mut Self) + Send + 'static) {
        if worker == self.cx().number {
            return task(self);
        }
        self.task_after_turn(worker, task);
    }

    /// Runs `task` on a worker after this turn, even if it is this one.
    fn task_after_turn(&mut self, worker: u16, task: impl FnOnce(&mut Self) + Send + 'static) {
        let cx = self.cx_mut();
        cx.io.outgoing[usize::from(worker)].push(Message::Task(Task::new(task)));
        cx.flush_wanted = true;
    }

    /// A target whose reply `then` gets on this worker, after the turn in which it arrives.
    fn call_back_later(
        &mut self,
        then: impl FnOnce(&mut Self, Vec<u8>) + Send + 'static,
    ) -> ReplyTo {
        let cx = self.cx_mut();
        let (shared, worker) = (cx.shared.clone(), cx.number);
        cx.io.call_back(Box::new(move |reply| {
            let reply = reply.to_vec();
            shared.task_as(worker, move |host: &mut Self| {
                host.cx_mut().flush_wanted = true;
                then(host, reply);
            });
        }))
    }

    /// Runs `task` on every worker, including this one.
    fn task_everywhere(&mut self, task: impl Fn(&mut Self) + Clone + Send + 'static) {
        for worker in 0..self.cx().reader.workers {
            self.task(worker, task.clone());
        }
    }
}
