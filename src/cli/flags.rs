//! The flags of a node, generated from the settings table.

use clap::{value_parser, Arg, ArgAction, ArgMatches, Command};
use ringfort_settings::{Row, SettingKind, SettingScope, TABLE};
use std::path::PathBuf;

pub(super) const CONFIG: &str = "config";
/// A redis.conf line, for directives without a matching setting.
pub(super) const DIRECTIVE: &str = "directive";

/// The settings that `-h` lists. `--help` lists all.
const COMMON: [&str; 12] = [
    "port",
    "bind",
    "http-bind",
    "dir",
    "profile",
    "maxmemory",
    "maxmemory-policy",
    "requirepass",
    "join",
    "bootstrap-expect",
    "peer-bind",
    "cluster-secret",
];

/// Whether help lists the flags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    Shown,
    Hidden,
}

/// Adds a flag for each setting, and `--config`.
pub(super) fn add(command: Command, listing: Listing) -> Command {
    let config = Arg::new(CONFIG)
        .long(CONFIG)
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .action(ArgAction::Append)
        .help(
            "Configuration file, TOML or redis.conf; - reads standard input [env: RINGFORT_CONFIG]",
        )
        .hide(listing == Listing::Hidden);
    let directive = Arg::new(DIRECTIVE)
        .long(DIRECTIVE)
        .action(ArgAction::Append)
        .hide(true);
    TABLE
        .iter()
        .filter(|row| row.is_operable())
        .fold(command.arg(config).arg(directive), |command, row| {
            command.arg(flag(row).hide(listing == Listing::Hidden))
        })
}

/// The files given by `--config`.
pub(super) fn configs(matches: &ArgMatches) -> Vec<PathBuf> {
    let paths = matches.get_many::<PathBuf>(CONFIG);
    paths.map_or(Vec::new(), |paths| paths.cloned().collect())
}

/// Lines of a redis.conf that were given as options.
pub(super) fn directives(matches: &ArgMatches) -> Vec<&str> {
    let lines = matches.get_many::<String>(DIRECTIVE);
    lines.map_or(Vec::new(), |lines| lines.map(String::as_str).collect())
}

/// Names and values of the settings given as flags. Their values are not checked yet.
pub(super) fn given(matches: &ArgMatches) -> Vec<(String, String)> {
    TABLE
        .iter()
        .filter(|row| row.is_operable())
        .filter_map(|row| Some((row.name.to_string(), value_of(row, matches)?)))
        .collect()
}

fn value_of(row: &Row, matches: &ArgMatches) -> Option<String> {
    if row.scope == SettingScope::FlagOnly {
        return matches.get_flag(row.name).then(|| "yes".to_string());
    }
    let values: Vec<&str> = matches
        .get_many::<String>(row.name)?
        .map(String::as_str)
        .collect();
    Some(values.join(" "))
}

fn flag(row: &'static Row) -> Arg {
    let arg = Arg::new(row.name)
        .long(row.name)
        .hide_short_help(!COMMON.contains(&row.name))
        .help_heading(row.heading.title());
    if row.scope == SettingScope::FlagOnly {
        return arg.action(ArgAction::SetTrue).help(row.doc);
    }
    let arg = arg
        .value_name(value_name(row.kind))
        .action(action(row.kind))
        .allow_negative_numbers(true)
        .allow_hyphen_values(matches!(row.kind, SettingKind::Addresses))
        .help(format!("{} [default: {}]", row.doc, shown_default(row)))
        .long_help(format!(
            "{}\n[default: {}] [allowed: {}] [env: {}]",
            row.doc,
            shown_default(row),
            row.kind.allowed(),
            row.variable()
        ));
    match row.alias {
        Some(alias) => arg.alias(alias),
        None => arg,
    }
}

fn shown_default(row: &Row) -> &'static str {
    if row.default.is_empty() {
        "none"
    } else {
        row.default
    }
}

fn action(kind: SettingKind) -> ArgAction {
    match kind {
        // These flags may be repeated: --bind 127.0.0.1 --bind ::1
        SettingKind::Addresses
        | SettingKind::HostPorts
        | SettingKind::Networks
        | SettingKind::OutputLimits
        | SettingKind::PerDatabase(_)
        | SettingKind::Percentiles => ArgAction::Append,
        _ => ArgAction::Set,
    }
}

fn value_name(kind: SettingKind) -> &'static str {
    match kind {
        SettingKind::Integer { .. } | SettingKind::Clamped { .. } => "NUMBER",
        SettingKind::Bytes { .. } | SettingKind::BytesOrPart => "BYTES",
        SettingKind::Seconds { .. } => "TIME",
        SettingKind::Bool => "YES|NO",
        SettingKind::Choice(_) => "WORD",
        SettingKind::Text | SettingKind::Word { .. } => "TEXT",
        SettingKind::Secret => "SECRET",
        SettingKind::HostPorts => "HOST:PORT",
        SettingKind::Server => "HOST PORT",
        SettingKind::Addresses => "ADDRESS",
        SettingKind::Networks => "CIDR",
        SettingKind::OutputLimits => "LIMITS",
        SettingKind::Percentiles => "NUMBERS",
        SettingKind::PerDatabase(_) => "DATABASE=VALUE",
        SettingKind::Events => "LETTERS",
    }
}
