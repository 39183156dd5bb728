//! `ringfort restore` and `ringfort undo`: restore backup data into a cluster or a file. The backup
//! format is in `ringfort_backup`.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::{value_parser, Arg, ArgAction, ArgMatches, Command};
use ringfort_backup::{
    restore, timestamp_text, BackupError, BackupStore, PointInTime, RestorePoint, SavedConfig,
};
use ringfort_import::{Import, ImportError, ImportOptions, RestoredKeys};

use crate::import::{self, ImportTarget, EXIT_REFUSED, EXIT_UNREACHABLE};
use crate::operator::text::counted;
use crate::operator::{parse_restore_point, restore_notes, AT_HELP, EXIT_CODES};
use crate::print::{complain, print};
use crate::restore_config::{ConfigFlags, ConfigRestore};

const EXIT_DONE: u8 = 0;
/// Progress is reported once per this many keys.
const PROGRESS_INTERVAL: u64 = 4096;

/// The source and target of a restore.
#[derive(Clone, Debug)]
pub struct RestoreOrder {
    place: PathBuf,
    point: RestorePoint,
    /// Restore only this key.
    key: Option<Vec<u8>>,
    goal: Goal,
    accepts_loss: bool,
}

#[derive(Clone, Debug)]
enum Goal {
    File(PathBuf),
    Cluster {
        target: Box<ImportTarget>,
        options: ImportOptions,
        config: ConfigFlags,
    },
}

pub(super) fn commands() -> [Command; 2] {
    let command = |name, about, example: &'static str| {
        let command = Command::new(name)
            .about(about)
            .after_long_help(format!("{example}\n\n{EXIT_CODES}"))
            .after_help(example);
        import::add_target_flags(command)
    };
    let place = Arg::new("place")
        .value_name("LOCATION")
        .required(true)
        .value_parser(value_parser!(PathBuf))
        .help("Backup location: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX");
    let point_in_time = Arg::new("at")
        .long("at")
        .value_name("TIME")
        .value_parser(parse_restore_point)
        .help(format!("{AT_HELP} [default for restore: latest]"));
    let database = Arg::new("db")
        .long("db")
        .value_name("NUMBER")
        .value_parser(value_parser!(u64))
        .help("Restore only this database");
    let all = command(
        "restore",
        "Restore a backup, as of any point in time that it covers, into a cluster or an RDB file",
        "Example:\n  ringfort restore /backups --port 7000\n  \
         ringfort restore /backups --with-users --with-settings\n  \
         ringfort restore /backups --at 2026-12-20T14:03:07Z --as-rdb dump.rdb",
    )
    .arg(place.clone())
    .arg(point_in_time.clone())
    .arg(
        Arg::new("as-rdb")
            .long("as-rdb")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .conflicts_with_all(["replace", "db", "with-users", "with-settings"])
            .help("Write an RDB file that Redis can load, without connecting to a node"),
    )
    .arg(
        Arg::new("replace")
            .long("replace")
            .action(ArgAction::SetTrue)
            .help("Overwrite existing keys and users; by default they are skipped and counted"),
    )
    .arg(
        Arg::new("accept-data-loss")
            .long("accept-data-loss")
            .action(ArgAction::SetTrue)
            .help("Succeed even if keys are refused or evicted, or Redis will lack the search indexes of an RDB file"),
    )
    .arg(
        Arg::new("with-users")
            .long("with-users")
            .action(ArgAction::SetTrue)
            .help("Also restore the ACL users, with their passwords"),
    )
    .arg(
        Arg::new("with-settings")
            .long("with-settings")
            .action(ArgAction::SetTrue)
            .help("Also restore cluster-wide settings, except machine-specific ones"),
    )
    .arg(database.clone());
    let one = command(
        "undo",
        "Restore one key to its value at a point in time",
        "Example:\n  ringfort undo cart:17 /backups --at 2026-12-20T14:03:07Z",
    )
    .arg(
        Arg::new("name")
            .value_name("KEY")
            .required(true)
            .value_parser(value_parser!(OsString))
            .help("The key; its current value is overwritten"),
    )
    .arg(place)
    .arg(point_in_time.required(true))
    .arg(database);
    [all, one]
}

impl RestoreOrder {
    /// Parses the arguments, if the subcommand is `restore` or `undo`.
    pub(super) fn from_matches(
        matches: &ArgMatches,
        env: &[(OsString, OsString)],
    ) -> Option<Result<Self, String>> {
        use std::os::unix::ffi::OsStrExt;
        let (name, matches) = matches.subcommand()?;
        let is_one = name == "undo";
        if !is_one && name != "restore" {
            return None;
        }
        let file = match is_one {
            true => None,
            false => matches.get_one::<PathBuf>("as-rdb").cloned(),
        };
        let goal = match file {
            Some(file) => Ok(Goal::File(file)),
            None => ImportTarget::read(matches, env).map(|target| Goal::Cluster {
                target: Box::new(target),
                options: ImportOptions {
                    replaces: is_one || matches.get_flag("replace"),
                    database: matches.get_one("db").copied(),
                    ..ImportOptions::default()
                },
                config: ConfigFlags {
                    users: !is_one && matches.get_flag("with-users"),
                    settings: !is_one && matches.get_flag("with-settings"),
                    replaces: !is_one && matches.get_flag("replace"),
                },
            }),
        };
        let key = is_one.then(|| matches.get_one::<OsString>("name"));
        Some(goal.map(|goal| Self {
            place: matches.get_one("place").cloned().unwrap_or_default(),
            point: (matches.get_one("at").copied()).unwrap_or(RestorePoint::Latest),
            key: key.flatten().map(|key| key.as_bytes().to_vec()),
            goal,
            accepts_loss: !is_one && matches.get_flag("accept-data-loss"),
        }))
    }
}

/// Runs the restore and returns the exit code.
pub fn run(order: &RestoreOrder) -> u8 {
    let done = match &order.goal {
        Goal::File(file) => to_file(order, file).map_err(|error| (error, EXIT_REFUSED)),
        Goal::Cluster {
            target,
            options,
            config,
        } => to_cluster(order, target, options, *config),
    };
    done.unwrap_or_else(|(error, code)| {
        complain(format_args!("ringfort: {error}"));
        code
    })
}

fn open_point_in_time<'v>(
    store: &'v dyn BackupStore,
    order: &RestoreOrder,
) -> Result<PointInTime<'v>, String> {
    let point_in_time = restore(store, order.point, order.key.as_deref());
    let point_in_time = point_in_time.map_err(|error| error.to_string())?;
    for note in restore_notes(&point_in_time) {
        complain(format_args!("ringfort: {note}"));
    }
    Ok(point_in_time)
}

fn to_file(order: &RestoreOrder, file: &Path) -> Result<u8, String> {
    let store = ringfort_object_store::open(&order.place)?;
    let point_in_time = open_point_in_time(&*store, order)?;
    check_indexes(&point_in_time, order.accepts_loss)?;
    let keys = write_whole(&point_in_time, file)?;
    let text = format!(
        "{} as of {} in {}\n",
        counted(keys, "key", "keys"),
        timestamp_text(point_in_time.at_ms),
        file.display()
    );
    print(&text).map_err(|error| error.to_string())?;
    Ok(EXIT_DONE)
}

/// Reads the backup twice, so that no data from a corrupt one reaches the cluster. Returns the exit
/// code, or an error message with its exit code.
fn to_cluster(
    order: &RestoreOrder,
    target: &ImportTarget,
    options: &ImportOptions,
    config_flags: ConfigFlags,
) -> Result<u8, (String, u8)> {
    let refused = |error: &dyn std::fmt::Display| (error.to_string(), EXIT_REFUSED);
    let connect = || {
        let stream = target.connect();
        stream.map_err(|error| (error, EXIT_UNREACHABLE))
    };
    target.warn();
    let store =
        ringfort_object_store::open_to_read(&order.place).map_err(|error| refused(&error))?;
    let point_in_time = open_point_in_time(&*store, order).map_err(|error| refused(&error))?;
    // Report an unreachable target before reading the whole backup.
    drop(connect()?);
    let keys = point_in_time.check().map_err(|error| refused(&error))?;
    let functions = point_in_time.functions().map_err(|error| refused(&error))?;
    let indexes = point_in_time.indexes().map_err(|error| refused(&error))?;
    let at = timestamp_text(point_in_time.at_ms);
    if keys == 0 && order.key.is_some() {
        return Err(refused(&format!(
            "the key did not exist at {at}. Nothing was changed"
        )));
    }
    complain(format_args!(
        "ringfort: {} as of {at}",
        counted(keys, "key", "keys")
    ));
    let saved = match order.key {
        Some(_) => SavedConfig::default(),
        None => point_in_time.config().map_err(|error| refused(&error))?,
    };
    let config = ConfigRestore::plan(saved, config_flags, connect)?;
    let import =
        Import::begin(connect()?, options.clone(), None).map_err(|error| refused(&error))?;
    let (bytes, mut has_expired) = (point_in_time.bytes(), false);
    let code = import::send(import, bytes, order.accepts_loss, |import, progress| {
        let mut restored = RestoredKeys::new(import);
        functions
            .iter()
            .try_for_each(|code| restored.library(code))?;
        for (database, command) in &indexes {
            restored.index(*database, command)?;
        }
        let (mut sent, mut failure) = (0, None);
        let shown = point_in_time.for_each_key(|database, key, marks, value| {
            sent += 1;
            if sent % PROGRESS_INTERVAL == 0 {
                progress.show(bytes * sent / keys.max(sent), Some(sent));
            }
            restored.key(database, key, marks, value).map_err(|error| {
                failure = Some(error);
                ErrorKind::Other.into()
            })
        });
        if let Some(error) = failure {
            return Err(error);
        }
        restored.end()?;
        // A full cache always evicts, and hardly the one key that was just written.
        if order.key.is_none() {
            import.count_evictions()?;
        }
        has_expired = import.tally().expired > 0;
        shown.map_err(|error| ImportError::Refused(error.to_string()))
    })?;
    if order.key.is_some() && has_expired {
        return Err(refused(&format!(
            "the value of {at} has expired since, and was not restored"
        )));
    }
    // Last, because the restored users and limits may refuse this client.
    config.apply(code == EXIT_DONE, connect)?;
    Ok(code)
}

/// Redis does not load the search indexes of an RDB file from ringfort. Prints the commands that create them.
fn check_indexes(point_in_time: &PointInTime, accepts_loss: bool) -> Result<(), String> {
    let indexes = point_in_time.indexes().map_err(|error| error.to_string())?;
    for (database, command) in &indexes {
        let words = command
            .iter()
            .map(|word| format!("\"{}\"", word.escape_ascii()));
        let command = words.collect::<Vec<_>>().join(" ");
        complain(format_args!(
            "ringfort: Redis will lack this, in database {database}: {command}"
        ));
    }
    match indexes.is_empty() || accepts_loss {
        true => Ok(()),
        false => Err("the backup has search indexes, which only `ringfort import` reads from an RDB file. Nothing was written. \
            Repeat with --accept-data-loss, and run those commands on Redis".into()),
    }
}

/// Writes the whole file or none. Only its owner can read it.
fn write_whole(point_in_time: &PointInTime, path: &Path) -> Result<u64, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    let directory = path.parent().unwrap_or(path);
    let mut unfinished = tempfile::Builder::new();
    unfinished.prefix("ringfort-restore-").suffix(".part");
    let mut file = unfinished.tempfile_in(directory).map_err(failed)?;
    let keys = point_in_time.write_rdb(file.as_file_mut(), env!("CARGO_PKG_VERSION"));
    let keys = keys.map_err(|error| match error {
        BackupError::Output(error) => failed(error),
        error => error.to_string(),
    })?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist(path).map_err(|error| failed(error.error))?;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(args: &[&str]) -> Result<RestoreOrder, String> {
        let root = Command::new("ringfort").subcommands(commands());
        let args = std::iter::once("ringfort").chain(args.iter().copied());
        let matches = root
            .try_get_matches_from(args)
            .map_err(|error| error.to_string())?;
        RestoreOrder::from_matches(&matches, &[]).expect("it is one of them")
    }

    #[test]
    fn one_key_or_all_go_to_a_cluster_or_a_file() {
        let all = order(&["restore", "/b", "--port", "7"]).unwrap();
        assert!(all.key.is_none() && all.point == RestorePoint::Latest);
        assert!(matches!(all.goal, Goal::Cluster { options, .. } if !options.replaces));
        let file = order(&["restore", "/b", "--as-rdb", "x", "--at", "1766239387"]).unwrap();
        assert!(
            matches!(file.goal, Goal::File(_)) && file.point == RestorePoint::At(1_766_239_387_000)
        );
        let one = order(&["undo", "k", "/b", "--at", "1", "--db", "3"]).unwrap();
        assert_eq!(one.key.as_deref(), Some(&b"k"[..]));
        assert!(
            matches!(one.goal, Goal::Cluster { options, .. } if options.replaces && options.database == Some(3))
        );
        for wrong in [
            &["undo", "k", "/b"][..],
            &["restore"],
            &["restore", "/b", "--as-rdb", "x", "--replace"],
        ] {
            assert!(order(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn where_there_is_no_backup_nothing_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("dump.rdb");
        let order = order(&[
            "restore",
            dir.path().to_str().unwrap(),
            "--as-rdb",
            file.to_str().unwrap(),
        ])
        .unwrap();
        assert!(to_file(&order, &file)
            .unwrap_err()
            .contains("there is no backup"));
        assert!(!file.exists());
    }
}
