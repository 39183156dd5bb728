//! The calls that change nothing that a client could see. In a transaction, their replies must have the shape that they have outside one.

use std::sync::OnceLock;

use ringfort::commands::{registry, Flags, Registered, Run};

use crate::clients::{meaningless_call, names};

const VALID: &str = "ACL CAT; ACL CAT list; ACL DRYRUN default GET k; ACL GENPASS; ACL GETUSER default; ACL LIST; ACL USERS; \
    CLIENT CAPA redirect; CLIENT GETREDIR; CLIENT ID; CLIENT INFO; CLIENT LIST; CLIENT REPLY ON; CLIENT TRACKINGINFO; \
    CLUSTER KEYSLOT k; COMMAND; COMMAND COUNT; COMMAND DOCS get; COMMAND GETKEYS GET k; COMMAND GETKEYSANDFLAGS GET k; COMMAND INFO get; \
    COMMAND LIST FILTERBY PATTERN ge*; COMMANDLOG GET 1 slow; COMMANDLOG LEN slow; COMMANDLOG RESET slow; CONFIG GET maxmemory; \
    DEBUG CHANGE-REPL-ID; DEBUG DIGEST-VALUE nothing; DEBUG ERROR oops; DEBUG LOG hello; DEBUG OBJECT nothing; DEBUG PROTOCOL map; \
    DEBUG QUICKLIST-PACKED-THRESHOLD 1gb; DEBUG RELOAD; DEBUG SET-ACTIVE-EXPIRE 1; DEBUG SLEEP 0.01; DEBUG STRINGMATCH-LEN a a; \
    ECHO hello; EVAL_RO return(1) 0; FT._LIST; FUNCTION DUMP; FUNCTION LIST; FUNCTION STATS; INFO; INFO keyspace; LASTSAVE; \
    LATENCY DOCTOR; LATENCY GRAPH nothing; LATENCY HISTOGRAM get; LATENCY HISTORY command; LATENCY LATEST; LATENCY RESET; LOLWUT; \
    MEMORY DOCTOR; MEMORY MALLOC-STATS; MEMORY PURGE; MEMORY STATS; MODULE LIST; PUBSUB CHANNELS; PUBSUB NUMPAT; PUBSUB NUMSUB nothing; \
    PUBSUB SHARDCHANNELS; PUBSUB SHARDNUMSUB nothing; REPLCONF; REPLICAOF NO ONE; PFSELFTEST; ROLE; SCRIPT DEBUG NO; SCRIPT EXISTS nothing; \
    SLAVEOF NO ONE; SLOWLOG GET 1; SLOWLOG LEN; SLOWLOG RESET; SORT_RO nothing BY weight:*; SUNSUBSCRIBE nothing; TIME; UNWATCH; \
    WAIT 0 0; WAITAOF 0 0 0; EVAL return(redis.call('INFO')) 0; EVAL return(redis.call('PUBSUB','NUMPAT')) 0";

/// These are called with arguments that mean nothing. Most fail on a simulated node's plain port, whatever their arguments.
const INVALID: &str = "acl|load acl|save asking client|import-source cluster config|rewrite debug|shortcut failover ft.hybrid \
    module readonly readwrite script|show trimslots";

pub fn all() -> &'static [String] {
    static ALL: OnceLock<Vec<String>> = OnceLock::new();
    ALL.get_or_init(|| {
        let is_listed = |it: &&Registered| names(INVALID, it) || it.full_name.ends_with("|help");
        let invalid = queued_commands().filter(is_listed).map(meaningless_call);
        VALID.split("; ").map(String::from).chain(invalid).collect()
    })
}

/// The commands that MULTI accepts.
fn queued_commands() -> impl Iterator<Item = &'static Registered> {
    registry().by_id.iter().copied().filter(|it| {
        let spec = it.command;
        !matches!(spec.run, Run::Container)
            && !spec.flags.has(Flags::INTERNAL)
            && !spec.flags.has(Flags::NO_MULTI)
            && !names("discard exec multi quit reset watch", it)
    })
}

#[test]
fn every_command_that_multi_accepts_is_drawn_or_has_a_reason_not_to_be() {
    use super::effects::{self, Verb};
    use ringfort::protocol::OwnedArgs;

    /// The reason, and the commands to which it applies.
    const NOT_DRAWN: [(&str, &str); 2] = [
        ("it ends the process", "debug|panic"),
        ("EXEC refuses it beside commands on keys", "debug|digest"),
    ];
    let effects = effects::all().iter().flat_map(|it| it.lines(Verb::Queue));
    let lines = effects
        .map(|it| it.command)
        .chain(all().iter().map(String::as_str));
    let id_of = |line: &str| {
        registry()
            .resolve(&OwnedArgs::new(line.split(' ')).as_args())
            .expect(line)
            .id
    };
    let called = Vec::from_iter(lines.map(id_of));
    let is_drawn = |it: &Registered| {
        called.contains(&it.id) || names(super::data::DRAWN, it) || crate::clients::is_in_swarm(it)
    };
    let is_excused = |command: &Registered| NOT_DRAWN.iter().any(|it| names(it.1, command));
    let wrong = queued_commands().filter(|it| is_drawn(it) == is_excused(it));
    let wrong = Vec::from_iter(wrong.map(|it| &it.full_name));
    assert!(wrong.is_empty(), "either draw or list these: {wrong:?}");
}
