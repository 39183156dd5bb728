//! The command line: parses arguments, environment and configuration file into settings, and runs
//! the admin commands. Does not start a node itself.

#![forbid(unsafe_code)]

pub mod banner;
pub mod cert;
pub mod check;
pub mod demo;
mod file_args;
mod flags;
pub mod import;
pub mod logging;
pub mod operator;
mod packaging;
pub mod print;
pub mod restore;
mod restore_config;

use clap::{ArgMatches, Command};
use ringfort_settings::{
    read_file, read_input, Builder, Settings, SettingsError, CONFIG_VARIABLE, TABLE,
};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// What the operator asked for.
pub enum CliAction {
    /// Run a node.
    Serve(Box<Settings>),
    /// Print the settings and their errors.
    Check(Box<check::Checkup>),
    /// Run a cluster on this machine.
    Demo(demo::Demo),
    /// Generate certificates.
    Certify(cert::CertOrder),
    /// Import the data of a Redis server.
    Import(Box<import::ImportOrder>),
    Restore(Box<restore::RestoreOrder>),
    /// Run an admin command against a cluster.
    Operate(Box<operator::OperatorCommand>),
    /// Print this text (help, version) and exit successfully.
    Print(String),
}

/// An error in the command line or in a setting from any source.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The flag parser's message, followed by the usage.
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Wrong(String),
    #[error("{0}")]
    Settings(#[from] SettingsError),
}

impl CliError {
    /// The exit code for all usage errors.
    pub const EXIT_CODE: i32 = 2;

    /// The message to print.
    pub fn message(&self) -> String {
        match self {
            Self::Usage(text) => text.clone(),
            error => format!("ringfort: {error}"),
        }
    }
}

/// The environment variables of this process.
type Environment = [(OsString, OsString)];

/// Reads a command line. `args` starts with the program's name; `env` is the whole environment, and `commit` is what the
/// program was built from.
pub fn parse<A, E>(args: A, env: E, commit: Option<&str>) -> Result<CliAction, CliError>
where
    A: IntoIterator<Item = OsString>,
    E: IntoIterator<Item = (OsString, OsString)>,
{
    let args = file_args::in_flags(args.into_iter().collect());
    let matches = match command()
        .version(version(commit))
        .try_get_matches_from(args)
    {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            let text = error.to_string().trim_end().to_string();
            return Err(CliError::Usage(text));
        }
        Err(error) => return Ok(CliAction::Print(error.to_string())),
    };
    let env: Vec<(OsString, OsString)> = env.into_iter().collect();
    match matches.subcommand() {
        Some(("demo", matches)) => {
            return Ok(CliAction::Demo(demo::Demo::from_matches(matches)));
        }
        Some(("cert", matches)) => {
            return Ok(CliAction::Certify(cert::CertOrder::from_matches(matches)));
        }
        Some(("import", matches)) => {
            let order = import::ImportOrder::from_matches(matches, &env);
            return order
                .map(|order| CliAction::Import(Box::new(order)))
                .map_err(CliError::Wrong);
        }
        Some(("version", _)) => {
            return Ok(CliAction::Print(format!("ringfort {}\n", version(commit))))
        }
        Some(("completions", matches)) => {
            return Ok(CliAction::Print(packaging::completions(matches, command())));
        }
        Some(("man", matches)) => {
            let text = packaging::man(matches, command());
            return text.map(CliAction::Print).map_err(CliError::Wrong);
        }
        Some(("config", matches)) => {
            if let Some(matches) = matches.subcommand_matches("convert") {
                // Environment variables must not end up in the converted file.
                let mut builder = gather(Builder::new(), matches, &[])?;
                for remark in builder.remarks() {
                    print::complain(format_args!("ringfort: {remark}"));
                }
                return Ok(CliAction::Print(builder.to_toml()));
            }
            if let Some(matches) = matches.subcommand_matches("check") {
                return Ok(CliAction::Check(Box::new(check::check(matches, &env))));
            }
        }
        _ => {}
    }
    if let Some(order) = restore::RestoreOrder::from_matches(&matches, &env) {
        let order = order.map_err(CliError::Wrong)?;
        return Ok(CliAction::Restore(Box::new(order)));
    }
    if let Some(operation) = operator::from_matches(&matches, &env) {
        let operation = operation.map_err(CliError::Wrong)?;
        return Ok(CliAction::Operate(Box::new(operation)));
    }
    let matches = matches.subcommand_matches("serve").unwrap_or(&matches);
    let settings = gather(Builder::new(), matches, &env)?.build();
    refuse_operator_s_password(&settings, &env)?;
    settings.check_databases().map_err(CliError::Wrong)?;
    Ok(CliAction::Serve(Box::new(settings)))
}

/// Ignoring the variable silently would suggest that the node has a password.
fn refuse_operator_s_password(settings: &Settings, env: &Environment) -> Result<(), CliError> {
    let has_it = env
        .iter()
        .any(|(name, value)| name == operator::PASSWORD_VARIABLE && !value.is_empty());
    match has_it && settings.live().requirepass.is_empty() {
        true => Err(CliError::Wrong(PASSWORD_OF_OPERATOR.into())),
        false => Ok(()),
    }
}

const PASSWORD_OF_OPERATOR: &str =
    "RINGFORT_PASSWORD is used only by admin commands; a node's own password is \
     RINGFORT_REQUIREPASS (setting requirepass): set that too, or unset RINGFORT_PASSWORD";

/// The release, and the commit if it is known.
fn version(commit: Option<&str>) -> String {
    let commit = commit.map(|it| format!(" ({it})")).unwrap_or_default();
    format!("{}{commit}", env!("CARGO_PKG_VERSION"))
}

fn command() -> Command {
    let about = "A Redis-protocol-compatible cache and key-value tier";
    let serve = flags::add(
        Command::new("serve")
            .about("Run a node (the default command)")
            .after_help(
                "Example:\n  \
                 ringfort serve --port 7000 --maxmemory 2gb\n\
                 \n\
                 Each setting can also be given as an environment variable (RINGFORT_PORT for --port) or in a TOML file or redis.conf (--config, or `ringfort FILE`). Flags override the environment, which overrides the file. `ringfort config check` prints the effective settings.",
            ),
        flags::Listing::Shown,
    );
    let version = Command::new("version")
        .about("Print the version")
        .after_help("Example:\n  ringfort version");
    flags::add(Command::new("ringfort").about(about), flags::Listing::Hidden)
        .version(env!("CARGO_PKG_VERSION"))
        .args_conflicts_with_subcommands(true)
        .after_help("`ringfort` runs a node. `ringfort serve --help` lists its settings; they may follow `ringfort` directly.")
        .subcommand(serve)
        .subcommand(check::command())
        .subcommand(demo::command())
        .subcommand(cert::command())
        .subcommand(import::command())
        .subcommands(restore::commands())
        .subcommands(operator::commands())
        .subcommands(packaging::commands())
        .subcommand(version)
}

/// Feeds the file, environment and flags to the builder.
fn gather(
    mut builder: Builder,
    matches: &ArgMatches,
    env: &Environment,
) -> Result<Builder, CliError> {
    let own = own_variables(env)?;
    let mut files = flags::configs(matches);
    if files.is_empty() {
        files.extend(config_path(&own));
    }
    for path in files {
        builder = match path.as_os_str() == file_args::INPUT {
            true => {
                let input = Path::new("standard input");
                builder.text(input, &read_input(input)?)?
            }
            false => builder.file(&path, &read_file(&path)?)?,
        };
    }
    let given = flags::given(matches);
    let given = given
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let directives = flags::directives(matches).into_iter();
    let builder = builder.environment(own)?.flags(given)?;
    Ok(builder.directives(directives)?)
}

fn config_path(own: &[(String, String)]) -> Option<PathBuf> {
    own.iter()
        .find(|(name, value)| name == CONFIG_VARIABLE && !value.trim().is_empty())
        .map(|(_, value)| PathBuf::from(value))
}

/// The settings of a node with this environment, so that admin commands in its container find it
/// without flags.
fn node_here(env: &Environment) -> Option<Settings> {
    let own = own_variables(env).ok()?;
    let mut builder = Builder::new();
    if let Some(path) = config_path(&own) {
        builder = builder.file(&path, &read_file(&path).ok()?).ok()?;
    }
    Some(builder.environment(own).ok()?.build())
}

/// The HTTP address of that node.
fn http_of(node: &Settings) -> Option<SocketAddr> {
    let startup = node.startup();
    let address = SocketAddr::new(startup.http_bind.first()?.ip, startup.http_port);
    (startup.http_port > 0).then(|| banner::from_here(address))
}

/// The variables that may configure a node, excluding those of the admin commands.
fn own_variables(env: &Environment) -> Result<Vec<(String, String)>, CliError> {
    let mut own = Vec::new();
    for (name, value) in env {
        let Some(name) = name.to_str() else {
            continue;
        };
        let of_operator = [
            operator::HTTP_VARIABLE,
            operator::PASSWORD_VARIABLE,
            operator::USER_VARIABLE,
        ];
        if of_operator.contains(&name) {
            continue;
        }
        if value.to_str().is_none() && is_setting(name) {
            let text = format!("environment variable {name} is not valid UTF-8");
            return Err(CliError::Wrong(text));
        }
        own.push((name.to_string(), value.to_string_lossy().into_owned()));
    }
    // The environment is unordered; sort it to keep messages deterministic.
    own.sort();
    Ok(own)
}

/// Whether the variable configures a node.
fn is_setting(variable: &str) -> bool {
    variable == CONFIG_VARIABLE || TABLE.iter().any(|row| row.variable() == variable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_settings::TABLE;

    fn run(args: &[&str], env: &[(&str, &str)]) -> Result<CliAction, CliError> {
        parse(
            std::iter::once("ringfort")
                .chain(args.iter().copied())
                .map(OsString::from),
            env.iter()
                .map(|(n, v)| (OsString::from(n), OsString::from(v))),
            Some("0123abcd"),
        )
    }

    fn served(args: &[&str], env: &[(&str, &str)]) -> Settings {
        match run(args, env) {
            Ok(CliAction::Serve(settings)) => *settings,
            Ok(CliAction::Print(text)) => panic!("printed {text}"),
            Ok(CliAction::Demo(demo)) => panic!("{demo:?}"),
            Ok(CliAction::Certify(order)) => panic!("{order:?}"),
            Ok(CliAction::Import(order)) => panic!("{order:?}"),
            Ok(CliAction::Restore(order)) => panic!("{order:?}"),
            Ok(CliAction::Operate(operation)) => panic!("{operation:?}"),
            Ok(CliAction::Check(_)) => panic!("checked"),
            Err(error) => panic!("{error}"),
        }
    }

    fn printed(args: &[&str]) -> String {
        match run(args, &[]) {
            Ok(CliAction::Print(text)) => text,
            Ok(_) => panic!("served"),
            Err(error) => panic!("{error}"),
        }
    }

    fn refused(args: &[&str]) -> String {
        match run(args, &[]) {
            Err(error) => error.to_string(),
            Ok(_) => panic!("{args:?} was taken"),
        }
    }

    #[test]
    fn a_node_is_served_with_and_without_the_word() {
        assert_eq!(served(&[], &[]).startup().port, 6379);
        assert_eq!(served(&["serve"], &[]).startup().port, 6379);
        assert_eq!(served(&["--port", "7"], &[]).startup().port, 7);
        assert_eq!(served(&["serve", "--port=7"], &[]).startup().port, 7);
    }

    #[test]
    fn a_demo_has_three_nodes_unless_told_otherwise() {
        let demo = |args: &[&str]| match run(args, &[]) {
            Ok(CliAction::Demo(demo)) => demo,
            _ => panic!("no demo"),
        };
        let usual = demo(&["demo"]);
        assert_eq!((usual.nodes, usual.port, usual.dir), (3, 6379, None));
        assert_eq!(demo(&["demo", "--nodes", "5", "--port", "7001"]).nodes, 5);
        assert!(refused(&["demo", "--nodes", "0"]).contains("--nodes"));
        assert!(refused(&["demo", "--port", "65535"]).contains("--port"));
    }

    #[test]
    fn flags_take_negative_numbers_and_several_addresses() {
        let settings = served(
            &[
                "--slowlog-log-slower-than",
                "-1",
                "--bind",
                "127.0.0.1",
                "--bind",
                "-::1",
                "--hash-max-ziplist-value",
                "7",
                "--accept-data-loss",
            ],
            &[],
        );
        assert_eq!(settings.live().slowlog_log_slower_than_us, -1);
        assert_eq!(settings.live().hash_max_listpack_value, 7);
        assert_eq!(settings.startup().bind.len(), 2);
        assert!(settings.startup().accept_data_loss);
    }

    #[test]
    fn the_file_is_found_by_flag_or_variable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.toml");
        std::fs::write(&path, "port = 7\nhttp-port = 8\n").unwrap();
        let path = path.to_str().unwrap();
        let env = [("RINGFORT_CONFIG", path), ("RINGFORT_HTTP_PORT", "9")];
        let settings = served(&[], &env);
        assert_eq!(
            (settings.startup().port, settings.startup().http_port),
            (7, 9)
        );
        let settings = served(&["--config", path], &[]);
        assert_eq!(settings.file().unwrap().to_str(), Some(path));
        assert_eq!(settings.startup().http_port, 8);
    }

    #[test]
    fn a_check_finds_every_mistake_and_starts_nothing() {
        let check = |args: &[&str], env: &[(&str, &str)]| match run(args, env) {
            Ok(CliAction::Check(found)) => *found,
            Ok(_) => panic!("something else is done"),
            Err(error) => panic!("{error}"),
        };
        let sound = check(
            &["config", "check", "--port", "7000"],
            &[("RINGFORT_BIN", "x")],
        );
        assert_eq!(sound.mistakes, [""; 0]);
        assert!(sound.settings.listing().contains("http-port = 9000"));
        assert!(sound.settings.remarks()[0].contains("RINGFORT_BIN"));
        let env = [("RINGFORT_SHARDS", "0"), ("RINGFORT_PASSWORD", "hush")];
        let wrong = check(&["config", "check", "--port", "x"], &env);
        assert_eq!(wrong.mistakes.len(), 3, "{:?}", wrong.mistakes);
        let lost = check(&["config", "check", "--config", "/nonexistent/x"], &[]);
        assert!(lost.mistakes[0].contains("/nonexistent/x"));
    }

    #[test]
    fn a_node_takes_a_redis_conf_as_redis_does() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("redis.conf");
        std::fs::write(&path, "port 7\nhz 3\ntimeout 4\nappendonly yes\n").unwrap();
        let path = path.to_str().unwrap();
        let env = [("RINGFORT_HZ", "5"), ("RINGFORT_TIMEOUT", "5")];
        let args = [
            path,
            "--port",
            "8",
            "--timeout",
            "6",
            "--supervised",
            "systemd",
            "--loglevel",
            "warning",
        ];
        for args in [
            &args[..],
            &[
                "serve",
                "--config",
                path,
                "--port",
                "8",
                "--timeout",
                "6",
                "--log-level",
                "warn",
            ],
        ] {
            let settings = served(args, &env);
            let live = settings.live();
            assert_eq!(
                (settings.startup().port, live.hz, live.timeout_seconds),
                (8, 5, 6)
            );
            assert_eq!(live.log_level, ringfort_settings::LogLevel::Warn);
            assert_eq!(settings.file().unwrap().to_str(), Some(path));
        }
        let toml = printed(&["config", "convert", path, "--port", "8"]);
        assert!(toml.starts_with("port = 8\nbind = \"* -::*\"\n"), "{toml}");
        assert!(refused(&["/nowhere/redis.conf"]).contains("/nowhere/redis.conf: No such file"));
        assert!(refused(&[path, "--prot", "7"]).contains("--port"));
    }

    #[test]
    fn mistakes_name_what_is_wrong() {
        assert!(refused(&["--port", "70000"]).contains("setting 'port' (flag --port) is '70000'"));
        assert!(refused(&["--prot", "7"]).contains("--port"));
        assert!(refused(&["--save", "x"]).contains("--save"));
        assert!(refused(&["--config", "/nonexistent/x.toml"]).contains("/nonexistent/x.toml"));
        assert!(refused(&["sevre"]).contains("serve"));
        assert!(!refused(&["--requirepass", "hush", "--hz", "x"]).contains("hush"));
    }

    #[test]
    fn variables_that_are_no_text_are_refused() {
        use std::os::unix::ffi::OsStringExt;
        let bad = (
            OsString::from("RINGFORT_DIR"),
            OsString::from_vec(vec![0xff]),
        );
        let error = parse([OsString::from("ringfort")], [bad], None)
            .err()
            .unwrap();
        assert!(error.to_string().contains("RINGFORT_DIR"));
    }

    #[test]
    fn help_lists_every_setting_that_can_be_set() {
        let help = printed(&["serve", "--help"]);
        for row in TABLE {
            let flag = format!("--{} ", row.name);
            let flag_alone = format!("--{}\n", row.name);
            let listed = help.contains(&flag) || help.contains(&flag_alone);
            assert_eq!(listed, row.is_operable(), "{}\n{help}", row.name);
            if row.is_operable() {
                assert!(help.contains(row.heading.title()));
            }
        }
        assert!(help.contains("RINGFORT_MAXMEMORY"));
    }

    #[test]
    fn the_short_help_of_a_node_lists_a_dozen_settings() {
        let help = printed(&["serve", "-h"]);
        let listed = TABLE
            .iter()
            .filter(|row| help.contains(&format!("--{} <", row.name)));
        assert_eq!(listed.count(), 12, "{help}");
        assert!(
            help.contains("--help") && help.lines().count() < 60,
            "{help}"
        );
    }

    #[test]
    fn variables_of_the_operator_s_commands_are_no_settings() {
        let http = ("RINGFORT_HTTP", "h:1");
        assert_eq!(served(&[], &[http]).startup().port, 6379);
        let password = ("RINGFORT_PASSWORD", "hush");
        let with_own = [http, password, ("RINGFORT_REQUIREPASS", "hush")];
        assert_eq!(served(&[], &with_own).live().requirepass, "hush");
        let error = run(&[], &[password]).err().unwrap().to_string();
        assert!(error.contains("RINGFORT_REQUIREPASS") && !error.contains("hush"));
        assert!(matches!(
            run(&["status"], &[http, password, ("RINGFORT_NONSENSE", "1")]),
            Ok(CliAction::Operate(_))
        ));
    }

    #[test]
    fn every_command_s_help_has_an_example() {
        fn walk(command: &Command, words: &mut Vec<String>, seen: &mut usize) {
            for child in command.get_subcommands() {
                words.push(child.get_name().to_string());
                for flag in ["--help", "-h"] {
                    let args: Vec<&str> = words.iter().map(String::as_str).chain([flag]).collect();
                    let help = printed(&args);
                    assert!(help.contains("Example"), "{args:?}\n{help}");
                    *seen += 1;
                }
                walk(child, words, seen);
                words.pop();
            }
        }
        let mut seen = 0;
        walk(&command(), &mut Vec::new(), &mut seen);
        assert!(seen >= 38, "{seen}");
    }

    #[test]
    fn shells_complete_commands_flags_and_their_values() {
        for shell in ["bash", "zsh", "fish"] {
            let text = printed(&["completions", shell]);
            for part in ["maxmemory-policy", "allkeys-lru", "rebalance"] {
                assert!(text.contains(part), "{shell}: {part}");
            }
        }
        assert!(refused(&["completions", "cmd"]).contains("bash"));
    }

    #[test]
    fn each_command_has_a_manual_page() {
        let page = printed(&["man"]);
        assert!(page.contains(r"ringfort\-serve(1)"), "{page}");
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().to_str().unwrap();
        assert_eq!(printed(&["man", "--dir", to]), "");
        let page = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert!(page("ringfort-serve.1").contains(r"\-\-maxmemory\-policy"));
        assert!(page("ringfort-node-remove.1").contains(r"\-\-no\-wait"));
        assert!(refused(&["man", "--dir", "/nowhere/x"]).contains("/nowhere/x"));
    }

    #[test]
    fn the_short_help_names_the_long_one() {
        let help = printed(&["--help"]);
        assert!(help.contains("serve --help"));
        assert!(!help.contains("--maxmemory"));
        for version in [&["--version"][..], &["-V"], &["version"]] {
            let expected = concat!("ringfort ", env!("CARGO_PKG_VERSION"), " (0123abcd)\n");
            assert_eq!(printed(version), expected);
        }
    }
}
