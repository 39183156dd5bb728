//! The cluster's users, and how ACL SETUSER, DELUSER and LOAD change them. Each user is stored as its rules, under its
//! name.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_protocol::Args;

use super::super::CommandError;
use super::file;
use super::merge::merged;
use super::password::{is_slow, Hashing};
use super::user::{refused, User};

/// The user of connections that have not logged in.
pub const DEFAULT_USER: &[u8] = b"default";

/// All users, always including `default`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
    keeps_default: bool,
    /// Whether `default` has this node's own password.
    has_own_password: bool,
}

impl Default for Users {
    fn default() -> Self {
        Self::new(std::iter::empty(), "")
    }
}

/// The change that a command makes to the users.
#[derive(Debug, PartialEq, Eq)]
pub struct UsersChange {
    /// The rules to store, by user name. `None` deletes the user.
    pub items: Vec<(String, Option<Vec<u8>>)>,
    /// The reply for the client.
    pub reply: Vec<u8>,
}

impl Users {
    /// Parses the stored users. `password` is that of `default`, unless that user is stored too.
    pub fn new<'a>(kept: impl Iterator<Item = (&'a str, &'a [u8])>, password: &str) -> Self {
        let mut users = Self::with_default(kept, || User::default_with(password));
        users.has_own_password = !users.keeps_default;
        users
    }

    /// The same, for a cluster-wide password of `default` that is known by its hash.
    pub fn with_hash<'a>(kept: impl Iterator<Item = (&'a str, &'a [u8])>, hash: &str) -> Self {
        Self::with_default(kept, || User::default_with_hash(hash))
    }

    fn with_default<'a>(
        kept: impl Iterator<Item = (&'a str, &'a [u8])>,
        default: impl FnOnce() -> User,
    ) -> Self {
        let users = kept.map(|(name, rules)| {
            let name = name_of(name);
            let user = User::from_rules(&name, rules);
            (name, Arc::new(user))
        });
        let mut by_name: BTreeMap<Vec<u8>, Arc<User>> = users.collect();
        let keeps_default = by_name.contains_key(DEFAULT_USER);
        let default = || Arc::new(default());
        by_name.entry(DEFAULT_USER.to_vec()).or_insert_with(default);
        Self {
            by_name,
            keeps_default,
            has_own_password: false,
        }
    }

    /// Whether the cluster stores the `default` user, in which case the nodes' `requirepass` is ignored.
    pub fn keeps_default(&self) -> bool {
        self.keeps_default
    }

    pub fn find(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// The first enabled user among these names.
    pub fn named_first(&self, names: &[Vec<u8>]) -> Option<&Arc<User>> {
        let mut users = names.iter().filter_map(|name| self.find(name));
        users.find(|user| user.is_on())
    }

    pub fn default_user(&self) -> &Arc<User> {
        &self.by_name[DEFAULT_USER]
    }

    /// All users, sorted by name.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Computes the change that a client's ACL SETUSER, DELUSER or LOAD makes. Slow if there are passwords.
    ///
    /// # Errors
    /// The error reply. Nothing changes in that case.
    pub fn change(&self, args: &Args, hashing: &Hashing) -> Result<UsersChange, CommandError> {
        let subcommand = args.get(1).unwrap_or_default().to_ascii_lowercase();
        match subcommand.as_slice() {
            b"setuser" if args.len() > 2 => {
                let (mut user, _) = self.set_user(args.at(2), args.from(3), hashing)?;
                user.leave_node(hashing);
                Ok(UsersChange {
                    items: vec![(kept_name(user.name()), Some(user.rules()))],
                    reply: b"+OK\r\n".to_vec(),
                })
            }
            b"deluser" => self.remove(args.from(2)),
            b"load" if args.len() == 3 => self.replace(args.at(2), hashing),
            _ => Err(CommandError::Syntax),
        }
    }

    /// The arguments of an ACL SETUSER or DELUSER with passwords replaced by hashes, for sending to other nodes. Slow
    /// if there are passwords.
    ///
    /// # Errors
    /// As for [`Users::change`]. Errors quote the client's original rules.
    pub fn without_passwords(
        &self,
        args: &Args,
        hashing: &Hashing,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        let is_setuser = args.len() > 2 && args.at(1).eq_ignore_ascii_case(b"setuser");
        if !is_setuser {
            self.change(args, hashing)?;
            return Ok(args.from(0).map(<[u8]>::to_vec).collect());
        }
        let (_, rules) = self.set_user(args.at(2), args.from(3), hashing)?;
        let words = args.from(0).take(3).map(<[u8]>::to_vec);
        Ok(words.chain(rules).collect())
    }

    /// The updated user, and the rules with passwords replaced by hashes.
    fn set_user<'a>(
        &self,
        name: &[u8],
        rules: impl Iterator<Item = &'a [u8]>,
        hashing: &Hashing,
    ) -> Result<(User, Vec<Vec<u8>>), CommandError> {
        if name
            .iter()
            .any(|byte| byte.is_ascii_whitespace() || *byte == 0)
        {
            return Err(CommandError::new(
                "ERR Usernames can't contain spaces or null characters",
            ));
        }
        let rules = merged(rules)?;
        let mut user = match self.find(name) {
            Some(known) => User::clone(known),
            None => User::new(name),
        };
        let done = user.change(&rules, hashing);
        let told = done.map_err(|(at, error)| refused(&rules[at], error))?;
        Ok((user, told))
    }

    /// The hashes to verify a login against, including slow ones. For an unknown user these are another user's, so that
    /// rejecting an unknown name takes as long as rejecting a wrong password.
    pub fn hashes_to_try(&self, name: &[u8]) -> &[String] {
        let has_slow = |user: &&Arc<User>| user.passwords().iter().any(|hash| is_slow(hash));
        let user = self.find(name).or_else(|| self.all().find(has_slow));
        user.map_or(&[], |user| user.passwords())
    }

    /// Whether any user has this password hash.
    pub fn knows_hash(&self, hash: &String) -> bool {
        self.all().any(|user| user.passwords().contains(hash))
    }

    /// Replaces all users with those in an ACL file. If the file omits `default`, that user is reset to its initial
    /// state.
    fn replace(&self, text: &[u8], hashing: &Hashing) -> Result<UsersChange, CommandError> {
        let read =
            file::read(text, hashing).map_err(|error| CommandError::new(format!("ERR {error}")))?;
        let is_gone = |user: &&Arc<User>| !read.iter().any(|new| new.name() == user.name());
        let gone = self.all().filter(is_gone);
        let gone = gone.map(|user| (kept_name(user.name()), None));
        let new = read.iter();
        let new = new.map(|user| (kept_name(user.name()), Some(user.rules())));
        Ok(UsersChange {
            items: gone.chain(new).collect(),
            reply: b"+OK\r\n".to_vec(),
        })
    }

    /// Whether a login that was checked against these users holds for `newer` ones. A change of this node's own
    /// `requirepass` ends no login.
    pub fn has_same_login(&self, newer: &Users, name: &[u8]) -> bool {
        name == DEFAULT_USER && self.has_own_password && newer.has_own_password
            || self.find(name) == newer.find(name)
    }

    fn remove<'a>(
        &self,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Result<UsersChange, CommandError> {
        let mut items = Vec::new();
        for name in names {
            if name == DEFAULT_USER {
                return Err(CommandError::new(
                    "ERR The 'default' user cannot be removed",
                ));
            }
            let item = (kept_name(name), None);
            if self.find(name).is_some() && !items.contains(&item) {
                items.push(item);
            }
        }
        let reply = format!(":{}\r\n", items.len()).into_bytes();
        Ok(UsersChange { items, reply })
    }
}

/// The storage key of a user. Names are arbitrary bytes and storage keys are text, so each byte becomes the character
/// with that code point.
pub fn kept_name(name: &[u8]) -> String {
    name.iter().copied().map(char::from).collect()
}

fn name_of(kept: &str) -> Vec<u8> {
    let bytes = kept.chars().map(|letter| u8::try_from(u32::from(letter)));
    bytes.map(|byte| byte.unwrap_or(b'?')).collect()
}

#[cfg(test)]
mod tests;
