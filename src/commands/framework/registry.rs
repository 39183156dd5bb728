//! Finds commands by name, and keys among arguments. Built once from the families' tables.

use crate::steps::StepKind;
use std::sync::LazyLock;

use ringfort_protocol::Args;
use ringfort_store::word;

use super::spec::{Begin, Command, CommandFamily, Find, Flags, KeyFlags, KeySpec, Run};
use crate::acl::access_of;
use crate::{declared_commands, Call};

/// A command and the properties that the registry derives for it.
pub struct Registered {
    pub command: &'static Command,
    /// Dense number, for per-command counters; not stable over versions, never stored.
    pub id: usize,
    /// Lower case, as Redis prints it: `getdel`, `config|get`.
    pub full_name: String,
    pub subcommands: Vec<&'static Registered>,
    /// Whether a call has the container's name before the command's own (`CONFIG GET`).
    pub is_subcommand: bool,
    /// The argument index of the key, if the command has exactly one.
    pub single_key: Option<usize>,
    /// How that key is accessed, unless that depends on options; see [`Registered::one_key`].
    access: Option<u8>,
    /// The argument index of the first key, if it is fixed. Allows the lookup to start early.
    pub first_key: Option<usize>,
    /// Cached because every call needs them: [`Command::is_write`], [`Command::runs_on_groups`].
    pub is_write: bool,
    pub runs_on_groups: bool,
    /// Whether it may block on its keys.
    pub may_wait: bool,
    /// Whether the group's leader handles it specially: it may block, is answered from the node's own state, or
    /// wraps another command.
    pub is_special: bool,
    /// Whether it runs a script or a function that may write.
    pub is_writing_script: bool,
    /// That, or a transaction that writes and so may contain scripts.
    pub may_log_scripts: bool,
    /// Whether it is a write that returns what it leaves in place, as often as the call names it.
    pub repeats_values: bool,
    /// Set if it is a step of a transaction between groups.
    pub step: Option<StepKind>,
    /// Whether it stands for a write that was uploaded in parts.
    pub is_assembly: bool,
    /// Whether it works on a single key and can be routed to that key's group with no further checks.
    pub is_simple: bool,
    /// Whether it only reads the keys that it names, in one database.
    pub reads_named_keys: bool,
    /// The id of the command whose ACL permissions apply: its own, or that of the command it stands for.
    pub rights: usize,
    /// Whether older nodes may not support it; see [`Command::semantics`].
    pub is_new: bool,
    /// Whether every call must pass the gate: it is new, is for debugging, or takes patterns.
    pub is_gated: bool,
    /// See [`patterns`](super::patterns).
    pub patterns_from: Option<usize>,
    /// Whether it is refused when memory is full.
    pub takes_memory: bool,
    /// Whether it may [add data](super::growth) to another database than the selected one.
    pub may_grow_elsewhere: bool,
    /// Whether it usually accesses memory outside its key's table entry.
    pub reaches_far: bool,
    /// Whether it usually reads far into a string value, not just its start.
    pub reads_strings_far: bool,
    /// Whether it only removes data, and so is a no-op if none of its keys exists.
    pub only_takes: bool,
    /// The minimum argument count at which it may be a no-op, because of `only_takes` or [`Command::leaves`].
    pub may_idle_from: usize,
    /// Whether the name alone resolves it: it has no subcommands and is not a container.
    is_plain: bool,
    name: Name,
    /// As in [`Slot`].
    letters: u64,
}

/// Internal commands that wrap another one, which the group's leader runs instead.
const UNWRAPPED_BY_LEADER: [&str; 2] = ["RF.AFTER", "RF.DELEGATE"];

/// All commands, ordered by table.
pub struct Registry {
    pub commands: Vec<&'static Registered>,
    /// Commands and subcommands by id.
    pub by_id: Vec<&'static Registered>,
    /// Open addressing by [`Name::slot`].
    slots: Box<[Option<Slot>; SLOTS]>,
}

/// The size of the name hash table: a power of two well above the number of commands.
const SLOTS: usize = 1024;

/// An entry of the name hash table.
#[derive(Clone, Copy)]
struct Slot {
    name: Name,
    /// `0x20` for each letter in the name's first eight bytes: the one bit in which `a` and `A` differ.
    letters: u64,
    command: &'static Registered,
}

/// The part of a name that is compared first: its length and its first eight bytes, little-endian.
#[derive(Clone, Copy)]
struct Name {
    start: u64,
    len: usize,
}

impl Slot {
    /// Compares the bytes after the prefix that [`Name`] holds.
    fn has_end_of(&self, name: &[u8]) -> bool {
        self.command.command.name.as_bytes()[8..].eq_ignore_ascii_case(&name[8..])
    }
}

impl Registered {
    /// The name under which clients know the command.
    pub fn known_as(&self) -> &'static str {
        &registry().by_id[self.rights].full_name
    }

    /// Whether `args` call this command. It may be false for a container or a long name.
    #[inline(always)]
    pub fn is_named_by(&self, args: &Args) -> bool {
        self.is_plain && self.is_called(args.at(0))
    }

    /// Whether `name` is this command's name. Always false for subcommands and for names longer than eight bytes.
    #[inline]
    fn is_called(&self, name: &[u8]) -> bool {
        name.len() == self.name.len
            && name.len() <= 8
            && (word(name) ^ self.name.start) & !self.letters == 0
            && !self.is_subcommand
    }
}

impl Name {
    #[inline]
    fn of(name: &[u8]) -> Self {
        let start = word(&name[..name.len().min(8)]);
        Self {
            start,
            len: name.len(),
        }
    }

    /// The first slot to probe for this name, ignoring case.
    #[inline]
    fn slot(self) -> usize {
        let folded = (self.start | 0x2020_2020_2020_2020) ^ self.len as u64;
        (folded.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 48) as usize % SLOTS
    }

    /// `0x20` at each byte that is a letter.
    fn letters(self) -> u64 {
        let bytes = self.start.to_le_bytes();
        u64::from_le_bytes(bytes.map(|byte| if byte.is_ascii_alphabetic() { 0x20 } else { 0 }))
    }
}

/// The error text for a call that cannot be resolved to a command.
pub type Unresolved = String;

static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::build);

/// The registry of this program.
#[inline]
pub fn registry() -> &'static Registry {
    &REGISTRY
}

impl Registry {
    fn build() -> Registry {
        let mut registry = Registry {
            commands: Vec::new(),
            by_id: Vec::new(),
            slots: Box::new([None; SLOTS]),
        };
        for command in declared_commands() {
            let registered = registry.register(command, None);
            registry.commands.push(registered);
            registry.place(registered);
        }
        registry
    }

    fn place(&mut self, registered: &'static Registered) {
        let name = Name::of(registered.command.name.as_bytes());
        let mut slot = name.slot();
        while let Some(taken) = self.slots[slot] {
            assert!(
                taken.command.command.name != registered.command.name,
                "{} is declared twice",
                registered.command.name
            );
            slot = (slot + 1) % SLOTS;
        }
        self.slots[slot] = Some(Slot {
            name,
            letters: name.letters(),
            command: registered,
        });
    }

    fn register(
        &mut self,
        command: &'static Command,
        container: Option<&str>,
    ) -> &'static Registered {
        let name = match command.flags.has(Flags::MODULE) {
            true => command.name.to_owned(),
            false => command.name.to_ascii_lowercase(),
        };
        let full_name = container.map_or(name.clone(), |container| format!("{container}|{name}"));
        let subcommands: Vec<_> = command
            .subcommands
            .iter()
            .map(|sub| self.register(sub, Some(&full_name)))
            .collect();
        let is_subcommand = container.is_some();
        let id = self.by_id.len();
        let name = Name::of(command.name.as_bytes());
        let is_special = command.waits.is_some()
            || matches!(command.run, Run::Group)
            || UNWRAPPED_BY_LEADER.contains(&command.name);
        let is_internal = command.flags.has(Flags::INTERNAL);
        let single_key = single_key(command);
        let is_simple = single_key.is_some() && command.runs_on_groups() && !is_special;
        let known = command
            .stands_for
            .and_then(|name| self.find(name.as_bytes()));
        let only_takes = !is_internal && !is_special && only_takes(command);
        let is_writing_script =
            command.is_scripting() && command.is_write() && !command.keys.is_empty();
        let is_new = command.semantics > Call::SEMANTICS_FIRST;
        let patterns_from = super::patterns::patterns_from(&full_name);
        let registered = Box::leak(Box::new(Registered {
            command,
            name,
            letters: name.letters(),
            id,
            full_name,
            subcommands,
            is_subcommand,
            single_key,
            access: single_key.and_then(|_| {
                let flags = command.keys[0].flags;
                let is_known = !flags.has(KeyFlags::VARIABLE_FLAGS);
                is_known.then(|| access_of(flags))
            }),
            first_key: first_key(command),
            is_write: command.is_write(),
            runs_on_groups: command.runs_on_groups(),
            may_wait: command.waits.is_some(),
            is_special,
            is_assembly: command.name == ASSEMBLE,
            step: StepKind::named(command.name.as_bytes()),
            is_writing_script,
            may_log_scripts: is_writing_script
                || command.keys_within.is_some() && command.is_write(),
            repeats_values: matches!(command.name, "HGETEX" | "XCLAIM" | "XREADGROUP"),
            is_simple: is_simple && !is_internal,
            reads_named_keys: matches!(command.run, Run::Read(_)) && command.more_keys.is_none(),
            rights: known.map_or(id, |known| known.id),
            is_new,
            is_gated: is_new || command.flags.has(Flags::DEBUG) || patterns_from.is_some(),
            patterns_from,
            takes_memory: command.flags.has(Flags::DENYOOM),
            may_grow_elsewhere: matches!(command.name, "COPY" | "MOVE")
                || command.keys_within.is_some() && command.flags.has(Flags::DENYOOM),
            reaches_far: matches!(
                command.family,
                CommandFamily::List
                    | CommandFamily::Set
                    | CommandFamily::SortedSet
                    | CommandFamily::Hash
                    | CommandFamily::Stream
                    | CommandFamily::Geo
            ),
            reads_strings_far: matches!(
                command.family,
                CommandFamily::HyperLogLog | CommandFamily::Bitmap
            ),
            only_takes,
            may_idle_from: match command.leaves {
                _ if only_takes => 0,
                Some(leaves) => leaves.args_min,
                None => usize::MAX,
            },
            is_plain: command.subcommands.is_empty() && !matches!(command.run, Run::Container),
        }));
        self.by_id.push(registered);
        registered
    }

    /// Looks up a command by name, ignoring case. Includes internal commands.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<&'static Registered> {
        let wanted = Name::of(name);
        let mut at = wanted.slot();
        while let Some(slot) = &self.slots[at] {
            let is_it = slot.name.len == wanted.len
                && (slot.name.start ^ wanted.start) & !slot.letters == 0
                && (wanted.len <= 8 || slot.has_end_of(name));
            if is_it {
                return Some(slot.command);
            }
            at = (at + 1) % SLOTS;
        }
        None
    }

    /// Like [`Registry::resolve`], but returns no error text. `guess` is tried first, since pipelines tend to repeat
    /// one command.
    #[inline]
    pub fn called(
        &self,
        args: &Args,
        guess: Option<&'static Registered>,
    ) -> Option<&'static Registered> {
        let name = args.at(0);
        let found = match guess.filter(|guess| guess.is_called(name)) {
            Some(guess) => guess,
            None => self.find(name)?,
        };
        if found.is_plain {
            return Some(found).filter(|found| found.command.arity.allows(args.len()));
        }
        self.resolve(args).ok()
    }

    /// The command or subcommand that `args` call, its arity checked; or Redis' error text.
    #[inline]
    pub fn resolve(&self, args: &Args) -> Result<&'static Registered, Unresolved> {
        let found = self.find(args.at(0)).ok_or_else(|| unknown_command(args))?;
        if !found.subcommands.is_empty() && args.len() > 1 {
            return self.resolve_subcommand(found, args);
        }
        if !found.command.arity.allows(args.len()) {
            return Err(wrong_arity(found));
        }
        match found.command.run {
            Run::Container => Err(wrong_arity(found)),
            _ => Ok(found),
        }
    }

    /// The command or subcommand that `args` name, without checking the arity.
    pub fn named(&self, args: &Args) -> Option<&'static Registered> {
        let found = self.find(args.at(0))?;
        if found.subcommands.is_empty() || args.len() < 2 {
            return Some(found);
        }
        let name = args.at(1);
        let mut subcommands = found.subcommands.iter().copied();
        subcommands.find(|sub| sub.command.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// The "unknown command" error, also used for commands that are hidden from the client.
    pub fn unknown(&self, args: &Args) -> Unresolved {
        unknown_command(args)
    }

    fn resolve_subcommand(
        &self,
        container: &'static Registered,
        args: &Args,
    ) -> Result<&'static Registered, Unresolved> {
        let named =
            |sub: &&&Registered| sub.command.name.as_bytes().eq_ignore_ascii_case(args.at(1));
        match container.subcommands.iter().find(named) {
            Some(sub) if sub.command.arity.allows(args.len()) => Ok(sub),
            _ if container.command.flags.has(Flags::OPAQUE) => Err(subcommand_syntax(args)),
            Some(sub) => Err(wrong_arity(sub)),
            // A container that runs by itself takes other first arguments too (COMMAND takes none).
            None => Err(format!(
                "ERR unknown subcommand '{}'. Try {} HELP.",
                printable(args.at(1), 128),
                container.command.name
            )),
        }
    }
}

/// `ERR wrong number of arguments for 'get' command`.
pub fn wrong_arity(registered: &Registered) -> String {
    wrong_arity_of(&registered.full_name)
}

pub fn wrong_arity_of(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

/// The error of a container for invalid arguments after the subcommand name.
pub fn subcommand_syntax(args: &Args) -> String {
    format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
        printable(args.at(1), 128),
        printable(args.at(0), 128).to_ascii_uppercase()
    )
}

fn unknown_command(args: &Args) -> String {
    let name = printable(args.at(0), 128);
    let mut text = format!("ERR unknown command '{name}'");
    // Keep Redis' prefix: clients match on it to detect modules.
    if let Some(feature) = missing_module(&name) {
        return format!("{text}: ringfort does not support {feature}");
    }
    if args.len() > 1 {
        text.push_str(", with args beginning with: ");
    }
    let start = text.len();
    for arg in args.from(1) {
        if text.len() - start >= 128 {
            break;
        }
        let room = 128 - (text.len() - start);
        text.push_str(&format!("'{}' ", printable(arg, room)));
    }
    text
}

/// The feature of Redis 8 that an unknown command belongs to.
fn missing_module(command: &str) -> Option<&'static str> {
    Some(match &command.split_once('.')?.0.to_ascii_uppercase()[..] {
        "FT" => "this search command",
        "TS" => "time series (TS.*)",
        "CF" => "cuckoo filters (CF.*)",
        "CMS" => "count-min sketches (CMS.*)",
        "TOPK" => "top-k lists (TOPK.*)",
        "TDIGEST" => "t-digests (TDIGEST.*)",
        _ => return None,
    })
}

fn printable(bytes: &[u8], bytes_max: usize) -> String {
    // Redis prints names as C strings, so stop at the first NUL.
    let end = bytes
        .iter()
        .position(|&byte| byte == 0)
        .unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end.min(bytes_max)]).into_owned()
}

fn single_key(command: &Command) -> Option<usize> {
    match command.keys {
        [spec] if !spec.flags.has(KeyFlags::NOT_KEY) && command.more_keys.is_none() => {
            match (spec.begin, spec.find) {
                (Begin::Index(index), Find::Range { last: 0, .. }) => Some(index),
                _ => None,
            }
        }
        _ => None,
    }
}

fn only_takes(command: &Command) -> bool {
    let takes = |spec: &KeySpec| {
        let adds = spec.flags.has(KeyFlags::INSERT) || spec.flags.has(KeyFlags::UPDATE);
        spec.flags.has(KeyFlags::DELETE) && !adds
    };
    matches!(command.run, Run::Write(_))
        && !command.keys.is_empty()
        && command.keys.iter().all(takes)
}

fn first_key(command: &Command) -> Option<usize> {
    let spec = command.keys.first()?;
    match (spec.begin, spec.find) {
        (Begin::Index(index), Find::Range { .. }) if !spec.flags.has(KeyFlags::NOT_KEY) => {
            Some(index)
        }
        _ => None,
    }
}

/// Calls `visit` with the argument index and flags of every key of a call whose arity was checked.
///
/// A key count that is not a positive number or exceeds the arguments yields no keys; the handler reports the error.
/// Returns whether all counts are valid.
#[inline]
pub fn for_each_key(
    command: &Command,
    args: &Args,
    mut visit: impl FnMut(usize, KeyFlags),
) -> bool {
    if let Some(find) = command.keys_within {
        find(args, &mut visit);
        return true;
    }
    let mut counts_hold = true;
    for spec in command.keys {
        if spec.flags.has(KeyFlags::NOT_KEY) {
            continue;
        }
        let Some(begin) = begin_of(spec.begin, args) else {
            continue;
        };
        let (first, last, step) = match spec.find {
            Find::Unknown => continue,
            Find::Range { last, step, limit } => {
                let end = match last {
                    0.. => begin + last as usize,
                    _ if limit > 1 => begin + (args.len() - begin) / limit - 1,
                    _ => (args.len() as i64 + i64::from(last)).max(0) as usize,
                };
                (begin, end, step)
            }
            Find::Count {
                count_at,
                first,
                step,
            } => {
                let count = args
                    .get(begin + count_at)
                    .and_then(ringfort_store::canonical_int)
                    .unwrap_or(0);
                let room = args.len().saturating_sub(begin + first) as i64;
                if count <= 0 || count > room {
                    counts_hold = false;
                    continue;
                }
                (
                    begin + first,
                    begin + first + (count as usize - 1) * step,
                    step,
                )
            }
        };
        (first..=last)
            .step_by(step)
            .take_while(|&at| at < args.len())
            .for_each(|at| visit(at, spec.flags));
    }
    counts_hold
}

impl Registered {
    /// For a single-key command, the key's argument index and how this call accesses it; see [`access_of`].
    #[inline]
    pub(crate) fn one_key(&self, args: &Args) -> Option<(usize, u8)> {
        let in_call = || access_of(flags_in_call(args, self.command.keys[0].flags));
        let at = self.single_key?;
        Some((at, self.access.unwrap_or_else(in_call)))
    }
}

/// Resolves key flags that depend on the call's options.
pub fn flags_in_call(args: &Args, flags: KeyFlags) -> KeyFlags {
    if !flags.has(KeyFlags::VARIABLE_FLAGS) {
        return flags;
    }
    let is = |at: usize, word: &str| args.at(at).eq_ignore_ascii_case(word.as_bytes());
    if is(0, "SET") {
        return match (3..args.len()).any(|at| is(at, "GET")) {
            true => KeyFlags::RW_ACCESS_UPDATE,
            false => KeyFlags::OW_UPDATE,
        };
    }
    // BITFIELD is read-only if all of its operations are.
    let mut at = 2;
    while at < args.len() {
        at += match () {
            () if is(at, "GET") => 3,
            () if is(at, "OVERFLOW") => 2,
            () => return KeyFlags::RW_ACCESS_UPDATE,
        };
    }
    KeyFlags::RO_ACCESS
}

fn begin_of(begin: Begin, args: &Args) -> Option<usize> {
    match begin {
        Begin::Index(index) => (index < args.len()).then_some(index),
        Begin::Unknown => None,
        Begin::Found(find) => find(args).filter(|&index| index < args.len()),
        Begin::LastOption { word, other, from } => {
            let (mut index, mut found) = (from as usize, None);
            while index + 1 < args.len() {
                let is = |word: &str| args.at(index).eq_ignore_ascii_case(word.as_bytes());
                found = is(word).then_some(index + 1).or(found);
                index += 1 + usize::from(is(word) || is(other));
            }
            found
        }
        Begin::Keyword { word, from } => {
            let is_word = |&index: &usize| args.at(index).eq_ignore_ascii_case(word.as_bytes());
            let found = match from {
                0.. => (from as usize..args.len()).find(is_word),
                _ => (0..=args.len().checked_sub(from.unsigned_abs() as usize)?)
                    .rev()
                    .find(is_word),
            };
            found
                .map(|index| index + 1)
                .filter(|&index| index < args.len())
        }
    }
}

pub const ASSEMBLE: &str = "RF.ASSEMBLE";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_name_in_any_case() {
        for &registered in &registry().commands {
            let name = registered.command.name;
            let mixed: String = name
                .char_indices()
                .map(|(at, c)| match at % 2 {
                    0 => c.to_ascii_lowercase(),
                    _ => c.to_ascii_uppercase(),
                })
                .collect();
            for spelled in [name, &name.to_ascii_lowercase(), &mixed] {
                let found = registry().find(spelled.as_bytes());
                assert!(
                    found.is_some_and(|found| std::ptr::eq(found, registered)),
                    "{spelled}"
                );
            }
        }
    }

    #[test]
    fn a_name_that_differs_in_one_bit_or_byte_is_not_found() {
        let is_known = |name: &[u8]| {
            let folded = name.to_ascii_uppercase();
            registry()
                .commands
                .iter()
                .any(|known| known.command.name.as_bytes() == folded)
        };
        for registered in &registry().commands {
            let name = registered.command.name.as_bytes();
            for bit in 0..name.len() * 8 {
                let mut changed = name.to_vec();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(registry().find(&changed).is_some(), is_known(&changed));
            }
            for end in 0..name.len() {
                assert_eq!(
                    registry().find(&name[..end]).is_some(),
                    is_known(&name[..end])
                );
            }
        }
    }
}
