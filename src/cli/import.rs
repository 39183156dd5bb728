//! `ringfort import`: imports the data files of a Redis or Valkey server. Parses the arguments and
//! reports progress and results.

mod connect;
mod cut_over;
mod follow;
mod progress;
mod summary;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{value_parser, Arg, ArgAction, ArgMatches, Command};
use ringfort_import::{check, data_files, Import, ImportError, ImportOptions};

use crate::operator::EXIT_CODES;
use crate::print::{complain, print};
pub(crate) use connect::add_flags as add_target_flags;
pub use connect::ImportTarget;
use follow::FollowAction;
pub(crate) use progress::ImportProgress;

/// Everything was imported or deliberately skipped.
const EXIT_DONE: u8 = 0;
/// Keys were refused, or the files cannot be read.
pub(crate) const EXIT_REFUSED: u8 = 1;
pub(crate) const EXIT_UNREACHABLE: u8 = 3;
/// The import was interrupted partway.
pub(crate) const EXIT_UNKNOWN: u8 = 4;

/// The source and target of an import.
#[derive(Clone, Debug)]
pub struct ImportOrder {
    path: PathBuf,
    target: ImportTarget,
    options: ImportOptions,
    is_checked: bool,
    accepts_loss: bool,
    /// Replicate from a running server instead of reading files.
    follow: Option<FollowAction>,
}

pub(super) fn command() -> Command {
    let example = "Example:\n  ringfort import /var/lib/redis/dump.rdb\n  \
                   ringfort import /var/lib/redis/appendonlydir --host db1 --password-file secret --replace\n  \
                   ringfort import redis://old-server:6379 --host db1";
    let import = Command::new("import")
        .about("Import data from the files of a Redis or Valkey server, or from a running server")
        .after_long_help(format!("{example}\n\n{EXIT_CODES}"))
        .after_help(example)
        .arg(
            Arg::new("path")
                .value_name("FILE")
                .required_unless_present("cut-over")
                .value_parser(value_parser!(PathBuf))
                .help("A dump.rdb, appendonlydir, appendonly.aof or server directory; or redis://HOST:PORT to replicate from a running server"),
        )
        .arg(
            Arg::new("replace")
                .long("replace")
                .action(ArgAction::SetTrue)
                .help("Overwrite existing keys; by default they are skipped and counted"),
        )
        .arg(
            Arg::new("db")
                .long("db")
                .value_name("NUMBER")
                .value_parser(value_parser!(u64))
                .help("Import only this database"),
        )
        .arg(
            Arg::new("prefix")
                .long("prefix")
                .value_name("PREFIX")
                .value_parser(value_parser!(OsString))
                .help("Import only keys with this prefix"),
        )
        .arg(
            Arg::new("accept-data-loss")
                .long("accept-data-loss")
                .action(ArgAction::SetTrue)
                .help("For files or with --cut-over: succeed even if keys, commands, search indexes or users are missing"),
        )
        .arg(
            Arg::new("no-check")
                .long("no-check")
                .action(ArgAction::SetTrue)
                .help("Do not validate the files first; a corrupt file then causes a partial import"),
        );
    connect::add_flags(follow::add_flags(import))
}

impl ImportOrder {
    pub(super) fn from_matches(
        matches: &ArgMatches,
        env: &[(OsString, OsString)],
    ) -> Result<Self, String> {
        use std::os::unix::ffi::OsStrExt;
        let prefix = matches.get_one::<OsString>("prefix");
        let path = matches.get_one::<PathBuf>("path").cloned();
        let path = path.unwrap_or_default();
        Ok(Self {
            follow: FollowAction::read(&path, matches, env)?,
            path,
            target: ImportTarget::read(matches, env)?,
            options: ImportOptions {
                replaces: matches.get_flag("replace"),
                database: matches.get_one("db").copied(),
                prefix: prefix.map_or(Vec::new(), |prefix| prefix.as_bytes().to_vec()),
            },
            is_checked: !matches.get_flag("no-check"),
            accepts_loss: matches.get_flag("accept-data-loss"),
        })
    }
}

/// Runs the import and returns the exit code.
pub fn run(order: &ImportOrder) -> u8 {
    order.target.warn();
    if let Some(action) = &order.follow {
        return follow::run(action, &order.target, order.options.replaces);
    }
    carry_out(order).unwrap_or_else(|(text, code)| {
        complain(format_args!("ringfort: {text}"));
        code
    })
}

/// Returns the exit code, or an error message with its exit code.
fn carry_out(order: &ImportOrder) -> Result<u8, (String, u8)> {
    let refused = |error: &dyn std::fmt::Display| (error.to_string(), EXIT_REFUSED);
    let files = data_files(&order.path).map_err(|error| refused(&error))?;
    if let Some(first) = files.first().filter(|_| order.path.is_dir()) {
        // A server's directory may hold both a dump and append-only files, of which one is out of date.
        let more = if files.len() > 1 {
            " and the files after it in the manifest"
        } else {
            ""
        };
        complain(format_args!("Reading {}{more}", first.display()));
    }
    let sizes = files.iter().flat_map(|file| file.metadata());
    let bytes = sizes.map(|about| about.len()).sum();
    // Report an unreachable target before the long validation.
    let stream = order
        .target
        .connect()
        .map_err(|error| (error, EXIT_UNREACHABLE))?;
    let view = match order.is_checked {
        false => None,
        true => {
            let mut progress = ImportProgress::new("checked", bytes);
            let view = check(&files, &mut |taken| progress.show(taken, None));
            progress.end();
            let view =
                view.map_err(|error| (format!("{error}\nNothing was imported."), EXIT_REFUSED))?;
            Some(view)
        }
    };
    let last_ends = view.as_ref().and_then(|view| view.last_ends);
    if let (Some(end), Some(file)) = (last_ends, files.last()) {
        complain(format_args!(
            "ringfort: {}: truncated at byte {end}, possibly by a power failure; importing up to that point",
            file.display()
        ));
    }
    // The server may have closed the idle connection meanwhile.
    let stream = match order.is_checked {
        true => {
            drop(stream);
            order
                .target
                .connect()
                .map_err(|error| (error, EXIT_UNREACHABLE))?
        }
        false => stream,
    };
    let import = Import::begin(stream, order.options.clone(), view.as_ref())
        .map_err(|error| refused(&error))?;
    send(import, bytes, order.accepts_loss, |import, progress| {
        import.run(files, last_ends, &mut |tally, taken| {
            progress.show(taken, Some(tally.seen()));
        })
    })
}

/// Runs `bring` to import `bytes` of data, and prints a summary. Returns the exit code, or an error
/// message with its exit code.
pub(crate) fn send(
    mut import: Import,
    bytes: u64,
    accepts_loss: bool,
    bring: impl FnOnce(&mut Import, &mut ImportProgress) -> Result<(), ImportError>,
) -> Result<u8, (String, u8)> {
    let mut progress = ImportProgress::new("imported", bytes);
    let done = bring(&mut import, &mut progress);
    let elapsed = progress.end();
    let printed = print(&summary::text(import.tally(), elapsed));
    match done {
        Ok(()) if import.tally().loss().is_some() && !accepts_loss => Ok(EXIT_REFUSED),
        Ok(()) if printed.is_err() => Ok(EXIT_REFUSED),
        Ok(()) => Ok(EXIT_DONE),
        Err(error) => {
            let code = match error {
                ImportError::Connection(_) => EXIT_UNKNOWN,
                _ => EXIT_REFUSED,
            };
            let text = format!("{error}\nThe import is not complete. The data reported above was imported; it is safe to rerun the command, for an append-only file with --replace.");
            Err((text, code))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(args: &[&str], env: &[(&str, &str)]) -> Result<ImportOrder, String> {
        let args = std::iter::once("import").chain(args.iter().copied());
        let matches = command().try_get_matches_from(args);
        let matches = matches.map_err(|error| error.to_string())?;
        let env: Vec<_> = env
            .iter()
            .map(|(name, value)| (OsString::from(name), OsString::from(value)))
            .collect();
        ImportOrder::from_matches(&matches, &env)
    }

    #[test]
    fn flags_say_what_is_taken_and_where_it_goes() {
        let usual = order(&["dump.rdb"], &[("RINGFORT_PASSWORD", "hush")]).unwrap();
        assert_eq!(format!("{:?}", usual.target), "127.0.0.1:6379");
        assert!(usual.is_checked && usual.options == ImportOptions::default());
        let flags = "d --host h -p 7 --db 3 --prefix user: --replace --no-check";
        let flags: Vec<&str> = flags.split(' ').collect();
        let chosen = order(&flags, &[]).unwrap();
        assert_eq!(format!("{:?}", chosen.target), "h:7");
        assert_eq!(chosen.options.database, Some(3));
        assert_eq!(chosen.options.prefix, b"user:");
        assert!(chosen.options.replaces && !chosen.is_checked);
        for wrong in [
            &[][..],
            &["d", "--port", "0"],
            &["d", "--cacert", "x"],
            &["d", "--tls", "--cacert", "/nonexistent/ca"],
            &["d", "--password-file", "/nonexistent/p"],
        ] {
            assert!(order(wrong, &[]).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn files_that_cannot_be_read_are_told_before_anything_is_sent() {
        let missing = order(&["/nonexistent/dump.rdb"], &[]).unwrap();
        let (text, code) = carry_out(&missing).unwrap_err();
        assert!(text.contains("/nonexistent/dump.rdb"), "{text}");
        assert_eq!(code, EXIT_REFUSED);
    }
}
