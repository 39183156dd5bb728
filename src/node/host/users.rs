//! Applies changes of the users to a worker's sessions.

use ringfort_commands::acl::User;
use ringfort_commands::{Host, Session, Topic};

use super::NodeHost;
use crate::auth::users::{apply_permissions, confirm_login};
use crate::clients::Client;

impl NodeHost {
    /// Whether the users have changed since the last call.
    #[inline]
    pub(crate) fn poll_users(&mut self) -> bool {
        let version = self.users.version(self.shared.user_sources());
        std::mem::replace(&mut self.taken_users, version) != version
    }

    /// Gives a session its user's current permissions. False if the user no longer exists, or its login was outdated.
    #[inline]
    pub fn knows_user(&self, session: &mut Session) -> bool {
        session.users_version == self.taken_users || self.reload_user(session)
    }

    #[cold]
    fn reload_user(&self, session: &mut Session) -> bool {
        session.users_version = self.taken_users;
        if session.is_own || planted!(RightsNotReloaded) {
            return true;
        }
        session.is_changed = true;
        session.refuses_writes = self.is_importing() && !session.is_importer;
        if session.refuses_writes && session.queue.as_ref().is_some_and(|queue| queue.writes) {
            session.spoil_queue();
        }
        if session.unconfirmed.is_some() && !self.has_lease {
            session.users_version = 0;
        } else if !confirm_login(session, &self.users()) {
            return false;
        }
        apply_permissions(session, &self.users())
    }

    /// Whether a live import keeps other clients from writing.
    pub(crate) fn is_importing(&self) -> bool {
        self.users.is_importing(self.shared.user_sources())
    }

    /// Whether `user` is allowed all subscriptions of `client`.
    pub(crate) fn may_stay_subscribed(&self, user: &User, client: &Client) -> bool {
        let is_allowed = |topic| {
            let names = self.subscriptions(client.id, topic);
            names
                .iter()
                .all(|name| user.may_hear(name, topic == Topic::Pattern))
        };
        let topics = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];
        user.may_all() || !client.is_subscriber() || topics.into_iter().all(is_allowed)
    }
}
