//! A user: its credentials and its selectors. A call is allowed if any selector allows it.

use ringfort_protocol::Args;

use super::super::{CommandError, Registered};
use super::denied::Denied;
use super::http_right::HttpRight;
use super::key_rights::KeyRights;
use super::password::{self, sha256_hex, Hashing};
use super::rule_error::RuleError;
use super::selector::{RuleOrigin, Selector, WantedCall};

/// A node's `requirepass`, which is the password of `default` until the cluster stores that user.
#[derive(Clone, PartialEq, Eq)]
struct NodePassword(String);

impl std::fmt::Debug for NodePassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(redacted)")
    }
}

/// A user and its permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Vec<u8>,
    is_on: bool,
    /// `nopass`: any password is accepted.
    is_open: bool,
    /// Stored only for display: RESTORE payloads are always validated.
    skips_sanitizing: bool,
    /// Password hashes, in the order in which they were added.
    passwords: Vec<String>,
    /// The plaintext of the first hash, if only this node knows that password.
    of_node: Option<NodePassword>,
    /// The root selector, followed by those given in parentheses.
    selectors: Vec<Selector>,
    /// Its name and permissions, serialized for scripts, which also run on other nodes. `None` if it is unrestricted.
    rights: Option<Box<[u8]>>,
}

/// The selectors that allow a call; see [`User::found_keys`].
pub struct FoundKeyRights(Vec<Selector>);

impl FoundKeyRights {
    pub fn reads(&self, key: &[u8]) -> bool {
        self.0.iter().any(|it| it.reads_key(key))
    }

    /// Whether it may read all keys with one of these prefixes, and with `writes` also write them.
    pub fn covers(&self, prefixes: &[Vec<u8>], writes: bool) -> bool {
        prefixes
            .iter()
            .all(|prefix| self.0.iter().any(|it| it.covers_prefix(prefix, writes)))
    }
}

impl User {
    /// A user without any permissions.
    pub fn new(name: &[u8]) -> Self {
        let mut user = Self {
            name: name.to_vec(),
            is_on: false,
            is_open: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            of_node: None,
            selectors: vec![nothing()],
            rights: None,
        };
        user.note_rights();
        user
    }

    /// The unmodified `default` user, which new connections use. `password` is the node's, or empty for none.
    pub fn default_with(password: &str) -> Self {
        let mut user = Self::default_without_password();
        match password {
            "" => user.is_open = true,
            password => {
                user.passwords.push(sha256_hex(password.as_bytes()));
                user.of_node = Some(NodePassword(password.into()));
            }
        }
        user
    }

    /// The same with a cluster-wide password, of which this node needs only the hash.
    pub fn default_with_hash(hash: &str) -> Self {
        let mut user = Self::default_without_password();
        user.add_hash(hash.into());
        user
    }

    fn default_without_password() -> Self {
        let mut user = Self::new(super::DEFAULT_USER);
        for rule in ["on", "allkeys", "allchannels", "allcommands"] {
            let done = user.apply(rule.as_bytes(), RuleOrigin::Given);
            done.expect("it is a rule");
        }
        user.note_rights();
        user
    }

    /// Applies rules whose selectors are already `merged`. Returns the same rules with passwords replaced by hashes, so
    /// that other nodes can make the same change. Slow if there are passwords.
    ///
    /// # Errors
    /// The index and error of the first invalid rule. Earlier rules may have been applied.
    pub fn change(
        &mut self,
        merged: &[Vec<u8>],
        hashing: &Hashing,
    ) -> Result<Vec<Vec<u8>>, (usize, RuleError)> {
        let mut told = Vec::new();
        for (at, rule) in merged.iter().enumerate() {
            let done = match &rule[..] {
                [b'>', password @ ..] => {
                    told.extend(self.add_password(password, hashing));
                    Ok(())
                }
                [b'<', password @ ..] => self
                    .remove_password(password)
                    .map(|hash| told.push(format!("!{hash}").into_bytes())),
                rule => self
                    .apply(rule, RuleOrigin::Given)
                    .map(|()| told.push(rule.to_vec())),
            };
            done.map_err(|error| (at, error))?;
        }
        self.note_rights();
        Ok(told)
    }

    /// Prepares the user for storage in the cluster, including the password that was local to this node.
    pub(super) fn leave_node(&mut self, hashing: &Hashing) {
        if let Some(NodePassword(password)) = self.of_node.take() {
            if self.passwords.contains(&sha256_hex(password.as_bytes())) {
                self.add_password(password.as_bytes(), hashing);
            }
        }
    }

    /// Parses the output of [`User::rules`], or the permissions in [`User::rights`]. Damaged rules grant nothing.
    pub fn from_rules(name: &[u8], rules: &[u8]) -> Self {
        let mut user = Self::new(name);
        let merged = super::merge::merged(rules.split(|byte| *byte == b' '));
        let taken = merged.is_ok_and(|merged| {
            let mut rules = merged.iter();
            rules.all(|rule| user.apply(rule, RuleOrigin::Kept).is_ok())
        });
        if !taken {
            tracing::error!(
                user = %user.name_text(),
                "ACL rules are damaged; the user has no permissions until they are set again"
            );
            return Self::new(name);
        }
        user.note_rights();
        user
    }

    fn apply(&mut self, rule: &[u8], origin: RuleOrigin) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"nopass" => (self.is_open, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.is_open, self.passwords) = (false, Vec::new()),
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" => *self = Self::new(&std::mem::take(&mut self.name)),
            _ => match rule {
                [b'#', hash @ ..] => self.add_hash(password::checked(hash)?),
                [b'!', hash @ ..] => self.remove_hash(&password::checked(hash)?)?,
                [b'(', rules @ .., b')'] => {
                    let mut selector = nothing();
                    let mut rules = rules.split(u8::is_ascii_whitespace);
                    rules.try_for_each(|rule| selector.apply(rule, origin))?;
                    self.selectors.push(selector);
                }
                rule => self.selectors[0].apply(rule, origin)?,
            },
        }
        Ok(())
    }

    /// Adds a password, and returns equivalent rules that contain only hashes.
    fn add_password(&mut self, password: &[u8], hashing: &Hashing) -> Vec<Vec<u8>> {
        let hash = hashing.hash(&self.name, password, &self.passwords);
        let mut told = vec![format!("#{hash}").into_bytes()];
        // Replace a different hash of the same password.
        if let Some(old) = password::find_other(&self.passwords, password, &hash) {
            self.passwords.retain(|known| *known != old);
            // A node-local hash is not known to the other nodes, which have their own.
            if self.of_node.is_none() {
                told.push(format!("!{old}").into_bytes());
            }
        }
        self.add_hash(hash);
        told
    }

    fn add_hash(&mut self, hash: String) {
        self.is_open = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    /// Removes a password and returns its hash.
    fn remove_password(&mut self, password: &[u8]) -> Result<String, RuleError> {
        let hash = password::find_other(&self.passwords, password, "");
        let hash = hash.ok_or(RuleError::NoSuchPassword)?;
        self.remove_hash(&hash)?;
        Ok(hash)
    }

    fn remove_hash(&mut self, hash: &str) -> Result<(), RuleError> {
        let before = self.passwords.len();
        self.passwords.retain(|known| known != hash);
        match self.passwords.len() < before {
            true => Ok(()),
            false => Err(RuleError::NoSuchPassword),
        }
    }

    fn note_rights(&mut self) {
        let has_all = self.selectors.iter().any(Selector::has_all);
        self.rights = (!has_all).then(|| {
            [&self.name, &b"\n"[..], &self.written_rights()]
                .concat()
                .into()
        });
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The name as text, for messages and logs.
    pub fn name_text(&self) -> String {
        String::from_utf8_lossy(&self.name).into_owned()
    }

    /// Whether it is unrestricted, so that its commands need no ACL checks.
    pub fn may_all(&self) -> bool {
        self.rights.is_none()
    }

    /// The serialized permissions that scripts carry; `None` if it is unrestricted.
    pub fn rights(&self) -> Option<&[u8]> {
        self.rights.as_deref()
    }

    /// Parses the output of [`User::rights`].
    pub fn from_rights(rights: &[u8]) -> Self {
        // Neither a name nor a rule can contain a newline.
        let end = rights.iter().position(|byte| *byte == b'\n');
        let (name, rules) = rights.split_at(end.unwrap_or(0));
        Self::from_rules(name, rules.get(1..).unwrap_or_default())
    }

    /// Whether it is enabled and needs no password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.is_open
    }

    /// Whether it has `nopass`, regardless of whether it is enabled.
    pub fn has_no_password(&self) -> bool {
        self.is_open
    }

    /// Whether it is enabled for logins.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether it may make a call in this database.
    ///
    /// # Errors
    /// The missing permission.
    #[inline]
    pub fn check(
        &self,
        command: &'static Registered,
        args: &Args,
        database: u16,
    ) -> Result<(), Denied> {
        let call = WantedCall {
            command,
            args,
            database,
        };
        let mut worst = match self.selectors[0].check(call) {
            Ok(()) => return Ok(()),
            Err(denied) => denied,
        };
        for selector in &self.selectors[1..] {
            match selector.check(call) {
                Ok(()) => return Ok(()),
                Err(denied) => worst = worst.max(denied),
            }
        }
        Err(worst)
    }

    /// A faster checker for a series of single-key calls.
    #[inline]
    pub fn key_rights(&self, database: u16) -> KeyRights<'_> {
        KeyRights::new(self, &self.selectors[0], database)
    }

    /// Whether it has this HTTP permission.
    pub fn may_by_http(&self, right: HttpRight) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|selector| selector.allows_by_http(right))
    }

    /// Whether it may make backups, which contain all data.
    pub fn may_back_up(&self) -> bool {
        self.selectors.iter().any(Selector::allows_backup)
    }

    /// Whether it may read a key by HTTP.
    pub fn may_browse(&self, key: &[u8], database: u16) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|selector| selector.allows_browsing(key, database))
    }

    /// Whether it may read every key of a database by HTTP.
    pub fn may_browse_all(&self, database: u16) -> bool {
        let may = |it: &Selector| it.reads_all_keys() && it.allows_browsing(b"", database);
        self.selectors.iter().any(may)
    }

    /// Whether it may run a command and read any key that the command may reach (SORT with BY or GET).
    pub fn reads_all_keys(&self, command: &'static Registered, args: &Args, database: u16) -> bool {
        let call = WantedCall {
            command,
            args,
            database,
        };
        let may = |selector: &Selector| selector.reads_all_keys() && selector.check(call).is_ok();
        self.selectors.iter().any(may)
    }

    /// Its key permissions in a call that finds its keys while it runs.
    pub fn found_keys(
        &self,
        command: &'static Registered,
        args: &Args,
        database: u16,
    ) -> FoundKeyRights {
        let call = WantedCall {
            command,
            args,
            database,
        };
        let allowing = self.selectors.iter().filter(|it| it.check(call).is_ok());
        FoundKeyRights(allowing.cloned().collect())
    }

    /// Whether it may stay subscribed to a channel, or to a pattern.
    pub fn may_hear(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|selector| selector.allows_channel(name, is_pattern))
    }

    /// `on`, `nopass` and the like, as ACL GETUSER lists them.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.is_open.then_some("nopass"));
        flags.push(match self.skips_sanitizing {
            true => "skip-sanitize-payload",
            false => "sanitize-payload",
        });
        flags
    }

    /// Hashes of its passwords.
    pub fn passwords(&self) -> &[String] {
        &self.passwords
    }

    /// The permissions of each selector as ACL GETUSER shows them: commands, keys, channels, databases.
    pub fn selectors(
        &self,
    ) -> impl ExactSizeIterator<Item = (String, Vec<u8>, Vec<u8>, Option<String>)> + '_ {
        self.selectors.iter().map(Selector::shown)
    }

    /// The rules that follow `user NAME ` in ACL LIST.
    pub fn rules(&self) -> Vec<u8> {
        let mut rules = self.flags().join(" ").into_bytes();
        for password in &self.passwords {
            rules.extend_from_slice(b" #");
            rules.extend_from_slice(password.as_bytes());
        }
        rules.push(b' ');
        rules.extend(self.written_rights());
        rules
    }

    fn written_rights(&self) -> Vec<u8> {
        let mut rules = self.selectors[0].written();
        for selector in &self.selectors[1..] {
            rules.extend_from_slice(b" (");
            rules.extend(selector.written());
            rules.push(b')');
        }
        rules
    }
}

/// A selector without permissions.
fn nothing() -> Selector {
    let mut selector = Selector::default();
    selector
        .apply(b"-@all", RuleOrigin::Given)
        .expect("it is a rule");
    selector
}

/// The error of ACL SETUSER for a rule.
pub(super) fn refused(rule: &[u8], error: RuleError) -> CommandError {
    CommandError::new(format!(
        "ERR Error in ACL SETUSER modifier '{}': {}",
        String::from_utf8_lossy(rule),
        error.text()
    ))
}
