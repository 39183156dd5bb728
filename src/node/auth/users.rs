//! The cluster's users as this node sees them. They are stored in the topology, so they replicate
//! with it and survive restarts. Also turns ACL changes into commands for the meta group.

use std::cell::RefCell;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Release},
};
use std::sync::{Arc, Mutex};

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::{MetadataMap, Topology};

pub use ringfort_commands::acl::file;
use ringfort_commands::acl::kept_name;
pub use ringfort_commands::acl::password::Hashing;
pub use ringfort_commands::acl::{User, Users};
use ringfort_commands::acl_log::AclLog;
use ringfort_commands::{Registered, Session};
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply};
use ringfort_settings::Settings;

use super::cluster_password::password_hash;
use super::logins::Logins;
use crate::membership::live_import;
use crate::membership::topology::TopologyCell;
use crate::membership::versioned::{Versioned, VersionedReader};
use crate::os::lock::Lock;

/// The users in the form in which the cluster stores them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoredUsers {
    rules: MetadataMap,
    /// The hash of the cluster-wide password. It is that of `default`, as long as `rules` lacks that user.
    password_hash: Option<String>,
}

impl StoredUsers {
    pub fn of(topology: &Topology) -> Self {
        Self {
            rules: topology.users.clone(),
            password_hash: password_hash(topology).map(Into::into),
        }
    }

    /// What a cluster stores when it loads these users.
    pub fn from_file(users: &[User]) -> Self {
        let rules = users.iter().map(|it| (kept_name(it.name()), it.rules()));
        Self {
            rules: rules.collect(),
            password_hash: None,
        }
    }

    /// Takes from `other` what is missing here: all the users, or the password.
    #[must_use]
    pub fn or(mut self, other: &Self) -> Self {
        if self.rules.is_empty() {
            self.rules.clone_from(&other.rules);
        }
        self.password_hash = self.password_hash.or_else(|| other.password_hash.clone());
        self
    }

    /// `requirepass` is this node's.
    fn parse(&self, requirepass: &str) -> Users {
        let kept = self.rules.iter().map(|(name, rules)| (&**name, &**rules));
        match &self.password_hash {
            None => Users::new(kept, requirepass),
            Some(hash) => Users::with_hash(kept, hash),
        }
    }
}

/// The users, and what they were computed from.
#[derive(Default)]
struct UserSet {
    stored: StoredUsers,
    requirepass: Option<String>,
    /// See [`live_import`]. It limits what users may do, so sessions learn of it in the same way.
    is_importing: bool,
    /// Grows with each change of the users; starts at 1.
    version: u64,
    users: Arc<Users>,
}

/// The node's authentication state.
#[derive(Default)]
pub struct NodeUsers {
    set: Versioned<UserSet>,
    /// See [`NodeUsers::assume`].
    assumed: Mutex<StoredUsers>,
    assumed_version: AtomicU64,
    pub logins: Arc<Logins>,
    pub acl_log: Mutex<AclLog>,
}

impl NodeUsers {
    /// Grows whenever a source of the users changes, since their versions only grow. Never 0.
    #[inline]
    fn source_version(&self, topology: &TopologyCell, settings: &Settings) -> u64 {
        1 + topology.epoch().0 + settings.version() + self.assumed_version.load(Acquire)
    }

    fn newest(&self, topology: &TopologyCell, settings: &Settings) -> Arc<UserSet> {
        self.set
            .derived(self.source_version(topology, settings), |old| {
                let (stored, requirepass) =
                    (self.stored(topology), settings.live().requirepass.clone());
                let is_importing = live_import::is_on(&topology.current());
                if (&old.stored, old.is_importing) == (&stored, is_importing)
                    && old.requirepass.as_ref() == Some(&requirepass)
                {
                    return old.clone();
                }
                let users = Arc::new(stored.parse(&requirepass));
                self.logins.users_changed(&users);
                Arc::new(UserSet {
                    stored,
                    requirepass: Some(requirepass),
                    is_importing,
                    version: old.version + 1,
                    users,
                })
            })
    }

    /// Sets the users that apply while the topology has none: a starting node serves clients before it has a topology, and before
    /// the cluster has loaded the configured users.
    pub fn assume(&self, users: StoredUsers) {
        let mut assumed = self.assumed.locked();
        if *assumed != users {
            *assumed = users;
            self.assumed_version.fetch_add(1, Release);
        }
    }

    /// The users in effect.
    pub(crate) fn stored(&self, topology: &TopologyCell) -> StoredUsers {
        StoredUsers::of(&topology.current()).or(&self.assumed.locked())
    }

    pub fn current(&self, topology: &TopologyCell, settings: &Settings) -> Arc<Users> {
        self.newest(topology, settings).users.clone()
    }
}

/// What the current users are derived from.
pub type UserSources<'a> = (&'a NodeUsers, &'a TopologyCell, &'a Settings);

/// One thread's cached reference to the users.
#[derive(Default)]
pub struct UsersReader(RefCell<VersionedReader<UserSet>>);

impl UsersReader {
    /// The version of the current users. Costs three atomic loads while nothing changes.
    #[inline]
    pub fn version(&self, sources: UserSources) -> u64 {
        self.read(sources, |set| set.version)
    }

    /// Whether a live import keeps other clients from writing.
    pub fn is_importing(&self, sources: UserSources) -> bool {
        self.read(sources, |set| set.is_importing)
    }

    pub fn users(&self, sources: UserSources) -> Arc<Users> {
        self.read(sources, |set| set.users.clone())
    }

    #[inline]
    fn read<T>(&self, sources: UserSources, get: impl FnOnce(&UserSet) -> T) -> T {
        let (users, topology, settings) = sources;
        let load = || users.newest(topology, settings);
        get(self
            .0
            .borrow_mut()
            .at(users.source_version(topology, settings), load))
    }
}

/// Turns ACL SETUSER or DELUSER into the meta command, if anything changes, and the reply to send
/// once it is applied. `password` is this node's `requirepass`.
pub fn change(
    topology: &Topology,
    password: &str,
    hashing: &Hashing,
    args: &OwnedArgs,
) -> (Option<MetaCommand>, Vec<u8>) {
    match StoredUsers::of(topology)
        .parse(password)
        .change(&args.as_args(), hashing)
    {
        Ok(change) => {
            let has_any = !change.items.is_empty();
            let command = MetaCommand::SetItems {
                map: MetadataKey::Users,
                based_on: topology.epoch,
                items: change.items,
            };
            (has_any.then_some(command), change.reply)
        }
        Err(error) => {
            let mut reply = Vec::new();
            error.write(&mut Reply::new(&mut reply, Proto::Resp2));
            (None, reply)
        }
    }
}

/// Gives a session its user's current permissions. False if the user is gone: close the connection.
pub fn apply_permissions(session: &mut Session, users: &Users) -> bool {
    let user = users.find(session.user_name());
    if let Some(user) = user {
        session.speak_as(user);
        // A session that has not logged in is `default`.
        session.authenticated |= user.is_open();
    }
    user.is_some()
}

/// Checks a login that was made without the metadata lease against `users`, which the lease confirms. False if the user has
/// changed: close the connection.
pub fn confirm_login(session: &mut Session, users: &Users) -> bool {
    let (before, name) = (session.unconfirmed.take(), session.user_name());
    let is_same = before.is_none_or(|it| it.has_same_login(users, name));
    is_same || !session.authenticated || users.find(name).is_some_and(|it| it.is_open())
}

/// Whether the session's user may run a command. A denial is not logged.
pub(crate) fn may_call(session: &Session, command: &'static Registered, args: &Args) -> bool {
    let user = session.user.as_ref().filter(|_| session.is_limited);
    user.is_none_or(|user| user.check(command, args, session.database).is_ok())
}

#[cfg(test)]
mod tests;
