//! Declarations of the FT.* commands. The connection runs them ([`Pending::Search`]), with the `search` crate.

use ringfort_protocol::{OwnedArgs, Reply};

use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, Run};
use crate::{Call, CommandResult, Host, Pending, Session};

/// The first semantics version with search.
pub const SEARCH_SINCE: u16 = 9;
/// The first one with aliases, languages, FT.ALTER, FT.HYBRID and FT.TAGVALS, and with headers, passes and cursors between nodes.
pub const EXTENDED_SINCE: u16 = 10;

/// `RF.POSITION`
pub const POSITION: &str = "RF.POSITION";
/// `RF.SEARCH request`
pub const SEARCH_PART: &str = "RF.SEARCH";

const INDEX: Arg = Arg::string("index");
const OPTIONS: Arg = Arg::string("option").optional().multiple();
const QUERY: &[Arg] = &[INDEX, Arg::string("query"), OPTIONS];
const CURSOR_ID: Arg = Arg::int("cursor_id");
const FLAGS: Flags = Flags::NOSCRIPT.and(Flags::AFTER_OTHERS);

const READS: Command = Command {
    family: CommandFamily::Search,
    acl: Acl::SEARCH,
    flags: FLAGS.and(Flags::READONLY),
    semantics: SEARCH_SINCE,
    run: Run::Session(defer),
    ..Command::BASE
};

const ALIASES: Command = Command {
    arity: Arity::Exact(3),
    args: &[Arg::string("alias"), INDEX],
    flags: FLAGS.and(Flags::WRITE).and(Flags::MODULE),
    semantics: EXTENDED_SINCE,
    ..READS
};

/// As in Redis, `@read` and `@write` do not include FT._LIST, FT.CREATE, FT.ALTER, FT.INFO and the commands for aliases.
pub static COMMANDS: &[Command] = &[
    Command {
        name: "FT._LIST",
        since: "2.0.0",
        complexity: "O(N), N: indexes",
        summary: "Lists the search indexes of the database.",
        arity: Arity::Exact(1),
        acl: Acl::SEARCH.and(Acl::ADMIN).and(Acl::SLOW),
        flags: READS.flags.and(Flags::MODULE),
        ..READS
    },
    Command {
        name: "FT.AGGREGATE",
        since: "1.1.0",
        complexity: "O(N log N), N: matching documents",
        summary: "Groups, transforms and sorts the documents that match a query.",
        arity: Arity::AtLeast(3),
        args: QUERY,
        ..READS
    },
    Command {
        name: "FT.ALIASADD",
        summary: "Gives a search index a further name.",
        ..ALIASES
    },
    Command {
        name: "FT.ALIASDEL",
        summary: "Removes an alias of a search index.",
        arity: Arity::Exact(2),
        args: &[Arg::string("alias")],
        ..ALIASES
    },
    Command {
        name: "FT.ALIASUPDATE",
        summary: "Points an alias at a search index, and creates it if necessary.",
        ..ALIASES
    },
    Command {
        name: "FT.ALTER",
        complexity: "O(N) in the background, N: documents",
        summary: "Adds fields to a search index.",
        arity: Arity::AtLeast(5),
        args: &[
            INDEX,
            Arg::word("schema", "SCHEMA"),
            Arg::string("field").after("ADD").multiple(),
        ],
        flags: ALIASES.flags.and(Flags::DENYOOM),
        ..ALIASES
    },
    Command {
        name: "FT.CREATE",
        complexity: "O(N) in the background, N: keys",
        summary: "Creates a search index over hashes or JSON documents.",
        arity: Arity::AtLeast(5),
        args: &[
            INDEX,
            OPTIONS,
            Arg::string("field").after("SCHEMA").multiple(),
        ],
        flags: FLAGS
            .and(Flags::WRITE)
            .and(Flags::DENYOOM)
            .and(Flags::MODULE),
        ..READS
    },
    Command {
        name: "FT.CURSOR",
        since: "1.1.0",
        family: CommandFamily::Search,
        summary: "Reads or deletes a cursor of FT.AGGREGATE.",
        semantics: SEARCH_SINCE,
        subcommands: &[
            Command {
                name: "DEL",
                since: "1.1.0",
                summary: "Deletes a cursor.",
                arity: Arity::Exact(4),
                args: &[INDEX, CURSOR_ID],
                ..READS
            },
            Command {
                name: "READ",
                since: "1.1.0",
                complexity: "O(N), N: rows returned",
                summary: "Returns the next rows of a cursor.",
                arity: Arity::AtLeast(4),
                args: &[
                    INDEX,
                    CURSOR_ID,
                    Arg::int("count").after("COUNT").optional(),
                ],
                ..READS
            },
        ],
        ..Command::CONTAINER
    },
    Command {
        name: "FT.DROPINDEX",
        since: "2.0.0",
        complexity: "O(1), or O(N) with DD, N: documents",
        summary: "Deletes a search index, and with DD its documents too.",
        arity: Arity::AtLeast(2),
        args: &[INDEX, Arg::word("dd", "DD").optional()],
        acl: Acl::SEARCH.and(Acl::DANGEROUS),
        flags: FLAGS.and(Flags::WRITE),
        ..READS
    },
    Command {
        name: "FT.HYBRID",
        since: "8.4.0",
        complexity: "O(N), N: matching documents",
        summary: "Combines the results of a text query and a vector query.",
        arity: Arity::AtLeast(7),
        args: &[
            INDEX,
            Arg::string("query").after("SEARCH"),
            Arg::string("field").after("VSIM"),
            Arg::string("vector"),
            OPTIONS,
        ],
        semantics: EXTENDED_SINCE,
        ..READS
    },
    Command {
        name: "FT.INFO",
        summary: "Returns the definition, the size and the progress of a search index.",
        arity: Arity::Exact(2),
        args: &[INDEX],
        flags: READS.flags.and(Flags::MODULE),
        ..READS
    },
    Command {
        name: "FT.SEARCH",
        complexity: "O(N), N: matching documents",
        summary: "Returns the documents that match a query.",
        arity: Arity::AtLeast(3),
        args: QUERY,
        ..READS
    },
    Command {
        name: "FT.TAGVALS",
        complexity: "O(N), N: documents",
        summary: "Returns the distinct values of a tag field.",
        arity: Arity::Exact(3),
        args: &[INDEX, Arg::string("field_name")],
        acl: Acl::SEARCH.and(Acl::DANGEROUS).and(Acl::SLOW),
        semantics: EXTENDED_SINCE,
        ..READS
    },
    Command {
        name: POSITION,
        summary: "Returns a log index and a time that cover all acknowledged writes of a group.",
        arity: Arity::Exact(1),
        run: Run::Leader,
        ..INTERNAL
    },
    Command {
        name: SEARCH_PART,
        complexity: "Depends on the query",
        summary: "Runs a search on the documents of one group.",
        run: Run::Group,
        ..INTERNAL
    },
];

const INTERNAL: Command = Command {
    since: "8.2.0",
    family: CommandFamily::Server,
    arity: Arity::Exact(2),
    flags: Flags::READONLY.and(Flags::INTERNAL),
    semantics: SEARCH_SINCE,
    ..Command::BASE
};

fn defer(session: &mut Session, _: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    session.pending = Some(Pending::Search(
        call.database,
        OwnedArgs::copy_of(&call.args),
    ));
    Ok(())
}
