//! Applies a logged script. The leader runs it and records its effects. A follower applies these if it has received them,
//! and otherwise runs the script too (docs/design/scripts.md, "A script runs once").
//!
//! ```text
//! the effects of an entry   script ...
//! script                    seed of its call u64 | length u32 | writes | length u32 | reply
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use ringfort_cluster::Index;
use ringfort_commands::scripting::{effects, with_code, with_script, PUT_OFF};
use ringfort_commands::Call;
use ringfort_protocol::OwnedArgs;

use super::scratch::RECORDED_EXEC_BYTES_MAX;
use super::verdicts::{ScriptCommand, Undecided};
use super::{GroupReplica, PendingCommand, ReplySink};
use crate::capability::Capability;
use crate::os::reached;

/// Limits the effects of one entry, and those that a follower keeps. Further scripts run on every replica.
const EFFECTS_BYTES_MAX: usize = 5 << 20;
const RECEIVED_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct ScriptEffects {
    /// Of the entry that the leader is applying.
    recorded: Vec<u8>,
    /// Of the entries that a follower has yet to apply, in log order.
    received: VecDeque<(Index, Bytes)>,
}

impl GroupReplica {
    /// Applies a command that runs scripts. Leaves its reply in `scratch` if it is local or a session records it. Returns
    /// its arguments with the code, if the log has omitted code that is needed for the reply.
    ///
    /// # Errors
    /// It has to wait for a verdict.
    #[inline(never)]
    pub(super) fn run_script(
        &mut self,
        pending: &PendingCommand,
        call: &Call,
        command: ScriptCommand,
        replies: &mut impl ReplySink,
    ) -> Result<Option<OwnedArgs>, Box<Undecided>> {
        if !pending.command.is_writing_script {
            return self
                .decide_script(pending, call, command, replies)
                .map(|()| None);
        }
        // The replica that has proposed it must also publish its messages and count its commands.
        if !command.is_local && command.decided.is_none() && self.apply_received(call).is_some() {
            return Ok(None);
        }
        let whole = with_script(&call.args, &self.databases);
        reached("stored scripts run", usize::from(whole.is_some()));
        let args = whole.as_ref().map_or(call.args, OwnedArgs::as_args);
        self.decide_script(pending, &Call { args, ..*call }, command, replies)?;
        Ok(match self.scratch.reply == PUT_OFF {
            // The group may have dropped the code by the time that it runs again.
            true => with_code(&call.args, &self.databases),
            false => whole,
        })
    }

    /// Runs the command. Returns its effects, if the followers are to get them.
    pub(super) fn run_recorded(
        &mut self,
        pending: &PendingCommand,
        call: &Call,
    ) -> Option<Vec<u8>> {
        let has_followers = self.replica.is_leader() && !self.standing.decides_alone;
        let mut run = || _ = self.run_write(pending, call, usize::MAX);
        if has_followers && pending.command.is_writing_script {
            let writes = effects::record(run);
            // The nodes of 0.6.0 would record another reply.
            let is_same =
                Capability::HELD_READS.is_in(call.semantics) || !self.scratch.is_incomplete;
            return writes
                .filter(|_| is_same)
                .map(|it| self.effects_of(call, &it));
        }
        run();
        None
    }

    /// The effects of the script that has just run. They lack a reply that no session records.
    fn effects_of(&self, call: &Call, writes: &[u8]) -> Vec<u8> {
        let is_too_long = Capability::HELD_READS.is_in(call.semantics)
            && (self.scratch.is_incomplete || self.scratch.reply.len() > RECORDED_EXEC_BYTES_MAX);
        let is_recorded = self.databases.sessions.run().is_some() && !is_too_long;
        let reply = if is_recorded {
            &self.scratch.reply[..]
        } else {
            &[]
        };
        let length = |part: &[u8]| (part.len() as u32).to_le_bytes();
        [
            &call.seed.to_le_bytes()[..],
            &length(writes),
            writes,
            &length(reply),
            reply,
        ]
        .concat()
    }

    /// Adds those of a script to the effects of the entry.
    pub(super) fn add_effects(&mut self, effects: Option<Vec<u8>>) {
        let out = &mut self.effects.recorded;
        match effects.filter(|it| out.len() + it.len() <= EFFECTS_BYTES_MAX) {
            Some(effects) if out.is_empty() => *out = effects,
            Some(effects) => out.extend(effects),
            None => {}
        }
    }

    /// The followers run the entry's scripts so far by themselves, because it waits for a verdict.
    pub(super) fn forget_effects(&mut self) {
        self.effects.recorded.clear();
    }

    /// `None` if the next effects are not those of this call. Nothing is changed then.
    fn apply_received(&mut self, call: &Call) -> Option<()> {
        let next = self.effects.received.front();
        let all = next.filter(|it| it.0 == self.applied.0.next())?.1.clone();
        let rest = self.apply_effects(&all, call)?;
        self.effects.received[0].1 = all.slice_ref(rest);
        Some(())
    }

    /// Applies the first effects in `all`, if they are those of this call. Returns the others.
    pub(super) fn apply_effects<'a>(&mut self, all: &'a [u8], call: &Call) -> Option<&'a [u8]> {
        let (writes, rest) = split_sized(all.strip_prefix(&call.seed.to_le_bytes())?)?;
        let (reply, rest) = split_sized(rest)?;
        effects::apply(writes, &mut self.databases, call, &mut self.scratch.reply).then_some(())?;
        reply.clone_into(&mut self.scratch.reply);
        reached("scripts applied by their effects", 1);
        Some(rest)
    }

    /// Keeps the effects of the committed entry at `index` until it is applied.
    pub fn receive_effects(&mut self, index: Index, effects: Bytes) {
        let received = &mut self.effects.received;
        let bytes: usize = received.iter().map(|it| it.1.len()).sum();
        let is_next = index > received.back().map_or(self.applied.0, |it| it.0);
        if is_next && received.len() < RECEIVED_MAX && bytes < EFFECTS_BYTES_MAX {
            received.push_back((index, effects));
        }
    }

    /// To be called after each applied entry. Returns its effects, if the followers are to get any.
    #[inline]
    pub fn take_effects(&mut self) -> Option<Vec<u8>> {
        let ScriptEffects { recorded, received } = &mut self.effects;
        while received.front().is_some_and(|it| it.0 <= self.applied.0) {
            received.pop_front();
        }
        (!recorded.is_empty()).then(|| std::mem::take(recorded))
    }
}

fn split_sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::entry::SEMANTICS_VERSION;
    use ringfort_cluster::LogEntry;
    use ringfort_commands::registry;
    use ringfort_store::{Timestamp, WriteId, WriteOutcome};

    use super::super::tests::Lone;
    use super::*;
    use crate::request::target::ReplyTo;

    const SCRIPT: &str = "redis.call('sadd', 's', 'a', 'b', 'c', 'd', math.random(1000)) \
        redis.pcall('incr', 's') redis.call('xadd', 'x', '*', 'f', 'v') \
        redis.call('set', 'k', redis.call('spop', 's'), 'px', 500) return 'done'";

    /// A leader that has applied these forwarded scripts, its entry, and their effects.
    fn applied(scripts: &[&str]) -> (Lone, LogEntry, Bytes) {
        let (mut leader, command) = (Lone::new(), registry().find(b"EVAL").unwrap());
        leader.group.use_semantics(SEMANTICS_VERSION);
        leader.group.standing.decides_alone = false;
        for (sequence, script) in (1..).zip(scripts) {
            let (id, args) = (
                Some(WriteId {
                    session: 7,
                    sequence,
                }),
                OwnedArgs::new(["EVAL", script, "0"]),
            );
            (leader.group)
                .queue_script(id, 0, &args.as_args(), command, ReplyTo::NOBODY)
                .unwrap();
        }
        leader.end_turn();
        leader.persist();
        let (entry, effects) = (
            leader.entries.pop().unwrap(),
            leader.group.take_effects().unwrap(),
        );
        (leader, entry, effects.into())
    }

    fn follower_of(entry: &LogEntry, effects: Bytes) -> GroupReplica {
        let mut follower = Lone::new();
        follower.group.receive_effects(entry.index, effects);
        assert!(follower.group.apply(entry, &mut follower.recorded));
        follower.group
    }

    #[test]
    fn a_follower_gets_the_data_and_the_reply_without_running_the_script() {
        let (leader, mut entry, effects) = applied(&[SCRIPT]);
        let mut data = entry.data.to_vec();
        let at = memchr::memmem::find(&data, b"redis.call").unwrap();
        data[at] = b'!';
        entry.data = data.into();
        let mut follower = follower_of(&entry, effects);
        assert_eq!(follower.databases.keyspace(0).len(), 3);
        assert!(follower.databases.digest() == leader.group.databases.digest());
        let last = WriteId {
            session: 7,
            sequence: 1,
        };
        let (_, outcomes) = follower.databases.sessions.settle(last, &[1], Timestamp(0));
        assert_eq!(outcomes, [WriteOutcome::Applied(b"$4\r\ndone\r\n")]);
    }

    #[test]
    fn a_follower_runs_the_scripts_whose_effects_it_lacks() {
        let large = "redis.call('incr', 'n') redis.call('set', 'large', string.rep('x', 30000))";
        let (leader, entry, effects) = applied(&[SCRIPT, large, SCRIPT]);
        assert!(
            effects.len() < 1000,
            "running the second one again is cheaper"
        );
        for length in (0..=effects.len()).rev().step_by(7) {
            let follower = follower_of(&entry, effects.slice(..length));
            assert!(
                follower.databases.digest() == leader.group.databases.digest(),
                "{length}"
            );
        }
    }
}
