//! MIGRATE: parses the request. It then runs as a transaction (`transactions/migration.rs`).

use crate::monitor::options_of;
use crate::state::orders::MigrateOrder;
use std::ops::Range;

use ringfort_protocol::{Args, Reply};

use crate::framework::spec::{
    Acl, Arg, Arity, Begin, Command, CommandFamily, Find, Flags, KeyFlags, KeySpec, Run,
};
use crate::{Call, CommandError, CommandResult, Host, Pending, Session};

const MOVED_AWAY: KeyFlags = KeyFlags::RW.and(KeyFlags::ACCESS).and(KeyFlags::DELETE);

pub static COMMANDS: &[Command] = &[Command {
    name: "MIGRATE",
    since: "2.6.0",
    family: CommandFamily::Generic,
    complexity: "O(N), N: bytes of the values",
    summary: "Moves keys to another server.",
    arity: Arity::AtLeast(6),
    keys: &[
        KeySpec::one(3, MOVED_AWAY),
        KeySpec {
            begin: Begin::Keyword {
                word: "KEYS",
                from: -2,
            },
            find: Find::Range {
                last: -1,
                step: 1,
                limit: 0,
            },
            flags: MOVED_AWAY.and(KeyFlags::INCOMPLETE),
            notes: None,
        },
    ],
    keys_within: Some(|args, visit| keys_of(args).for_each(|at| visit(at, MOVED_AWAY))),
    args: &[
        Arg::string("host"),
        Arg::int("port"),
        Arg::one_of(
            "key-selector",
            &[Arg::key("key"), Arg::word("empty-string", "\"\"")],
        ),
        Arg::int("destination-db"),
        Arg::int("timeout"),
        Arg::word("copy", "COPY").optional().since("3.0.0"),
        Arg::word("replace", "REPLACE").optional().since("3.0.0"),
        Arg::one_of(
            "authentication",
            &[
                Arg::string("auth").after("AUTH").since("4.0.7"),
                Arg::block("auth2", &[Arg::string("username"), Arg::string("password")])
                    .after("AUTH2")
                    .since("6.0.0"),
            ],
        )
        .optional(),
        Arg::key("keys")
            .spec(1)
            .after("KEYS")
            .optional()
            .multiple()
            .since("3.0.6"),
    ],
    acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
    flags: Flags::WRITE
        .and(Flags::MOVABLE_KEYS)
        .and(Flags::AFTER_OTHERS),
    // From this version on, every node reports its cluster id, so none can be mistaken for an external server.
    semantics: 3,
    run: Run::Session(migrate),
    history: &[
        ("3.0.0", "Accepts `COPY`, `REPLACE`."),
        ("3.0.6", "Accepts `KEYS`."),
        ("4.0.7", "Accepts `AUTH`."),
        ("6.0.0", "Accepts `AUTH2`."),
    ],
    tips: &["nondeterministic_output"],
    ..Command::BASE
}];

fn migrate(session: &mut Session, _: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let order = MigrateOrder::parse(call)?;
    match order.keys.is_empty() {
        true => reply.simple("NOKEY"),
        false => session.pending = Some(Pending::Migrate(Box::new(order))),
    }
    Ok(())
}

impl MigrateOrder {
    fn parse(call: &Call) -> Result<Self, CommandError> {
        const TIMEOUT_MS: u64 = 1000;
        let text = |at| String::from_utf8_lossy(call.arg(at)).into_owned();
        let (mut is_copy, mut replaces, mut login) = (false, false, Vec::new());
        for (at, secrets) in options_of(&call.args) {
            is_copy |= call.is_word(at, "COPY");
            replaces |= call.is_word(at, "REPLACE");
            let is_plain = call.is_word(at, "COPY") || call.is_word(at, "REPLACE");
            if secrets.is_empty() != is_plain || secrets.end > call.len() {
                return Err(CommandError::Syntax);
            }
            if !secrets.is_empty() {
                login = secrets.map(|at| call.arg(at).to_vec()).collect();
            }
        }
        let keys = keys_of(&call.args);
        if keys.start > 3 && !call.arg(3).is_empty() {
            return Err(CommandError::new(
                "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
            ));
        }
        let timeout_ms = u64::try_from(call.int(5)?).ok().filter(|ms| *ms > 0);
        Ok(Self {
            host: text(1),
            port: text(2),
            from: call.database,
            keys: keys.map(|at| call.arg(at).to_vec()).collect(),
            database: call.int(4)?,
            timeout_ms: timeout_ms.unwrap_or(TIMEOUT_MS),
            is_copy,
            replaces,
            login,
        })
    }
}

/// The indexes of the keys: those after KEYS if it is present, otherwise the single key argument.
fn keys_of(args: &Args) -> Range<usize> {
    let behind = options_of(args)
        .last()
        .map_or(6, |(_, secrets)| secrets.end);
    match behind < args.len() {
        true => behind + 1..args.len(),
        false => 3..args.len().min(4),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing_host::FakeConnection;
    use crate::Pending;

    #[test]
    fn an_order_says_what_goes_where() {
        let mut connection = FakeConnection::new();
        let line = "MIGRATE there 7 '' 3 0 COPY AUTH2 keys secret replace KEYS a b";
        let line = line.replace("''", "");
        assert_eq!(connection.run(&line), "");
        let Some(Pending::Migrate(order)) = connection.session.pending.take() else {
            panic!("it is for the connection")
        };
        assert_eq!(order.keys, [b"a", b"b"]);
        assert_eq!(order.login, [&b"keys"[..], b"secret"]);
        assert!(order.is_copy && order.replaces);
        assert_eq!((order.database, order.timeout_ms), (3, 1000));
    }
}
