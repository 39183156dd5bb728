//! `rename-command`: the command names that a node's clients use. Names are translated on arrival; the log and other
//! nodes always see the names in the command table.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_settings::{RenamedCommand, Startup};

use crate::framework::spec::Flags;
use crate::{items, registry, Host, Registered};

/// The names that differ from the command table.
#[derive(Clone, Default)]
pub struct CommandNames {
    /// Keyed by lowercase name. `None` means that the name is disabled.
    changed: HashMap<Vec<u8>, Option<&'static Registered>>,
    /// The same mapping, serialized for a script's terms; see [`CommandNames::text`].
    text: Vec<u8>,
}

impl CommandNames {
    /// Applies the renames in the given order.
    ///
    /// # Errors
    /// Redis' message if the old name is unknown or the new one is taken. It never reveals the new name.
    pub fn new(renamed: &[RenamedCommand]) -> Result<Self, String> {
        let mut names = Self::default();
        for RenamedCommand { old, new } in renamed {
            let command = names.find(old.as_bytes());
            let command =
                command.ok_or_else(|| format!("No such command in rename-command: '{old}'"))?;
            names.change(old, None);
            if !new.is_empty() {
                if names.find(new.as_bytes()).is_some() {
                    return Err(format!("Target command name already exists, for '{old}'"));
                }
                names.change(new, Some(command));
            }
        }
        names.text = names.written();
        names.disable_memcached_forms();
        Ok(names)
    }

    /// memcached clients cannot use a new name, so they lose the internal commands that stand for a changed one.
    fn disable_memcached_forms(&mut self) {
        let forms = items::COMMANDS.iter();
        for form in forms.filter(|it| !it.flags.has(Flags::RESTORES)) {
            if (form.stands_for).is_some_and(|name| self.changes(name.as_bytes())) {
                self.change(form.name, None);
            }
        }
    }

    /// The names of a node, or `None` if it renames no command.
    pub fn of(startup: &Startup) -> Option<Self> {
        let renamed = &startup.renamed_commands;
        // The renames were validated at startup.
        (!renamed.is_empty()).then(|| Self::new(renamed).unwrap_or_default())
    }

    /// Like [`CommandNames::of`], but defaults to the names in the command table.
    pub(crate) fn here(host: &dyn Host) -> Self {
        Self::of(host.settings().startup()).unwrap_or_default()
    }

    /// Whether a command can be called at all.
    pub(crate) fn has(&self, command: &'static Registered) -> bool {
        let is_it = |named: &Option<&'static Registered>| {
            named.is_some_and(|named| std::ptr::eq(named, command))
        };
        !self.changes(command.command.name.as_bytes()) || self.changed.values().any(is_it)
    }

    fn change(&mut self, name: &str, command: Option<&'static Registered>) {
        self.changed
            .insert(name.to_ascii_lowercase().into_bytes(), command);
    }

    /// Whether `rename-command` has changed the meaning of a name.
    pub fn changes(&self, name: &[u8]) -> bool {
        self.changed.contains_key(&*name.to_ascii_lowercase())
    }

    /// Looks up a command by the name that clients use.
    pub fn find(&self, name: &[u8]) -> Option<&'static Registered> {
        match self.changed.get(&*name.to_ascii_lowercase()) {
            Some(changed) => *changed,
            None => registry()
                .find(name)
                .filter(|found| !found.command.flags.has(Flags::INTERNAL)),
        }
    }

    /// The arguments with the command name translated to the table's name, or `None` if no translation is needed.
    pub fn translated(&self, args: &Args) -> Option<OwnedArgs> {
        let name = args.get(0)?;
        let name = match self.changed.get(&*name.to_ascii_lowercase())? {
            Some(meant) => meant.command.name.as_bytes().to_vec(),
            // No command name contains a NUL, and error messages print only the part before it.
            None => {
                let known = registry().find(name).and_then(|it| it.command.stands_for);
                [known.map_or(name, str::as_bytes), b"\0"].concat()
            }
        };
        Some(OwnedArgs::new(std::iter::once(&*name).chain(args.from(1))))
    }

    /// The arguments with the command name that this node's clients use, for display. `None` if that is the table's
    /// name.
    pub fn as_called(&self, args: &Args) -> Option<OwnedArgs> {
        let name = args.get(0)?;
        let is_it = |named: &Option<&'static Registered>| {
            named.is_some_and(|named| named.command.name.as_bytes().eq_ignore_ascii_case(name))
        };
        let (called, _) = self.changed.iter().find(|(_, named)| is_it(named))?;
        Some(OwnedArgs::new(
            std::iter::once(&called[..]).chain(args.from(1)),
        ))
    }

    /// The serialized mapping, which goes into a script's terms because the script also runs on other nodes. Names are
    /// hex-encoded, since they may contain any character.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    fn written(&self) -> Vec<u8> {
        let digits =
            |name: &[u8]| -> String { name.iter().map(|byte| format!("{byte:02x}")).collect() };
        let mut words: Vec<String> = self
            .changed
            .iter()
            .map(|(name, command)| {
                let meant = command.map_or("", |command| command.command.name);
                format!("{}:{meant}", digits(name))
            })
            .collect();
        // Sort, so that the serialized form is deterministic.
        words.sort_unstable();
        words.join(",").into_bytes()
    }

    /// Parses the output of [`CommandNames::text`]. Malformed entries map to no command.
    fn from_text(text: &[u8]) -> Self {
        let mut names = Self {
            text: text.to_vec(),
            ..Self::default()
        };
        for word in text.split(|&byte| byte == b',') {
            let colon = word.iter().position(|&byte| byte == b':');
            let (name, command) = word.split_at(colon.unwrap_or(word.len()));
            let digit = |byte: u8| (byte as char).to_digit(16).unwrap_or(0) as u8;
            let name = name
                .chunks(2)
                .map(|pair| digit(pair[0]) << 4 | pair.get(1).map_or(0, |&low| digit(low)));
            let command = registry().find(command.get(1..).unwrap_or_default());
            names.changed.insert(name.collect(), command);
        }
        names
    }
}

thread_local! {
    /// The last parsed mapping: all scripts from one node carry the same text.
    static KEPT: RefCell<Rc<CommandNames>> = RefCell::default();
}

/// The command names for a script whose terms contain `text`.
pub(crate) fn of_script(text: &[u8]) -> Rc<CommandNames> {
    KEPT.with_borrow_mut(|kept| {
        if kept.text != text {
            *kept = Rc::new(CommandNames::from_text(text));
        }
        kept.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(pairs: &[(&str, &str)]) -> Result<CommandNames, String> {
        let renamed = pairs.iter().map(|(old, new)| RenamedCommand {
            old: old.to_string(),
            new: new.to_string(),
        });
        CommandNames::new(&renamed.collect::<Vec<_>>())
    }

    fn found(names: &CommandNames, name: &str) -> Option<&'static str> {
        names.find(name.as_bytes()).map(|found| found.command.name)
    }

    #[test]
    fn commands_are_renamed_one_after_the_other() {
        let pairs = [
            ("CONFIG", "a b"),
            ("flushall", ""),
            ("GET", "fetch"),
            ("SET", "get"),
            ("Fetch", "read"),
        ];
        let names = names(&pairs).unwrap();
        for names in [&names, &CommandNames::from_text(names.text())] {
            for (name, command) in [
                ("config", None),
                ("A B", Some("CONFIG")),
                ("FLUSHALL", None),
                ("get", Some("SET")),
                ("fetch", None),
                ("READ", Some("GET")),
                ("ping", Some("PING")),
                ("RF.EVICT", None),
            ] {
                assert_eq!(found(names, name), command, "{name}");
            }
            let args = OwnedArgs::new(["read", "k"]);
            let args = names.translated(&args.as_args()).unwrap();
            assert_eq!(args.as_args().at(0), b"GET");
            assert_eq!(args.as_args().at(1), b"k");
            let shown = names.as_called(&args.as_args()).unwrap();
            assert_eq!(
                shown.as_args().from(0).collect::<Vec<_>>(),
                [b"read", &b"k"[..]]
            );
            assert!(names
                .as_called(&OwnedArgs::new(["PING"]).as_args())
                .is_none());
            let args = OwnedArgs::new(["config", "k"]);
            let args = names.translated(&args.as_args()).unwrap();
            let error = registry().resolve(&args.as_args()).err().unwrap();
            let wanted = "ERR unknown command 'config', with args beginning with: 'k' ";
            assert_eq!(error, wanted);
            assert!(names
                .translated(&OwnedArgs::new(["ping"]).as_args())
                .is_none());
        }
    }

    #[test]
    fn what_cannot_be_renamed_is_refused_in_redis_words() {
        for (pairs, error) in [
            (
                &[("NOSUCH", "x")][..],
                "No such command in rename-command: 'NOSUCH'",
            ),
            (
                &[("GET", "set")],
                "Target command name already exists, for 'GET'",
            ),
            (
                &[("GET", ""), ("GET", "x")],
                "No such command in rename-command: 'GET'",
            ),
            (
                &[("RF.EVICT", "x")],
                "No such command in rename-command: 'RF.EVICT'",
            ),
        ] {
            assert_eq!(names(pairs).err().unwrap(), error);
        }
    }
}
