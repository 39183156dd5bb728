//! One user: how it logs in, and what it may do by any of its selectors.

use ringfort_protocol::Args;

use super::super::{CommandError, Registered};
use super::denied::Denied;
use super::http_right::HttpRight;
use super::key_rights::KeyRights;
use super::password::{self, sha256_hex, Hashing};
use super::rule_error::RuleError;
use super::selector::{RuleOrigin, Selector, WantedCall};

/// `requirepass` of a node: the password of `default` until the cluster keeps that user.
#[derive(Clone, PartialEq, Eq)]
struct NodePassword(String);

impl std::fmt::Debug for NodePassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(redacted)")
    }
}

/// A user with its rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Vec<u8>,
    is_on: bool,
    /// Any password will do.
    is_open: bool,
    /// Kept for those who ask: what RESTORE is given is always checked.
    skips_sanitizing: bool,
    /// Hashes, in the order in which they came.
    passwords: Vec<String>,
    /// What the first of them stands for, where only this node knows it.
    of_node: Option<NodePassword>,
    /// The user's own one, and those in parentheses.
    selectors: Vec<Selector>,
    /// Its name and rights for scripts, which run on other nodes too; none where it may do everything.
    rights: Option<Box<[u8]>>,
}

impl User {
    /// One that can do nothing.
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

    /// The user of all who have not said who they are, as long as nobody has changed it. `password`: that of the node, or none.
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

    /// The same with a password that all nodes have, of which this one need not know more than the hash.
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

    /// Changes the user by rules. `merged`: with selectors in one piece. Gives the same rules with hashes in the place of passwords, for those who are to
    /// change the user alike. Takes long where there are passwords.
    ///
    /// # Errors
    /// The first rule that is none, with its number. Some may have been applied.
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

    /// The cluster keeps this user from now on, and with it the password that was the node's.
    pub(super) fn leave_node(&mut self, hashing: &Hashing) {
        if let Some(NodePassword(password)) = self.of_node.take() {
            if self.passwords.contains(&sha256_hex(password.as_bytes())) {
                self.add_password(password.as_bytes(), hashing);
            }
        }
    }

    /// Reads what [`User::rules`] has written, or the rights of [`User::rights`]. What is damaged gives no right.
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

    /// Gives the rules that do the same without the password.
    fn add_password(&mut self, password: &[u8], hashing: &Hashing) -> Vec<Vec<u8>> {
        let hash = hashing.hash(&self.name, password, &self.passwords);
        let mut told = vec![format!("#{hash}").into_bytes()];
        // The same password, kept in another way.
        if let Some(old) = password::find_other(&self.passwords, password, &hash) {
            self.passwords.retain(|known| *known != old);
            // Others know their own one.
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

    /// Gives its hash.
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

    /// For whatever a person reads.
    pub fn name_text(&self) -> String {
        String::from_utf8_lossy(&self.name).into_owned()
    }

    /// Whether its connections need not be asked what they do.
    pub fn may_all(&self) -> bool {
        self.rights.is_none()
    }

    /// What scripts take along; none where it may do everything.
    pub fn rights(&self) -> Option<&[u8]> {
        self.rights.as_deref()
    }

    /// Reads what [`User::rights`] has given.
    pub fn from_rights(rights: &[u8]) -> Self {
        // A name has no end of a line, and no rule has one either.
        let end = rights.iter().position(|byte| *byte == b'\n');
        let (name, rules) = rights.split_at(end.unwrap_or(0));
        Self::from_rules(name, rules.get(1..).unwrap_or_default())
    }

    /// Whether everybody is let in without a password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.is_open
    }

    /// Whether it has no password at all, be it on or off.
    pub fn has_no_password(&self) -> bool {
        self.is_open
    }

    /// Whether anybody may log in as this user at all.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether it may make a call in this database.
    ///
    /// # Errors
    /// What it has no right to.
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

    /// The same for many calls of one key, one upon the other.
    #[inline]
    pub fn key_rights(&self, database: u16) -> KeyRights<'_> {
        KeyRights::new(self, &self.selectors[0], database)
    }

    /// Whether it may do by HTTP what this right is for.
    pub fn may_by_http(&self, right: HttpRight) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|selector| selector.allows_by_http(right))
    }

    /// Whether it may make backups, which hold everything.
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

    /// Whether it may run a command and read whatever key that leads to (SORT with BY or GET).
    pub fn reads_all_keys(&self, command: &'static Registered, args: &Args, database: u16) -> bool {
        let call = WantedCall {
            command,
            args,
            database,
        };
        let may = |selector: &Selector| selector.reads_all_keys() && selector.check(call).is_ok();
        self.selectors.iter().any(may)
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

    /// The rights of each selector as ACL GETUSER shows them: commands, keys, channels, databases.
    pub fn selectors(
        &self,
    ) -> impl ExactSizeIterator<Item = (String, Vec<u8>, Vec<u8>, Option<String>)> + '_ {
        self.selectors.iter().map(Selector::shown)
    }

    /// All that is behind `user NAME ` in ACL LIST.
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

/// A selector without rights.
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
