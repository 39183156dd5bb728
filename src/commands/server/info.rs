//! INFO: selects the requested sections and assembles the text. The submodules write the sections.

mod memory;
mod sections;
mod usage;

use ringfort_protocol::{Args, Reply};
use ringfort_settings::Live;

use super::super::report::InfoReport;
use super::super::{Call, CommandResult, Host, Session};

/// What a section is written from.
struct Source<'a> {
    report: InfoReport,
    live: &'a Live,
    host: &'a dyn Host,
    /// The session of the calling connection.
    session: &'a Session,
}

/// When a section is shown without being named.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shown {
    /// Always (`default`).
    Default,
    /// With `all`.
    All,
    /// With `everything` and by default, but not with `all`: Redis treats modules separately.
    Modules,
    /// With `everything` and `modules`.
    OfModule,
}

type Write = fn(&Source, &mut Lines);

/// Names of sections in the order of INFO.
const SECTIONS: &[(&str, &str, Shown, Write)] = &[
    ("server", "Server", Shown::Default, sections::server),
    ("clients", "Clients", Shown::Default, sections::clients),
    ("memory", "Memory", Shown::Default, memory::memory),
    (
        "persistence",
        "Persistence",
        Shown::Default,
        sections::persistence,
    ),
    ("threads", "Threads", Shown::Default, usage::threads),
    ("stats", "Stats", Shown::Default, usage::stats),
    (
        "replication",
        "Replication",
        Shown::Default,
        sections::replication,
    ),
    ("cpu", "CPU", Shown::Default, sections::cpu),
    ("modules", "Modules", Shown::Modules, sections::modules),
    (
        "commandstats",
        "Commandstats",
        Shown::All,
        usage::commandstats,
    ),
    (
        "errorstats",
        "Errorstats",
        Shown::Default,
        usage::errorstats,
    ),
    (
        "latencystats",
        "Latencystats",
        Shown::All,
        usage::latencystats,
    ),
    ("cluster", "Cluster", Shown::Default, sections::cluster),
    ("keyspace", "Keyspace", Shown::Default, usage::keyspace),
    ("databases", "Databases", Shown::Default, usage::databases),
    ("ringfort", "Ringfort", Shown::Default, sections::ringfort),
    ("shardmap", "Shardmap", Shown::All, sections::shardmap),
    ("search", "Search", Shown::OfModule, sections::search),
];

/// The text of INFO, line by line.
#[derive(Default)]
pub(super) struct Lines(String);

impl Lines {
    pub fn put(&mut self, name: &str, value: impl std::fmt::Display) {
        use std::fmt::Write;
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    pub fn flag(&mut self, name: &str, is_set: bool) {
        self.put(name, u8::from(is_set));
    }

    /// Writes fields that are always 0, because this server has no equivalent.
    fn zeros(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.put(name, 0));
    }
}

pub fn info(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let live = host.settings().live();
    let source = Source {
        report: host.report(),
        live: &live,
        host,
        session,
    };
    let mut lines = Lines::default();
    for (name, heading, shown, write) in SECTIONS {
        if !is_wanted(&call.args, name, *shown) {
            continue;
        }
        if !lines.0.is_empty() {
            lines.0.push_str("\r\n");
        }
        lines.0.push_str(&format!("# {heading}\r\n"));
        write(&source, &mut lines);
    }
    reply.verbatim("txt", lines.0.as_bytes());
    Ok(())
}

/// The names of the sections that a call of INFO shows.
pub fn info_sections(args: &Args) -> Vec<&'static str> {
    let wanted = SECTIONS.iter().filter(|it| is_wanted(args, it.0, it.2));
    wanted.map(|it| it.0).collect()
}

fn is_wanted(args: &Args, name: &str, shown: Shown) -> bool {
    let by_default = matches!(shown, Shown::Default | Shown::Modules);
    if args.len() == 1 {
        return by_default;
    }
    args.from(1).any(|word| {
        let is = |text: &str| word.eq_ignore_ascii_case(text.as_bytes());
        is(name)
            || is("everything")
            || is("all") && matches!(shown, Shown::Default | Shown::All)
            || is("modules") && shown == Shown::OfModule
            || is("default") && by_default
    })
}
