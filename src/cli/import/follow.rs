//! `ringfort import redis://HOST`: replicates from a running server until `--cut-over`. Parses the
//! related flags and reports progress.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{value_parser, Arg, ArgAction, ArgMatches, Command};
use indicatif::ProgressBar;
use ringfort_import::{
    as_importer, follow, CutOverRequest, FollowError, FollowOrder, FollowStats, SampleTally,
};
use tokio::signal::unix::{signal, SignalKind};

use super::connect::{configure, ImportTarget};
use super::{cut_over, summary, EXIT_REFUSED, EXIT_UNKNOWN, EXIT_UNREACHABLE};
use crate::operator::read_password;
use crate::operator::text::{bytes, clean, counted};
use crate::print::{complain, print};

/// The password of the old server.
const SOURCE_PASSWORD_VARIABLE: &str = "RINGFORT_SOURCE_PASSWORD";
const PORT_DEFAULT: u16 = 6379;
/// Timeout for a reply, after which another node is tried.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
const LINE_EVERY: Duration = Duration::from_secs(10);
const BAR_EVERY: Duration = Duration::from_millis(200);

/// The requested operation on a live import.
#[derive(Clone, Debug)]
pub(super) enum FollowAction {
    Follow {
        source: ImportTarget,
        /// Compare the keys of source and target.
        verifies: bool,
        copies_users: bool,
    },
    CutOver(CutOverRequest),
    /// A cut-over without the old server.
    EndByForce {
        accepts_loss: bool,
    },
}

pub(super) fn add_flags(command: Command) -> Command {
    let file = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help_heading("Live import")
            .help(help)
    };
    command
        .arg(
            Arg::new("cut-over")
                .long("cut-over")
                .action(ArgAction::SetTrue)
                .conflicts_with("path")
                .help_heading("Live import")
                .help("Finish a live import: wait until the cluster has caught up, then print the cut-over time"),
        )
        .arg(
            Arg::new("pause")
                .long("pause")
                .value_name("SECONDS")
                .value_parser(value_parser!(u64).range(1..=3600))
                .requires("cut-over")
                .help_heading("Live import")
                .help("With --cut-over: pause writes on the source (Redis 6.2 or newer) for this long"),
        )
        .arg(
            Arg::new("force")
                .long("force")
                .action(ArgAction::SetTrue)
                .requires("cut-over")
                .conflicts_with("pause")
                .help_heading("Live import")
                .help("With --cut-over: the source is permanently lost; finish with the data received so far"),
        )
        .arg(
            Arg::new("users")
                .long("users")
                .action(ArgAction::SetTrue)
                .conflicts_with("cut-over")
                .help_heading("Live import")
                .help("At the cut-over, create the source's ACL users that the cluster lacks"),
        )
        .arg(
            Arg::new("verify")
                .long("verify")
                .action(ArgAction::SetTrue)
                .conflicts_with("cut-over")
                .help_heading("Live import")
                .help("Continuously compare sampled keys on both sides by value and expiry time"),
        )
        .arg(file(
            "source-password-file",
            "File that contains the source's password [env: RINGFORT_SOURCE_PASSWORD holds the password itself]",
        ))
        .arg(file(
            "source-cacert",
            "With rediss://: CA certificates (PEM) to verify the source [default: system trust store]",
        ))
        .arg(file("source-cert", "With rediss://: client certificate (PEM) for the source").requires("source-key"))
        .arg(file("source-key", "With rediss://: client private key (PEM)").requires("source-cert"))
}

impl FollowAction {
    /// `None` for an import from files.
    pub(super) fn read(
        path: &Path,
        matches: &ArgMatches,
        env: &[(OsString, OsString)],
    ) -> Result<Option<Self>, String> {
        use std::os::unix::ffi::OsStrExt;
        let accepts_loss = matches.get_flag("accept-data-loss");
        if matches.get_flag("force") {
            return Ok(Some(Self::EndByForce { accepts_loss }));
        }
        if matches.get_flag("cut-over") {
            let pause = matches.get_one::<u64>("pause").copied().unwrap_or(0);
            let pause = Duration::from_secs(pause);
            return Ok(Some(Self::CutOver(CutOverRequest {
                pause,
                accepts_loss,
            })));
        }
        let Some(address) = path.to_str().and_then(OldAddress::read) else {
            return match ["verify", "users"]
                .iter()
                .find(|flag| matches.get_flag(flag))
            {
                Some(flag) => Err(format!(
                    "--{flag} requires a running server as the source: redis://HOST:PORT"
                )),
                None => Ok(None),
            };
        };
        let address = address?;
        if accepts_loss {
            return Err("--accept-data-loss applies to files and to --cut-over".into());
        }
        for (flag, is_given) in [
            ("db", matches.contains_id("db")),
            ("prefix", matches.contains_id("prefix")),
            ("no-check", matches.get_flag("no-check")),
        ] {
            if is_given {
                return Err(format!(
                    "--{flag} applies only to files; a running server is always imported in full"
                ));
            }
        }
        let file = |name: &str| matches.get_one::<PathBuf>(name).map(PathBuf::as_path);
        let variable = env
            .iter()
            .find(|(name, value)| name == SOURCE_PASSWORD_VARIABLE && !value.is_empty());
        let password = match file("source-password-file") {
            Some(path) => Some(read_password(path)?),
            None => variable.map(|(_, value)| value.as_bytes().to_vec()),
        };
        let tls = match address.is_tls {
            true => Some(Arc::new(configure(
                file("source-cacert"),
                file("source-cert").zip(file("source-key")),
            )?)),
            false => None,
        };
        let source = ImportTarget {
            host: address.host,
            port: address.port,
            user: address.user,
            is_password_shown: address.password.is_some(),
            password: password.or(address.password),
            tls,
        };
        Ok(Some(Self::Follow {
            source,
            verifies: matches.get_flag("verify"),
            copies_users: matches.get_flag("users"),
        }))
    }
}

/// The source address, as in `redis://user:password@host:port`.
#[derive(Debug, PartialEq, Eq)]
struct OldAddress {
    is_tls: bool,
    user: Option<String>,
    password: Option<Vec<u8>>,
    host: String,
    port: u16,
}

impl OldAddress {
    /// `None` if the text is not such a URL.
    fn read(text: &str) -> Option<Result<Self, String>> {
        let (is_tls, rest) = match (
            text.strip_prefix("redis://"),
            text.strip_prefix("rediss://"),
        ) {
            (Some(rest), _) => (false, rest),
            (_, Some(rest)) => (true, rest),
            _ => return None,
        };
        // Do not echo the URL: it may contain a password.
        let wrong =
            |what: &str| format!("the source address {what}; expected redis://USER@HOST:PORT");
        let (login, place) = match rest.rsplit_once('@') {
            Some((login, place)) => (login, place),
            None => ("", rest),
        };
        let place = place.trim_end_matches('/');
        if place.contains('/') {
            return Some(Err(wrong(
                "names a database, but all databases are imported",
            )));
        }
        let (host, port) = match place.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                match port.parse::<u16>() {
                    Ok(port @ 1..) => (host, port),
                    _ => return Some(Err(wrong("has an invalid port"))),
                }
            }
            _ => (place, PORT_DEFAULT),
        };
        let host = host.trim_matches(['[', ']']);
        if host.is_empty() {
            return Some(Err(wrong("has no host")));
        }
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (Some(user), Some(password)) = (decode(user), decode(password)) else {
            return Some(Err(wrong("has an invalid percent escape")));
        };
        Some(Ok(Self {
            is_tls,
            user: String::from_utf8(user).ok().filter(|user| !user.is_empty()),
            password: Some(password).filter(|password| !password.is_empty()),
            host: host.to_string(),
            port,
        }))
    }
}

/// Percent-decodes a URL component.
fn decode(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('%');
    let mut out = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let digits = part.get(..2)?;
        out.push(u8::from_str_radix(digits, 16).ok()?);
        out.extend_from_slice(&part.as_bytes()[2..]);
    }
    Some(out)
}

/// Runs the operation and returns the exit code.
pub(super) fn run(action: &FollowAction, cluster: &ImportTarget, replaces: bool) -> u8 {
    let target = cluster.clone();
    let connect_cluster = as_importer(Arc::new(move || target.connect_within(ANSWER_WITHIN)));
    if let Err(error) = connect_cluster() {
        complain(format_args!("ringfort: {error}"));
        return EXIT_UNREACHABLE;
    }
    match action {
        FollowAction::CutOver(request) => cut_over::run(&connect_cluster, *request),
        FollowAction::EndByForce { accepts_loss } => {
            cut_over::run_forced(&connect_cluster, *accepts_loss)
        }
        FollowAction::Follow {
            source,
            verifies,
            copies_users,
        } => {
            let old = source.clone();
            let order = FollowOrder {
                host: source.host.clone(),
                port: source.port,
                connect_old: Arc::new(move |host, port, within| old.connect_to(host, port, within)),
                connect_cluster,
                replaces,
                verifies: *verifies,
                copies_users: *copies_users,
                node: None,
                spool_dir: None,
                is_stopped: stopped_by_signal(),
            };
            run_follow(source, &order)
        }
    }
}

fn run_follow(source: &ImportTarget, order: &FollowOrder) -> u8 {
    if source.is_password_shown {
        complain("Warning: a password on the command line is visible to other users of this machine. Use --source-password-file or RINGFORT_SOURCE_PASSWORD.");
    }
    let mut progress = FollowProgress::new(format!("{source:?}"));
    let began = Instant::now();
    let ended = follow(order, &mut |stats| progress.show(stats));
    progress.end();
    let samples = &progress.samples;
    if samples.different > 0 {
        complain(format_args!(
            "{} differed, such as {}",
            counted(samples.different, "sample", "samples"),
            clean(&samples.examples.join(", "))
        ));
    } else if order.verifies {
        complain(format_args!(
            "{} compared: all were equal",
            counted(samples.equal, "sample was", "samples were")
        ));
    }
    match ended {
        Ok((end, tally)) => {
            let printed = print(&summary::text(&tally, began.elapsed()));
            let code = cut_over::report(&end);
            match printed.is_err() || !end.accepted.is_empty() {
                true => EXIT_REFUSED,
                false => code,
            }
        }
        Err(FollowError::Stopped) => {
            complain("Stopped. Rerun the command to resume; this works as long as the source's replication backlog (repl-backlog-size) covers the gap.");
            EXIT_UNKNOWN
        }
        Err(error) => {
            complain(format_args!("ringfort: {}", clean(&error.to_string())));
            EXIT_REFUSED
        }
    }
}

/// A flag set by SIGINT or SIGTERM. A second signal exits immediately.
fn stopped_by_signal() -> Arc<AtomicBool> {
    let is_stopped = Arc::new(AtomicBool::new(false));
    let told = is_stopped.clone();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build();
        let Ok(runtime) = runtime else {
            return;
        };
        runtime.block_on(async {
            let (Ok(mut interrupt), Ok(mut terminate)) = (
                signal(SignalKind::interrupt()),
                signal(SignalKind::terminate()),
            ) else {
                return;
            };
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if told.swap(true, Relaxed) {
                    std::process::exit(i32::from(EXIT_UNKNOWN));
                }
            }
        });
    });
    is_stopped
}

/// Shows progress: continuously on a terminal, otherwise periodically and on state changes.
struct FollowProgress {
    source: String,
    bar: Option<ProgressBar>,
    shown: Instant,
    /// Keys and commands done as of `shown`.
    done: u64,
    /// The maximum lag since `shown`.
    behind: Duration,
    is_loading: Option<bool>,
    trouble: Option<String>,
    has_losses: bool,
    samples: SampleTally,
}

impl FollowProgress {
    fn new(source: String) -> Self {
        let bar = std::io::stderr()
            .is_terminal()
            .then(ProgressBar::new_spinner);
        Self {
            source,
            bar,
            shown: Instant::now(),
            done: 0,
            behind: Duration::ZERO,
            is_loading: None,
            trouble: None,
            has_losses: false,
            samples: SampleTally::default(),
        }
    }

    fn show(&mut self, stats: &FollowStats) {
        let is_loading = stats.loading > 0;
        if stats.servers > 0 {
            self.samples.clone_from(&stats.samples);
        }
        self.behind = self.behind.max(stats.behind);
        let is_known = !stats.is_ending && stats.silent == 0;
        if is_known && self.is_loading.replace(is_loading) != Some(is_loading) {
            self.tell(match is_loading {
                true => format!("Loading the dump of {}", self.source),
                false => format!(
                    "Replicating from {}. Run `ringfort import --cut-over` when you are ready to switch",
                    self.source
                ),
            });
        }
        if self.trouble != stats.trouble {
            self.trouble.clone_from(&stats.trouble);
            self.tell(match &self.trouble {
                Some(trouble) => format!("{}; retrying", clean(trouble)),
                None => "The import has resumed".into(),
            });
        }
        if !stats.losses.is_empty() && !std::mem::replace(&mut self.has_losses, true) {
            let losses = clean(&stats.losses.join("; "));
            self.tell(format!(
                "Warning: data is missing in the cluster, so a cut-over will fail: {losses}"
            ));
        }
        let every = if self.bar.is_some() {
            BAR_EVERY
        } else {
            LINE_EVERY
        };
        let elapsed = self.shown.elapsed();
        if elapsed < every {
            return;
        }
        let text = text(stats, self.behind, self.done, elapsed);
        self.behind = Duration::ZERO;
        self.shown = Instant::now();
        self.done = stats.keys + stats.commands;
        match &self.bar {
            Some(bar) => bar.set_message(text),
            None => complain(text),
        }
    }

    fn tell(&self, text: String) {
        match &self.bar {
            Some(bar) => bar.suspend(|| complain(text)),
            None => complain(text),
        }
    }

    fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// `ago`: time since the last report; `behind`: maximum lag since then; `done`: keys and commands
/// done at that time.
fn text(stats: &FollowStats, behind: Duration, done: u64, ago: Duration) -> String {
    if stats.is_ending && stats.servers == 0 {
        return "all data received; restoring TTLs".into();
    }
    let since = (stats.keys + stats.commands).saturating_sub(done);
    let rate = since as f64 / ago.as_secs_f64().max(0.001);
    let samples = match &stats.samples {
        SampleTally {
            equal: 0,
            different: 0,
            ..
        } => String::new(),
        samples => format!(
            "; {} equal, {} different",
            counted(samples.equal, "sample", "samples"),
            samples.different
        ),
    };
    match stats.loading {
        0 => format!(
            "{}/s, {} behind, at most {:.2} s{samples}",
            counted(rate as u64, "command", "commands"),
            bytes(stats.behind_bytes),
            behind.as_secs_f64()
        ),
        _ => format!(
            "{} loaded, {}/s; {} of later commands buffered",
            counted(stats.keys, "key", "keys"),
            counted(rate as u64, "", "").trim_end(),
            bytes(stats.behind_bytes)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Result<OldAddress, String> {
        OldAddress::read(text).expect("it is meant as one")
    }

    #[test]
    fn addresses_are_read_as_other_programs_write_them() {
        let plain = address("redis://old").unwrap();
        assert_eq!(
            (&*plain.host, plain.port, plain.is_tls),
            ("old", 6379, false)
        );
        let full = address("rediss://ann:p%40ss:w@[::1]:7000/").unwrap();
        assert_eq!((&*full.host, full.port, full.is_tls), ("::1", 7000, true));
        assert_eq!(full.user.as_deref(), Some("ann"));
        assert_eq!(full.password.as_deref(), Some(&b"p@ss:w"[..]));
        let password = address("redis://:secret@old").unwrap();
        assert_eq!(
            (password.user, password.password),
            (None, Some(b"secret".to_vec()))
        );
        assert!(OldAddress::read("/var/lib/redis/dump.rdb").is_none());
        for wrong in [
            "redis://",
            "redis://old:0",
            "redis://old:x",
            "redis://old/1",
            "redis://:hush%4@old",
        ] {
            let text = address(wrong).unwrap_err();
            assert!(text.contains("redis://USER@HOST:PORT") && !text.contains("hush"));
        }
    }

    #[test]
    fn how_far_behind_it_is_is_told_in_bytes_and_time() {
        let mut stats = FollowStats {
            servers: 1,
            commands: 3000,
            behind_bytes: 2048,
            ..FollowStats::default()
        };
        let second = Duration::from_secs(1);
        assert_eq!(
            text(&stats, Duration::from_millis(12), 1000, second),
            "2,000 commands/s, 2.0 KiB behind, at most 0.01 s"
        );
        stats.loading = 1;
        stats.keys = 10;
        assert!(text(&stats, Duration::ZERO, 0, second).starts_with("10 keys loaded"));
    }
}
