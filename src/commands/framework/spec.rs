//! The vocabulary in which a command is declared. Everything that the server knows of a command follows from one
//! [`Command`] (docs/design/requests.md, "A command is declared once").

mod arg;

use ringfort_protocol::{Args, Reply};
use ringfort_store::{Databases, Keyspace};

use crate::acl::ChannelUse;
use crate::blocking::BlockingWait;
use crate::events::KeyEvent;
use crate::per_group::PerGroupPlan;
use crate::propagation::Propagation;
use crate::{Call, CommandError, CommandResult, Host, Session};
pub use arg::{Arg, ArgKind};

/// Begins the name of a write whose values are [compressed](crate::compression).
pub(crate) const COMPRESSED_PREFIX: &str = "RF.LZ";

/// One command, or one subcommand of a container such as CONFIG.
pub struct Command {
    /// Upper case, without its container's name: `GETDEL`, or `GET` within CONFIG.
    pub name: &'static str,
    /// The Redis version that introduced it.
    pub since: &'static str,
    pub family: CommandFamily,
    /// The big-O term, then the meaning of its variables: `O(N), N: keys`.
    pub complexity: &'static str,
    /// What it does here, in one short sentence of our own, for COMMAND DOCS and HELP.
    pub summary: &'static str,
    /// Arguments, the name (and the container's name) included.
    pub arity: Arity,
    pub keys: &'static [KeySpec],
    /// Which of its arguments are channels, for ACL checks.
    pub channels: ChannelUse,
    pub args: &'static [Arg],
    /// ACL categories beyond those that the flags imply (`@read`, `@write`, `@fast`, `@slow` ...).
    pub acl: Acl,
    pub flags: Flags,
    /// The first semantics version that supports it. It is refused until all nodes of the cluster do.
    pub semantics: u16,
    /// The client command that a node replaces with this one. Its statistics are attributed to that command.
    pub stands_for: Option<&'static str>,
    pub run: Run,
    /// The keyspace event emitted when its first key changes. Without one, the handler emits its own events, if any;
    /// see [`crate::events`].
    pub event: Option<KeyEvent>,
    /// How it appears in the replication stream for external replicas.
    pub propagation: Propagation,
    pub spread: Spread,
    /// Keys in addition to [`Command::keys`] that depend on stored values (SORT's BY and GET).
    pub more_keys: Option<MoreKeys>,
    /// Finds the keys of a command that contains other commands, which [`Command::keys`] cannot describe.
    pub keys_within: Option<KeysWithin>,
    /// What a client blocks on when the command finds no data.
    pub waits: Option<BlockingWait>,
    /// How to split it into one command per shard. For commands that change a small part of values on several shards.
    pub per_group: Option<PerGroupPlan>,
    /// For [`Run::Databases`]: whether these arguments refer only to the selected database.
    pub stays_in_database: Option<fn(&Args) -> bool>,
    /// No-op detection for a single-key write.
    pub leaves: Option<Leaves>,
    pub subcommands: &'static [Command],
    /// What changed in which version, for COMMAND DOCS.
    pub history: &'static [(&'static str, &'static str)],
    /// Version that deprecated it and what replaces it, for COMMAND DOCS.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Command tips, for COMMAND INFO.
    pub tips: &'static [&'static str],
}

/// Detects and answers a write that would not change its key, before the write is appended to the log.
#[derive(Clone, Copy)]
pub struct Leaves {
    /// Calls with fewer arguments always change something.
    pub args_min: usize,
    /// Writes the reply, like a read. Returns `false` and writes nothing if the call would change the key or fail.
    pub answer: fn(&Keyspace, &Call, &mut Reply) -> bool,
}

impl Command {
    /// Defaults for the fields that most commands leave out.
    pub const BASE: Command = Command {
        name: "",
        since: "1.0.0",
        family: CommandFamily::Generic,
        complexity: "O(1)",
        summary: "",
        arity: Arity::AtLeast(1),
        keys: &[],
        channels: ChannelUse::None,
        args: &[],
        acl: Acl::NONE,
        flags: Flags::NONE,
        semantics: Call::SEMANTICS_FIRST,
        stands_for: None,
        run: Run::Container,
        event: None,
        propagation: Propagation::Values,
        spread: Spread::Together,
        more_keys: None,
        keys_within: None,
        waits: None,
        per_group: None,
        stays_in_database: None,
        leaves: None,
        subcommands: &[],
        history: &[],
        deprecated: None,
        tips: &[],
    };

    /// Defaults for a container, which only holds subcommands.
    pub const CONTAINER: Command = Command {
        complexity: "Depends on the subcommand",
        arity: Arity::AtLeast(2),
        ..Command::BASE
    };

    /// Whether this call may access a database other than the selected one.
    pub fn may_leave_database(&self, args: &Args) -> bool {
        matches!(self.run, Run::Databases(_) | Run::View(_))
            && !self.stays_in_database.is_some_and(|stays| stays(args))
    }

    /// Whether it runs scripts or functions, or manages them.
    pub fn is_scripting(&self) -> bool {
        self.family == CommandFamily::Scripting
    }

    /// Whether it is internal, and not merely the compressed form of a client's command.
    pub fn is_own(&self) -> bool {
        self.flags.has(Flags::INTERNAL) && !is_compressed_form(self.name.as_bytes())
    }

    /// Whether it goes through the log.
    pub fn is_write(&self) -> bool {
        matches!(self.run, Run::Write(_) | Run::Databases(_) | Run::Meta)
    }

    /// All ACL categories, those included that follow from the flags.
    pub fn categories(&self) -> Acl {
        if self.flags.has(Flags::MODULE) {
            return self.acl;
        }
        let implied = [
            (Flags::WRITE, Acl::WRITE),
            (Flags::READONLY, Acl::READ),
            (Flags::ADMIN, Acl::ADMIN.and(Acl::DANGEROUS)),
            (Flags::PUBSUB, Acl::PUBSUB),
            (Flags::FAST, Acl::FAST),
            (Flags::BLOCKING, Acl::BLOCKING),
        ];
        let mut categories = self.acl;
        for (flag, category) in implied {
            // Redis does not put read-only scripts in `@read`.
            let is_excluded = flag == Flags::READONLY && self.acl.has(Acl::SCRIPTING);
            if self.flags.has(flag) && !is_excluded {
                categories = categories.and(category);
            }
        }
        if self.flags.has(Flags::FAST) {
            return categories;
        }
        categories.and(Acl::SLOW)
    }

    /// Whether it runs against a shard's data, be it to read or to write.
    pub fn runs_on_groups(&self) -> bool {
        self.is_write()
            || matches!(
                self.run,
                Run::Read(_) | Run::View(_) | Run::Leader | Run::Group
            )
    }
}

/// How a command runs. The handler's type determines what it can access.
#[derive(Clone, Copy)]
pub enum Run {
    /// Reads one shard; runs immediately on the leader.
    Read(fn(&Keyspace, &Call, &mut Reply) -> CommandResult),
    /// Like `Read`, with access to all databases of the shard.
    View(fn(&Databases, &Call, &mut Reply) -> CommandResult),
    /// Changes one database of one shard; runs when its entry is applied.
    Write(fn(&mut Keyspace, &Call, &mut Reply) -> CommandResult),
    /// Like `Write`, with access to all databases of the shard (MOVE, SWAPDB, FLUSHALL).
    Databases(fn(&mut Databases, &Call, &mut Reply) -> CommandResult),
    /// Works on the connection's own state.
    Session(fn(&mut Session, &dyn Host, &Call, &mut Reply) -> CommandResult),
    /// Queries or changes the node.
    Admin(fn(&dyn Host, &Call, &mut Reply) -> CommandResult),
    /// Queries a shard's leader about its Raft group. The node answers it.
    Group,
    /// Changes the topology. The node applies it to its replica of the meta group.
    Meta,
    /// Runs on the shard's leader, against its in-memory state, in order with reads and writes.
    Leader,
    /// Only its subcommands run.
    Container,
}

impl Run {
    /// `selected`, if the command cannot access any other database.
    #[inline]
    pub fn only_database(self, selected: u16) -> Option<u16> {
        matches!(self, Run::Read(_) | Run::Write(_)).then_some(selected)
    }
}

/// Returns the additional keys that a call reads, given the keyspace that holds its declared keys.
pub type MoreKeys = fn(&Keyspace, &Call) -> Result<Further, CommandError>;

/// Keys that a call reads without naming them.
#[derive(Debug, Default)]
pub struct Further {
    pub keys: Vec<Vec<u8>>,
    /// Whether it needs their string values.
    pub strings: bool,
    /// The hash fields that it needs. It reads nothing else from these keys.
    pub fields: Vec<Vec<u8>>,
}

/// Calls back with the argument index and flags of every key of a call.
pub type KeysWithin = fn(&Args, &mut dyn FnMut(usize, KeyFlags));

/// How a command runs when its keys are on several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// It needs all its keys in one place: their values are gathered in a scratch keyspace, the same
    /// handler runs there, and what it wrote to its written keys goes back to their shards.
    Together,
    /// Each shard runs the command with only its own keys, each followed by its `step - 1` arguments. The replies are
    /// merged.
    ByKey(Merge),
    /// Each stream is read independently (XREAD, XREADGROUP). The reply lists the streams that returned data.
    EachStream,
    /// Every shard runs it, whatever its arguments (DBSIZE, FLUSHALL); the replies are merged.
    Everywhere(Merge),
    /// One shard after another, with a cursor that encodes the shard and the position in it (SCAN).
    Cursor,
    /// One random shard, weighted by its number of keys (RANDOMKEY).
    Draw,
}

/// How the replies of several shards are merged. An error from any shard becomes the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// Integers are added.
    Sum,
    /// All must be `+OK`.
    Ok,
    /// Arrays with one element per key, restored to the order of the keys (MGET).
    InKeyOrder,
    /// Arrays are joined (KEYS).
    Concat,
    /// Hexadecimal simple strings of 40 digits are combined by wrapping addition (DEBUG DIGEST).
    AddHex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arity {
    Exact(usize),
    AtLeast(usize),
}

impl Arity {
    pub fn allows(self, arguments: usize) -> bool {
        match self {
            Arity::Exact(n) => arguments == n,
            Arity::AtLeast(n) => arguments >= n,
        }
    }

    /// Redis' notation: negative for a minimum.
    pub fn as_redis(self) -> i64 {
        match self {
            Arity::Exact(n) => n as i64,
            Arity::AtLeast(n) => -(n as i64),
        }
    }
}

/// What commands are for. COMMAND DOCS calls this their group, as Redis does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandFamily {
    Generic,
    String,
    Array,
    List,
    Set,
    SortedSet,
    Hash,
    Bitmap,
    HyperLogLog,
    Connection,
    Server,
    Cluster,
    Transactions,
    PubSub,
    Scripting,
    Stream,
    Geo,
    VectorSet,
    Bloom,
    Json,
    Search,
}

impl CommandFamily {
    pub fn name(self) -> &'static str {
        match self {
            CommandFamily::Generic => "generic",
            CommandFamily::String => "string",
            CommandFamily::Array => "array",
            CommandFamily::List => "list",
            CommandFamily::Set => "set",
            CommandFamily::SortedSet => "sorted-set",
            CommandFamily::Hash => "hash",
            CommandFamily::Bitmap => "bitmap",
            CommandFamily::HyperLogLog => "hyperloglog",
            CommandFamily::Connection => "connection",
            CommandFamily::Server => "server",
            CommandFamily::Cluster => "cluster",
            CommandFamily::Transactions => "transactions",
            CommandFamily::PubSub => "pubsub",
            CommandFamily::Scripting => "scripting",
            CommandFamily::Stream => "stream",
            CommandFamily::Geo => "geo",
            CommandFamily::VectorSet
            | CommandFamily::Bloom
            | CommandFamily::Json
            | CommandFamily::Search => "module",
        }
    }
}

macro_rules! bit_set {
    ($(#[$meta:meta])* $type:ident: $($(#[$doc:meta])* $name:ident = $bit:expr, $text:expr;)*) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $type(u32);

        const _: () = assert!((0u64 $(+ (1 << $bit))*) == $type::ALL.0 as u64, "two names share a bit");

        impl $type {
            pub const NONE: $type = $type(0);
            $($(#[$doc])* pub const $name: $type = $type(1 << $bit);)*

            pub const ALL: $type = $type(0 $(| 1 << $bit)*);

            /// Both sets together; `const`, so that tables can be declared with it.
            pub const fn and(self, other: $type) -> $type {
                $type(self.0 | other.0)
            }

            pub const fn without(self, other: $type) -> $type {
                $type(self.0 & !other.0)
            }

            pub const fn has(self, other: $type) -> bool {
                self.0 & other.0 == other.0
            }

            /// Looks up a member by its lowercase Redis name.
            pub fn named(name: &str) -> Option<$type> {
                let all = [$(($type::$name, $text)),*];
                let is_it = |(_, text): &&($type, &str)| !text.is_empty() && *text == name;
                all.iter().find(is_it).map(|(bit, _)| *bit)
            }

            /// Redis' names of what is in the set, in Redis' order.
            pub fn names(self) -> Vec<&'static str> {
                let all = [$(($type::$name, $text)),*];
                let here = all.iter().filter(|(bit, text)| self.has(*bit) && !text.is_empty());
                here.map(|(_, text)| *text).collect()
            }
        }
    };
}

bit_set! {
    /// Command flags. `write` and `readonly` are declared too, although [`Run`] implies them for commands
    /// on shards, because session commands can carry them.
    Flags:
    WRITE = 0, "write";
    READONLY = 1, "readonly";
    /// Refused when memory is full.
    DENYOOM = 2, "denyoom";
    ADMIN = 3, "admin";
    PUBSUB = 4, "pubsub";
    NOSCRIPT = 5, "noscript";
    BLOCKING = 6, "blocking";
    LOADING = 7, "loading";
    STALE = 8, "stale";
    SKIP_MONITOR = 9, "skip_monitor";
    SKIP_SLOWLOG = 10, "skip_slowlog";
    /// On the cluster port, it needs no preceding ASKING, as in Redis.
    ASKING = 18, "asking";
    FAST = 11, "fast";
    /// Allowed before AUTH.
    NO_AUTH = 12, "no_auth";
    MOVABLE_KEYS = 13, "movablekeys";
    ALLOW_BUSY = 14, "allow_busy";
    NO_MULTI = 15, "no_multi";
    NO_ASYNC_LOADING = 16, "no_async_loading";
    /// Its keys may all be left out.
    NO_MANDATORY_KEYS = 17, "no_mandatory_keys";
    /// A module command in Redis: its name is reported in upper case, its flags imply no ACL categories, and it is
    /// reported to take any number of arguments.
    MODULE = 19, "module";
    /// Ours: generated by a node for its own log entries. Clients cannot call it.
    INTERNAL = 24, "";
    /// Ours: an internal command that clients may call to restore a backup or to import.
    RESTORES = 23, "";
    /// Ours: a container whose subcommands COMMAND does not show (DEBUG).
    OPAQUE = 25, "";
    /// Ours: refused unless `enable-debug-command` allows it.
    DEBUG = 26, "";
    /// Ours: the cluster port refuses it, or some of its options (`cluster::port`).
    CLUSTER_LIMITED = 27, "";
    /// Ours: a step of a transaction over several shards.
    PROTOCOL = 28, "";
    /// Ours: replies with push messages. A RESP2 subscriber may call it, and CLIENT REPLY does not suppress it.
    PUSHES = 29, "";
    /// Ours: starts only when all earlier commands of its connection are answered, because other clients see its effect
    /// immediately.
    AFTER_OTHERS = 30, "";
}

bit_set! {
    /// ACL categories.
    Acl:
    KEYSPACE = 0, "keyspace";
    READ = 1, "read";
    WRITE = 2, "write";
    SET = 3, "set";
    SORTEDSET = 4, "sortedset";
    LIST = 5, "list";
    HASH = 6, "hash";
    STRING = 7, "string";
    ARRAY = 24, "array";
    BITMAP = 8, "bitmap";
    HYPERLOGLOG = 9, "hyperloglog";
    GEO = 10, "geo";
    STREAM = 11, "stream";
    PUBSUB = 12, "pubsub";
    ADMIN = 13, "admin";
    FAST = 14, "fast";
    SLOW = 15, "slow";
    BLOCKING = 16, "blocking";
    DANGEROUS = 17, "dangerous";
    CONNECTION = 18, "connection";
    TRANSACTION = 19, "transaction";
    SCRIPTING = 20, "scripting";
    BLOOM = 25, "bloom";
    JSON = 26, "json";
    SEARCH = 27, "search";
    /// Ours: permission to view the cluster's state over HTTP. Contains no commands.
    STATUS = 21, "status";
    /// Ours: permission to operate the cluster over HTTP. Contains no commands.
    OPERATE = 22, "operate";
    /// Ours: permission to read keys over HTTP. Contains no commands.
    BROWSE = 23, "browse";
}

bit_set! {
    /// What a command does to the keys of one [`KeySpec`], in the terms of COMMAND INFO.
    KeyFlags:
    RO = 0, "RO";
    RW = 1, "RW";
    OW = 2, "OW";
    RM = 3, "RM";
    ACCESS = 4, "access";
    UPDATE = 5, "update";
    INSERT = 6, "insert";
    DELETE = 7, "delete";
    NOT_KEY = 8, "not_key";
    INCOMPLETE = 9, "incomplete";
    VARIABLE_FLAGS = 10, "variable_flags";
}

impl KeyFlags {
    pub const RO_ACCESS: KeyFlags = KeyFlags::RO.and(KeyFlags::ACCESS);
    pub const RW_UPDATE: KeyFlags = KeyFlags::RW.and(KeyFlags::UPDATE);
    pub const RW_INSERT: KeyFlags = KeyFlags::RW.and(KeyFlags::INSERT);
    pub const RW_DELETE: KeyFlags = KeyFlags::RW.and(KeyFlags::DELETE);
    pub const RW_ACCESS_UPDATE: KeyFlags = KeyFlags::RW.and(KeyFlags::ACCESS).and(KeyFlags::UPDATE);
    pub const RW_ACCESS_DELETE: KeyFlags = KeyFlags::RW.and(KeyFlags::ACCESS).and(KeyFlags::DELETE);
    pub const OW_UPDATE: KeyFlags = KeyFlags::OW.and(KeyFlags::UPDATE);
    pub const OW_INSERT: KeyFlags = KeyFlags::OW.and(KeyFlags::INSERT);
    pub const RM_DELETE: KeyFlags = KeyFlags::RM.and(KeyFlags::DELETE);

    /// Whether the key's value is changed. ACL key permissions are based on this.
    #[inline]
    pub fn changes(self) -> bool {
        let changes = KeyFlags::UPDATE.0 | KeyFlags::INSERT.0 | KeyFlags::DELETE.0;
        self.0 & changes != 0
    }

    /// Whether a command may change the key.
    pub fn writes(self) -> bool {
        self.has(KeyFlags::RW) || self.has(KeyFlags::OW) || self.has(KeyFlags::RM)
    }
}

/// The positions of keys among the arguments (Redis' key specifications).
#[derive(Clone, Copy)]
pub struct KeySpec {
    pub begin: Begin,
    pub find: Find,
    pub flags: KeyFlags,
    /// A note shown by COMMAND INFO.
    pub notes: Option<&'static str>,
}

#[derive(Clone, Copy)]
pub enum Begin {
    /// At this argument (the name is argument 0; for a subcommand the container's name is).
    Index(usize),
    /// After this keyword, searching from argument `from` (if negative, backwards from the end).
    Keyword { word: &'static str, from: i32 },
    /// After the last occurrence of an option that may be repeated. The value of the option `other` is not a keyword.
    /// Reported to clients as a `Keyword`.
    LastOption {
        word: &'static str,
        other: &'static str,
        from: i32,
    },
    /// Cannot be determined from argument positions (SORT's BY and GET).
    Unknown,
    /// Found by parsing the command (SORT's STORE). Reported to clients as unknown.
    Found(fn(&Args) -> Option<usize>),
}

#[derive(Clone, Copy)]
pub enum Find {
    /// `last` is relative to the first key; -1 is the last argument, -2 the one before it, and so on. A `limit` of 0 or
    /// 1 means no limit; n means only the first 1/n of the remaining arguments.
    Range {
        last: i32,
        step: usize,
        limit: usize,
    },
    /// The key count is at `count_at` and the first key at `first`, both relative to the start position.
    Count {
        count_at: usize,
        first: usize,
        step: usize,
    },
    Unknown,
}

impl KeySpec {
    /// One key at argument `index`.
    pub const fn one(index: usize, flags: KeyFlags) -> KeySpec {
        Self::range(index, 0, 1, flags)
    }

    /// From `first` on: `last` and `step` as in [`Find::Range`].
    pub const fn range(first: usize, last: i32, step: usize, flags: KeyFlags) -> KeySpec {
        KeySpec {
            begin: Begin::Index(first),
            find: Find::Range {
                last,
                step,
                limit: 0,
            },
            flags,
            notes: None,
        }
    }

    pub const fn noted(self, notes: &'static str) -> KeySpec {
        KeySpec {
            notes: Some(notes),
            ..self
        }
    }

    /// `numkeys key [key ...]` with `numkeys` at argument `index`.
    pub const fn counted(index: usize, flags: KeyFlags) -> KeySpec {
        KeySpec {
            begin: Begin::Index(index),
            find: Find::Count {
                count_at: 0,
                first: 1,
                step: 1,
            },
            flags,
            notes: None,
        }
    }
}

/// Whether this is the name of a compressed form.
#[inline(always)]
pub fn is_compressed_form(name: &[u8]) -> bool {
    name.starts_with(COMPRESSED_PREFIX.as_bytes())
}
