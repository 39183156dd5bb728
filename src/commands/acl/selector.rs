//! A selector: one set of permissions on commands, keys, channels and databases. The rules are kept as given, for
//! display, and are compiled to one bit per command.

use ringfort_protocol::Args;
use ringfort_settings::glob;
use ringfort_store::{canonical_int, word};

use super::super::{registry, Registered};
use super::denied::{Denied, DeniedWhat};
use super::http_right::HttpRight;
use super::pattern::{KeyRule, PatternStart, READS, WRITES};
use super::rule_error::RuleError;
use crate::framework::channels::ChannelUse;
use crate::framework::registry::{flags_in_call, for_each_key};
use crate::framework::spec::{Acl, Flags, KeyFlags};

/// A call to be checked.
#[derive(Clone, Copy)]
pub(super) struct WantedCall<'a> {
    pub command: &'static Registered,
    pub args: &'a Args<'a>,
    pub database: u16,
}

/// Whether rules come from a client or from storage. Stored rules for commands that this version does not know are
/// kept, but grant nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RuleOrigin {
    Given,
    Kept,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Selector {
    /// A bit for each [`Registered::id`].
    commands: Vec<u64>,
    has_all_commands: bool,
    /// A bit for each [`HttpRight`].
    http_rights: u8,
    /// Whether the rules start with `+@all`, which also allows commands added in later versions.
    begins_with_all: bool,
    /// The command rules after the initial `+@all` or `-@all`.
    rules: Vec<String>,
    /// Commands that are allowed with this first argument.
    first_args: Vec<(usize, Vec<u8>)>,
    has_all_keys: bool,
    keys: Vec<KeyRule>,
    /// The prefix of each rule in `keys`.
    key_starts: Vec<PatternStart>,
    has_all_channels: bool,
    channels: Vec<Vec<u8>>,
    /// `None` allows all databases.
    databases: Option<Vec<u16>>,
}

impl Selector {
    /// Applies one rule.
    pub fn apply(&mut self, rule: &[u8], origin: RuleOrigin) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            word @ (b"allkeys" | b"~*" | b"resetkeys") => {
                self.has_all_keys = word != b"resetkeys";
                self.keys.clear();
                self.key_starts.clear();
            }
            b"allchannels" | b"&*" => {
                (self.has_all_channels, self.channels) = (true, Vec::new());
            }
            b"resetchannels" => (self.has_all_channels, self.channels) = (false, Vec::new()),
            b"allcommands" | b"+@all" => self.reset_commands(true),
            b"nocommands" | b"-@all" => self.reset_commands(false),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(Vec::new()),
            lower => match rule[0] {
                b'~' | b'%' => self.add_keys(rule)?,
                b'&' => self.add_channels(&rule[1..])?,
                b'+' | b'-' => return self.apply_to_commands(lower, origin),
                _ => {
                    let numbers = lower.strip_prefix(b"db=").ok_or(RuleError::Syntax)?;
                    self.databases = Some(databases(numbers).ok_or(RuleError::Syntax)?);
                }
            },
        }
        Ok(())
    }

    fn reset_commands(&mut self, with_all: bool) {
        let words = registry().by_id.len().div_ceil(64);
        self.commands = vec![if with_all { u64::MAX } else { 0 }; words];
        (self.has_all_commands, self.begins_with_all) = (with_all, with_all);
        self.http_rights = if with_all { HttpRight::BITS } else { 0 };
        self.rules.clear();
        self.first_args.clear();
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.has_all_keys {
            return Err(RuleError::KeysBehindAll);
        }
        let (mut reads, mut writes) = (rule[0] == b'~', rule[0] == b'~');
        let mut at = 1;
        if rule[0] == b'%' {
            while let Some(&letter) = rule.get(at) {
                at += 1;
                match letter.to_ascii_uppercase() {
                    b'R' if !reads => reads = true,
                    b'W' if !writes => writes = true,
                    b'~' => break,
                    _ => return Err(RuleError::Syntax),
                }
            }
        }
        let text = &rule[at..];
        if !(reads || writes) || has_blanks(text) {
            return Err(RuleError::Syntax);
        }
        match self.keys.iter_mut().find(|known| known.text == text) {
            Some(known) => {
                known.reads |= reads;
                known.writes |= writes;
            }
            None => self.keys.push(KeyRule::new(text, reads, writes)),
        }
        self.key_starts = self.keys.iter().map(KeyRule::start).collect();
        Ok(())
    }

    fn add_channels(&mut self, text: &[u8]) -> Result<(), RuleError> {
        if self.has_all_channels {
            return Err(RuleError::ChannelsBehindAll);
        }
        if has_blanks(text) {
            return Err(RuleError::Syntax);
        }
        if !self.channels.iter().any(|known| known == text) {
            self.channels.push(text.to_vec());
        }
        Ok(())
    }

    /// `rule` is a lowercase command rule, such as `+get` or `-@read`.
    fn apply_to_commands(&mut self, rule: &[u8], origin: RuleOrigin) -> Result<(), RuleError> {
        let (allow, name) = (rule[0] == b'+', &rule[1..]);
        let done = match name.strip_prefix(b"@") {
            Some(category) => self.apply_to_category(category, allow),
            None if allow => self.allow(name),
            None => lookup(name)
                .ok_or(RuleError::Unknown)
                .map(|found| self.set_with_subcommands(found, false)),
        };
        match done {
            Err(RuleError::Unknown) if origin == RuleOrigin::Kept || is_only_in_redis(name) => {}
            done => done?,
        }
        let name = String::from_utf8_lossy(name).into_owned();
        let is_replaced = |known: &str| {
            let behind = known[1..].strip_prefix(name.as_str());
            behind.is_some_and(|behind| behind.is_empty() || behind.starts_with('|'))
        };
        self.rules.retain(|known| !is_replaced(known));
        self.rules.push(format!("{}{name}", char::from(rule[0])));
        Ok(())
    }

    fn apply_to_category(&mut self, name: &[u8], allow: bool) -> Result<(), RuleError> {
        let name = std::str::from_utf8(name).map_err(|_| RuleError::Unknown)?;
        let category = Acl::named(name).ok_or(RuleError::Unknown)?;
        for command in &registry().by_id {
            if command.command.categories().has(category) {
                self.set_with_subcommands(command, allow);
            }
        }
        let rights = HttpRight::ALL.iter();
        for right in rights.filter(|right| right.categories().has(category)) {
            match allow {
                true => self.http_rights |= right.bit(),
                false => {
                    self.http_rights &= !right.bit();
                    self.has_all_commands = false;
                }
            }
        }
        Ok(())
    }

    pub fn allows_by_http(&self, right: HttpRight) -> bool {
        self.http_rights & right.bit() != 0
    }

    /// Whether a key may be read by HTTP.
    pub fn allows_browsing(&self, key: &[u8], database: u16) -> bool {
        let databases = self.databases.as_ref();
        self.allows_by_http(HttpRight::Browse)
            && databases.is_none_or(|allowed| allowed.contains(&database))
            && (self.has_all_keys || self.allows_key(key, READS))
    }

    fn allow(&mut self, name: &[u8]) -> Result<(), RuleError> {
        let Some(bar) = name.iter().rposition(|byte| *byte == b'|') else {
            let found = lookup(name).ok_or(RuleError::Unknown)?;
            self.set_with_subcommands(found, true);
            return Ok(());
        };
        let (name_before, argument) = (&name[..bar], &name[bar + 1..]);
        let command = lookup(name_before).ok_or(RuleError::Unknown)?;
        match lookup(name) {
            _ if command.is_subcommand => return Err(RuleError::FirstArgOfSubcommand),
            _ if argument.is_empty() => return Err(RuleError::Syntax),
            Some(subcommand) => self.set(subcommand.id, true),
            None if command.subcommands.is_empty() => {
                self.first_args.push((command.id, argument.to_vec()));
            }
            // In Redis these commands have no subcommands, so any first argument is accepted.
            None if command.command.flags.has(Flags::OPAQUE) => {}
            None => return Err(RuleError::Unknown),
        }
        Ok(())
    }

    fn set_with_subcommands(&mut self, command: &Registered, allow: bool) {
        self.set(command.id, allow);
        self.first_args.retain(|(id, _)| *id != command.id);
        for subcommand in &command.subcommands {
            self.set(subcommand.id, allow);
        }
    }

    fn set(&mut self, id: usize, allow: bool) {
        let bit = 1 << (id % 64);
        match allow {
            true => self.commands[id / 64] |= bit,
            false => {
                self.commands[id / 64] &= !bit;
                self.has_all_commands = false;
            }
        }
    }

    /// Whether nothing is forbidden.
    pub fn has_all(&self) -> bool {
        self.has_all_commands
            && self.has_all_keys
            && self.has_all_channels
            && self.databases.is_none()
    }

    /// Whether a call is allowed.
    #[inline]
    pub fn check(&self, call: WantedCall) -> Result<(), Denied> {
        if self.databases.is_some() {
            self.check_databases(call)?;
        }
        if !self.may_run(call) {
            return Err(Denied::COMMAND);
        }
        if !self.has_all_keys {
            self.check_keys(call)?;
        }
        match self.has_all_channels || call.command.command.channels == ChannelUse::None {
            true => Ok(()),
            false => self.check_channels(call),
        }
    }

    #[inline]
    fn may_run(&self, call: WantedCall) -> bool {
        let id = call.command.rights;
        self.has_all_commands
            || self.commands[id / 64] & 1 << (id % 64) != 0
            || call.command.command.flags.has(Flags::NO_AUTH)
            || self.allows_first_arg(call)
    }

    #[cold]
    fn allows_first_arg(&self, call: WantedCall) -> bool {
        let Some(argument) = call.args.get(1) else {
            return false;
        };
        let mut allowed = self.first_args.iter();
        allowed
            .any(|(id, first)| *id == call.command.rights && first.eq_ignore_ascii_case(argument))
    }

    #[inline]
    fn check_keys(&self, call: WantedCall) -> Result<(), Denied> {
        let (command, args) = (call.command.command, call.args);
        if let Some((at, access)) = call.command.one_key(args) {
            let may = args.get(at).is_none_or(|key| self.allows_key(key, access));
            return if may { Ok(()) } else { Err(denied_key(at)) };
        }
        let mut denied = None;
        for_each_key(command, args, |at, flags| {
            if denied.is_none()
                && !self.allows_key(args.at(at), access_of(flags_in_call(args, flags)))
            {
                denied = Some(denied_key(at));
            }
        });
        denied.map_or(Ok(()), Err)
    }

    /// `access` is how the key is accessed, as a combination of [`READS`] and [`WRITES`].
    #[inline]
    fn allows_key(&self, key: &[u8], access: u8) -> bool {
        let start = word(&key[..key.len().min(8)]);
        self.rule_for(key, start, access).is_some()
    }

    /// The rule that allows a key, and its prefix. `start` holds the key's first bytes.
    #[inline]
    pub fn rule_for(&self, key: &[u8], start: u64, access: u8) -> Option<(PatternStart, &KeyRule)> {
        let mut starts = self.key_starts.iter().zip(&self.keys);
        let found = starts.find(|(known, rule)| {
            known.may_fit(start, access) && (known.fits(key) || rule.allows(key, start))
        });
        found.map(|(start, rule)| (*start, rule))
    }

    /// The initial state for [`super::KeyRights`]: the commands allowed in a database, and the prefix to try first.
    pub fn first_rule(&self, database: u16) -> (&[u64], PatternStart) {
        let databases = self.databases.as_ref();
        let has_database = databases.is_none_or(|allowed| allowed.contains(&database));
        let commands: &[u64] = if has_database { &self.commands } else { &[] };
        match self.has_all_keys {
            true => (commands, PatternStart::ALL),
            false => (commands, PatternStart::NONE),
        }
    }

    /// Whether it allows everything that a backup reads: every key of every database, the users and the settings.
    pub fn allows_backup(&self) -> bool {
        let rights = [HttpRight::Operate, HttpRight::Browse];
        self.databases.is_none()
            && self.reads_all_keys()
            && rights.into_iter().all(|right| self.allows_by_http(right))
    }

    /// Whether every key may be read.
    pub fn reads_all_keys(&self) -> bool {
        let is_all = |rule: &KeyRule| rule.reads && rule.text == b"*";
        self.has_all_keys || self.keys.iter().any(is_all)
    }

    /// Whether it allows reading the keys that start with `prefix`, and with `writes` also writing them.
    pub fn covers_prefix(&self, prefix: &[u8], writes: bool) -> bool {
        let covers =
            |rule: &KeyRule| rule.reads && (rule.writes || !writes) && rule.covers_prefix(prefix);
        self.has_all_keys || self.keys.iter().any(covers)
    }

    pub fn reads_key(&self, key: &[u8]) -> bool {
        self.has_all_keys || self.allows_key(key, READS)
    }

    fn check_channels(&self, call: WantedCall) -> Result<(), Denied> {
        let (used, args) = (call.command.command.channels, call.args);
        let count = match used {
            ChannelUse::None => 0,
            ChannelUse::First => 1,
            ChannelUse::Each | ChannelUse::EachPattern => args.len() - 1,
        };
        let is_pattern = used == ChannelUse::EachPattern;
        match (1..=count).find(|at| !self.allows_channel(args.at(*at), is_pattern)) {
            None => Ok(()),
            Some(at) => Err(Denied {
                what: DeniedWhat::Channel,
                at,
            }),
        }
    }

    /// A pattern is allowed only if it literally equals one of the rules.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let fits = |rule: &Vec<u8>| match is_pattern {
            true => rule == name,
            false => glob::matches(rule, name),
        };
        self.has_all_channels || self.channels.iter().any(fits)
    }

    /// Data commands need permission for the selected database, and for any database that they name.
    #[cold]
    fn check_databases(&self, call: WantedCall) -> Result<(), Denied> {
        let Some(allowed) = &self.databases else {
            return Ok(());
        };
        let denied = |at| {
            Err(Denied {
                what: DeniedWhat::Database,
                at,
            })
        };
        if call.command.full_name == "flushall" {
            return denied(0); // FLUSHALL needs all databases.
        }
        for at in databases_named(call) {
            let number = call.args.get(at).and_then(canonical_int);
            let number = number.and_then(|number| u16::try_from(number).ok());
            // The handler rejects invalid numbers.
            if number.is_some_and(|number| !allowed.contains(&number)) {
                return denied(at);
            }
        }
        match call.command.runs_on_groups && !allowed.contains(&call.database) {
            true => denied(0),
            false => Ok(()),
        }
    }

    /// The rules as ACL GETUSER shows them: commands, keys, channels, and databases if they are restricted.
    pub fn shown(&self) -> (String, Vec<u8>, Vec<u8>, Option<String>) {
        let mut commands = String::from(if self.begins_with_all {
            "+@all"
        } else {
            "-@all"
        });
        for rule in &self.rules {
            commands.push(' ');
            commands.push_str(rule);
        }
        let keys = match self.has_all_keys {
            true => b"~*".to_vec(),
            false => joined(self.keys.iter().map(KeyRule::written)),
        };
        let channels = match self.has_all_channels {
            true => b"&*".to_vec(),
            false => joined(self.channels.iter().map(|name| [b"&", &name[..]].concat())),
        };
        let databases = self.databases.as_ref().map(|numbers| match &numbers[..] {
            [] => "resetdbs".into(),
            numbers => {
                let numbers: Vec<String> = numbers.iter().map(u16::to_string).collect();
                format!("db={}", numbers.join(","))
            }
        });
        (commands, keys, channels, databases)
    }

    /// The rules that recreate this selector from a new one.
    pub fn written(&self) -> Vec<u8> {
        let (commands, keys, channels, databases) = self.shown();
        let channels = match self.has_all_channels {
            true => channels,
            false => joined([b"resetchannels".to_vec(), channels].into_iter()),
        };
        let databases = databases.unwrap_or_default().into_bytes();
        joined([keys, channels, databases, commands.into_bytes()].into_iter())
    }
}

/// The permissions needed for a key with these flags.
pub fn access_of(flags: KeyFlags) -> u8 {
    (u8::from(flags.has(KeyFlags::ACCESS)) * READS) | (u8::from(flags.changes()) * WRITES)
}

fn denied_key(at: usize) -> Denied {
    Denied {
        what: DeniedWhat::Key,
        at,
    }
}

/// Joins the non-empty parts with spaces.
fn joined(parts: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let parts: Vec<Vec<u8>> = parts.filter(|part| !part.is_empty()).collect();
    parts.join(&b' ')
}

fn has_blanks(text: &[u8]) -> bool {
    text.iter()
        .any(|byte| byte.is_ascii_whitespace() || *byte == 0)
}

fn databases(numbers: &[u8]) -> Option<Vec<u16>> {
    let numbers = numbers.split(|byte| *byte == b',');
    let numbers = numbers.map(|number| u16::try_from(canonical_int(number)?).ok());
    let mut numbers: Vec<u16> = numbers.collect::<Option<_>>()?;
    numbers.sort_unstable();
    numbers.dedup();
    Some(numbers)
}

/// The indexes of the arguments that name databases.
fn databases_named(call: WantedCall) -> Vec<usize> {
    match call.command.full_name.as_str() {
        "select" => vec![1],
        "swapdb" => vec![1, 2],
        "move" => vec![2],
        "copy" => {
            let is_word = |at: &usize| call.args.at(*at).eq_ignore_ascii_case(b"DB");
            // The option may be repeated.
            (3..call.args.len())
                .filter(is_word)
                .map(|at| at + 1)
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Whether a rule names a category or command of Redis 8 or Valkey that is missing here. Such a rule is kept and has no effect.
fn is_only_in_redis(name: &[u8]) -> bool {
    const CATEGORIES: [&str; 5] = ["@cms", "@cuckoo", "@tdigest", "@timeseries", "@topk"];
    const PREFIXES: [&str; 9] = [
        "_ft.",
        "cf.",
        "cms.",
        "ft._",
        "search.",
        "tdigest.",
        "timeseries.",
        "topk.",
        "ts.",
    ];
    // Named one by one, so that a misspelled rule for a supported FT command is still an error.
    const COMMANDS: &str = "blmovem himport bf.debug ft.add ft.config ft.del ft.dictadd ft.dictdel ft.dictdump ft.drop \
        ft.explain ft.explaincli ft.get ft.mget ft.profile ft.spellcheck ft.sugadd ft.sugdel ft.sugget ft.suglen \
        ft.synadd ft.syndump ft.synupdate";
    let name = String::from_utf8_lossy(name);
    let command = name.split('|').next().unwrap_or_default();
    let is_known = CATEGORIES.contains(&&*name)
        || PREFIXES.iter().any(|it| name.starts_with(it))
        || COMMANDS.split(' ').any(|it| it == command);
    is_known
        && name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"@._-|".contains(&it))
}

/// Looks up a command by a name like `get` or `config|get`. Internal commands are excluded.
fn lookup(name: &[u8]) -> Option<&'static Registered> {
    let mut names = name.splitn(2, |byte| *byte == b'|');
    let found = registry().find(names.next()?)?;
    let found = match names.next() {
        None => found,
        Some(name) => {
            let mut subcommands = found.subcommands.iter().copied();
            subcommands.find(|sub| sub.command.name.as_bytes().eq_ignore_ascii_case(name))?
        }
    };
    (!found.command.flags.has(Flags::INTERNAL)).then_some(found)
}
