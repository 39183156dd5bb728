//! A fast ACL check for a series of single-key commands. The next command is usually allowed by the same rule as the
//! previous one, which takes one comparison to verify. The result is always the same as that of [`User::check`].

use ringfort_protocol::Args;
use ringfort_store::word;

use super::super::Registered;
use super::pattern::{KeyRule, PatternStart};
use super::selector::Selector;
use super::User;

/// The cached permissions of one user in one database.
pub struct KeyRights<'a> {
    user: &'a User,
    database: u16,
    /// One bit per command that is allowed with the keys of `rule`. Empty if the full check is needed.
    commands: &'a [u64],
    selector: &'a Selector,
    /// The rule that last allowed a key: its prefix, and the full rule in case the prefix is not conclusive.
    start: PatternStart,
    rule: Option<&'a KeyRule>,
}

impl<'a> KeyRights<'a> {
    pub(super) fn new(user: &'a User, selector: &'a Selector, database: u16) -> Self {
        let (commands, start) = selector.first_rule(database);
        Self {
            user,
            database,
            commands,
            selector,
            start,
            rule: None,
        }
    }

    /// Whether the user may make this call.
    #[inline]
    pub fn allow(&mut self, command: &'static Registered, args: &Args) -> bool {
        let Some((at, access)) = command.one_key(args) else {
            return self.looks(command, args);
        };
        let key = args.at(at);
        let start = word(&key[..key.len().min(8)]);
        let commands = self.commands.get(command.rights / 64);
        let has_command = commands.is_some_and(|bits| bits >> (command.rights % 64) & 1 != 0);
        let has_key = || {
            let fits = || self.rule.is_some_and(|rule| rule.allows(key, start));
            self.start.may_fit(start, access) && (self.start.fits(key) || fits())
        };
        has_command && (has_key() || self.finds(key, start, access)) || self.looks(command, args)
    }

    /// Finds and caches the rule that allows a key.
    fn finds(&mut self, key: &[u8], start: u64, access: u8) -> bool {
        let found = self.selector.rule_for(key, start, access);
        if let Some((start, rule)) = found {
            (self.start, self.rule) = (start, Some(rule));
        }
        found.is_some()
    }

    #[inline(never)]
    fn looks(&self, command: &'static Registered, args: &Args) -> bool {
        self.user.check(command, args, self.database).is_ok()
    }
}
