//! `ringfort config`: what the settings are, where each comes from, and what is wrong with them; and a redis.conf as TOML. Starts nothing.

use clap::{ArgMatches, Command};

use super::{flags, operator, Environment};
use ringfort_settings::{Builder, Settings};

/// What was found.
pub struct Checkup {
    /// Those that a node would start with, if nothing is wrong.
    pub settings: Settings,
    /// In words for the operator.
    pub mistakes: Vec<String>,
}

pub(super) fn command() -> Command {
    let example = "Example:\n  ringfort config check --config /etc/ringfort.toml";
    let check = Command::new("check")
        .about("Print the settings in force and where each comes from; exit with 1 where a node would not start with them")
        .after_help(format!(
            "{example}\n\nIt reads the same flags, environment and file as `ringfort serve`. What it prints is a TOML file; secrets are left out."
        ));
    let convert = Command::new("convert")
        .about("Print a redis.conf as the TOML file that says the same, passwords too")
        .after_help("Example:\n  ringfort config convert /etc/redis/redis.conf > ringfort.toml");
    Command::new("config")
        .about("Show and change the settings of a cluster, check those of a node, or convert a redis.conf")
        .after_help(format!("{example}\n  ringfort config set maxmemory-policy allkeys-lru"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(operator::config_commands())
        .subcommand(flags::add(check, flags::Listing::Hidden))
        .subcommand(flags::add(convert, flags::Listing::Hidden))
}

/// Looks at everything that a node would be started with.
pub(super) fn check(matches: &ArgMatches, env: &Environment) -> Checkup {
    let gathered = super::gather(Builder::lenient(), matches, env);
    let (builder, mut mistakes) = match gathered {
        Ok(builder) => {
            let mistakes = builder.mistakes().iter().map(ToString::to_string);
            let mistakes = mistakes.collect();
            (builder, mistakes)
        }
        Err(error) => (Builder::new(), vec![error.to_string()]),
    };
    let settings = builder.build();
    if let Err(error) = super::refuse_operator_s_password(&settings, env) {
        mistakes.push(error.to_string());
    }
    mistakes.extend(settings.check_databases().err());
    Checkup { settings, mistakes }
}
