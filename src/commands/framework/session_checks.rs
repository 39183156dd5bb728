//! The checks that are needed before a session's command runs. This is their only definition: the node makes exactly
//! these checks, and they decide whether a session may take the fast path.

use crate::{Registered, ReplyMode, Session};

/// One check. Checks run in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionCheck {
    /// CLIENT REPLY: the reply may be suppressed.
    Replies,
    /// Earlier commands of the pipeline are deferred, and this one must not overtake them.
    Order,
    /// CLIENT TRACKING: the keys that it reads are tracked.
    Tracking,
    /// [`super::gate::refusal`]: the client is not authenticated, or the command is not generally available.
    Gate,
    /// The request arrived over HTTP, which does not allow all commands.
    Http,
    /// The user has restricted permissions.
    Rights,
    /// The request arrived on the cluster port, so this node must lead its keys.
    Slot,
    /// A live import is running, so only its connections may write.
    Writes,
    /// A subscriber may run only a few commands.
    Subscriber,
    /// After MULTI, the command is queued.
    Queue,
}

impl SessionCheck {
    const ALL: [Self; 10] = [
        Self::Replies,
        Self::Order,
        Self::Tracking,
        Self::Gate,
        Self::Http,
        Self::Rights,
        Self::Slot,
        Self::Writes,
        Self::Subscriber,
        Self::Queue,
    ];

    /// The bit of this check if `is_due`, otherwise 0.
    #[inline(always)]
    const fn when(self, is_due: bool) -> u16 {
        (is_due as u16) << self as u16
    }
}

/// A set of checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionChecks(u16);

impl SessionChecks {
    pub const NONE: Self = Self(0);

    /// The checks that the fast path covers too. HTTP allows every simple command.
    const FAST_PATH_CHECKS: u16 = SessionCheck::Http.when(true)
        | SessionCheck::Rights.when(true)
        | SessionCheck::Slot.when(true);

    /// Adds the checks that the command requires regardless of the session.
    #[inline]
    pub fn with_those_of(self, command: Option<&Registered>) -> Self {
        let is_gated = command.is_some_and(|it| it.is_gated);
        Self(self.0 | SessionCheck::Gate.when(is_gated))
    }

    #[inline]
    pub fn has(self, check: SessionCheck) -> bool {
        self.0 & check.when(true) != 0
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Iterates over the checks in the order in which they run.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = SessionCheck> {
        let mut left = self.0;
        std::iter::from_fn(move || {
            let first = SessionCheck::ALL.get(left.trailing_zeros() as usize)?;
            left &= left - 1;
            Some(*first)
        })
    }
}

impl Session {
    /// The checks that are needed before the session's next command runs.
    #[inline]
    pub fn checks(&self) -> SessionChecks {
        // Destructure exhaustively, so that adding a field forces a decision on whether it needs a check.
        let Self {
            replies,
            is_ordered,
            tracking,
            authenticated,
            is_by_http,
            is_limited,
            is_cluster,
            refuses_writes,
            slot_map: _,
            coverage: _,
            subscribed,
            queue,
            // These are passed along with the call.
            database: _,
            proto: _,
            no_touch: _,
            // These matter only inside one of the checks, or to individual commands.
            user: _,
            is_own: _,
            is_importer: _,
            login: _,
            users_version: _,
            unconfirmed: _,
            is_items: _,
            id: _,
            name: _,
            lib_name: _,
            lib_version: _,
            address: _,
            local_address: _,
            no_evict: _,
            handles_redirects: _,
            is_tls: _,
            is_sentinel: _,
            is_on_replica_port: _,
            is_readonly: _,
            close_after_reply: _,
            pending: _,
            wants_pending: _,
            watched: _,
            steps: _,
            waits_for_reply: _,
            has_caught_up: _,
            runs_again: _,
            replconf: _,
            wrote: _,
            lane: _,
            last_command: _,
            is_changed: _,
        } = self;
        SessionChecks(
            SessionCheck::Replies.when(*replies != ReplyMode::On)
                | SessionCheck::Order.when(*is_ordered)
                | SessionCheck::Tracking.when(tracking.is_some())
                | SessionCheck::Gate.when(!authenticated)
                | SessionCheck::Http.when(*is_by_http)
                | SessionCheck::Rights.when(*is_limited)
                | SessionCheck::Slot.when(*is_cluster)
                | SessionCheck::Writes.when(*refuses_writes)
                | SessionCheck::Subscriber.when(subscribed.is_any())
                | SessionCheck::Queue.when(queue.is_some()),
        )
    }

    /// Whether its client gets one RESP reply for each request, and nothing else.
    pub fn is_request_reply(&self) -> bool {
        self.replies == ReplyMode::On
            && self.tracking.is_none()
            && !self.subscribed.is_any()
            && !self.is_items
    }

    /// Whether its single-key commands may take the fast path, which checks only the permissions on the key and the
    /// key's leader.
    #[inline]
    pub fn is_simple(&self) -> bool {
        // Concurrent reads always record the access, which NO-TOUCH forbids.
        self.checks().0 & !SessionChecks::FAST_PATH_CHECKS == 0 && !self.no_touch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;
    use ringfort_protocol::OwnedArgs;

    fn fresh() -> Session {
        Session::new(1, String::new(), String::new(), true)
    }

    #[test]
    fn all_checks_are_listed_in_their_order() {
        for (at, check) in SessionCheck::ALL.into_iter().enumerate() {
            assert_eq!(check as usize, at);
        }
        assert_eq!(SessionCheck::ALL.last(), Some(&SessionCheck::Queue));
    }

    #[test]
    fn each_state_of_a_session_brings_its_check_and_no_other() {
        type Change = fn(&mut Session);
        let changes: [(Change, SessionCheck, bool); 9] = [
            (
                |it| it.replies = ReplyMode::SkipNext,
                SessionCheck::Replies,
                false,
            ),
            (|it| it.is_ordered = true, SessionCheck::Order, false),
            (|it| it.authenticated = false, SessionCheck::Gate, false),
            (|it| it.is_by_http = true, SessionCheck::Http, true),
            (|it| it.is_limited = true, SessionCheck::Rights, true),
            (|it| it.is_cluster = true, SessionCheck::Slot, true),
            (|it| it.refuses_writes = true, SessionCheck::Writes, false),
            (
                |it| it.subscribed.commands = 1,
                SessionCheck::Subscriber,
                false,
            ),
            (
                |it| it.queue = Some(Box::default()),
                SessionCheck::Queue,
                false,
            ),
        ];
        assert!(fresh().checks().is_empty() && fresh().is_simple());
        for (change, check, is_simple) in changes {
            let mut session = fresh();
            change(&mut session);
            assert_eq!(session.checks().iter().collect::<Vec<_>>(), [check]);
            assert_eq!(session.is_simple(), is_simple, "{check:?}");
        }
    }

    #[test]
    fn commands_that_are_not_for_everybody_go_through_the_gate() {
        for (line, is_gated) in [("GET a", false), ("PFADD a", true), ("DEBUG DIGEST", true)] {
            let args = OwnedArgs::new(line.split(' '));
            let command = registry().resolve(&args.as_args()).unwrap();
            let checks = fresh().checks().with_those_of(Some(command));
            assert_eq!(checks.has(SessionCheck::Gate), is_gated, "{line}");
        }
    }

    #[test]
    fn no_simple_command_is_refused_by_http() {
        let args = OwnedArgs::new(["name", "key"]);
        for command in registry().by_id.iter().filter(|it| it.is_simple) {
            let refusal = crate::by_http::http_refusal(command, &args.as_args());
            assert!(refusal.is_none(), "{}", command.full_name);
        }
    }
}
