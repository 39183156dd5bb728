//! `ringfort backup`: fetches data from the nodes and prints the results. The backup format is in
//! `ringfort_backup`.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::json;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use ringfort_backup::{
    back_up, restore, step_back, survey, timestamp_text, BackupError, BackupEvent, BackupOptions,
    BackupStore, LogRead, Nodes, PointInTime, RestorePoint, Survey,
};
use ringfort_http::api::{BackupStart, NodeView, PositionsView, Refusal};

use super::client::OperatorClient;
use super::failure::{CommandFailure, Completion};
use super::table::{Align, TextTable};
use super::terminal::Terminal;
use super::text::{bytes, counted};
use super::watch::Stop;
use super::{Format, Session};

/// Timeout for starting a backup on a node, or for the next entries.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// Timeout for a whole snapshot.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(3600);
/// Maximum number of requests for a snapshot that is still being created.
const SNAPSHOT_TRIES: usize = 60;
/// The delay before restarting after a gap in the log.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(crate) const AT_HELP: &str =
    "Point in time: latest, \"5m ago\", a date such as 2026-12-20T14:03:07Z, or Unix seconds";

/// A backup subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BackupOrder {
    Make {
        place: PathBuf,
        options: BackupOptions,
    },
    List {
        place: PathBuf,
        is_checked: bool,
    },
    Verify {
        place: PathBuf,
        point: RestorePoint,
    },
}

impl From<BackupError> for CommandFailure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Nodes(reason) => Self::Unreachable(reason),
            BackupError::Unconfirmed(reason) => Self::Unreachable(format!(
                "{reason}. Start the nodes that are down, or save what is there with --allow-stale"
            )),
            error => Self::Refused {
                kind: Refusal::Conflict,
                reason: error.to_string(),
            },
        }
    }
}

/// The value of `--at`.
pub(crate) fn parse_restore_point(text: &str) -> Result<RestorePoint, String> {
    parse_restore_point_at(text, OffsetDateTime::now_utc())
}

fn parse_restore_point_at(text: &str, now: OffsetDateTime) -> Result<RestorePoint, String> {
    const FORMS: &str = "expected latest, \"5m ago\", a date with a time zone such as 2026-12-20T14:03:07Z, or Unix seconds";
    let text = text.trim();
    let lower = text.to_ascii_lowercase();
    if lower == "latest" {
        return Ok(RestorePoint::Latest);
    }
    if let Ok(number) = text.parse::<u64>() {
        // As `date +%s` prints it, or in milliseconds.
        let factor = if number < 100_000_000_000 { 1000 } else { 1 };
        return Ok(RestorePoint::At(number * factor));
    }
    let unix_ms = |point_in_time: OffsetDateTime| point_in_time.unix_timestamp_nanos() / 1_000_000;
    let at_ms = match lower.strip_suffix("ago") {
        Some(age) => unix_ms(now) - i128::from(parse_age_ms(age).ok_or(FORMS)?),
        None => unix_ms(OffsetDateTime::parse(text, &Rfc3339).map_err(|_| FORMS)?),
    };
    let at_ms = u64::try_from(at_ms).map_err(|_| "the time is before 1970")?;
    Ok(RestorePoint::At(at_ms))
}

/// `5m`, `1h30m`, `2 days`. A number without a unit is refused.
fn parse_age_ms(text: &str) -> Option<u64> {
    let (mut rest, mut total) = (text.trim(), None);
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let end = after.find(|c: char| c.is_ascii_digit());
        let (unit, after) = after.split_at(end.unwrap_or(after.len()));
        let unit_ms: u64 = match unit.trim() {
            "ms" => 1,
            "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
            "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
            "h" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => 86_400_000,
            _ => return None,
        };
        let part_ms = unit_ms.checked_mul(number.parse().ok()?)?;
        (rest, total) = (after, Some(part_ms.checked_add(total.unwrap_or(0))?));
    }
    total
}

/// What an operator should know about the point that is being restored.
pub(crate) fn restore_notes(point_in_time: &PointInTime) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(flushed_ms) = point_in_time.flushed_ms {
        notes.push(format!(
            "this includes a FLUSHALL, FLUSHDB or SWAPDB: use --at {} for the data before it",
            timestamp_text(flushed_ms.saturating_sub(1))
        ));
    }
    notes.extend(point_in_time.unproven.clone());
    notes
}

pub(super) fn carry_out(
    session: &Session,
    terminal: &mut Terminal,
    order: &BackupOrder,
) -> Result<Completion, CommandFailure> {
    match order {
        BackupOrder::Make { place, options } => make(session, terminal, place, options),
        BackupOrder::List { place, is_checked } => list(session, terminal, place, *is_checked),
        BackupOrder::Verify { place, point } => verify(terminal, place, *point),
    }
}

/// Without `--at` it checks the whole log as well as the newest backup.
fn verify(
    terminal: &mut Terminal,
    place: &Path,
    point: RestorePoint,
) -> Result<Completion, CommandFailure> {
    let store = open_store(place)?;
    let point_in_time = restore(&*store, point, None)?;
    let keys = counted(point_in_time.check()?, "key", "keys");
    if let Some(why) = point_in_time.unproven {
        return Err(CommandFailure::refused(why));
    }
    let found = match point {
        RestorePoint::Backup => survey(&*store, true)?,
        _ => Survey::default(),
    };
    let verdict = match found.problems.is_empty() {
        true => "the backup is complete and intact",
        false => "this backup is intact, but other times cannot be restored",
    };
    let at = timestamp_text(point_in_time.at_ms);
    terminal.print(&format!("{keys} as of {at}: {verdict}.\n"))?;
    terminal.print(&spans_text(&found, true))?;
    report_problems(terminal, &found)
}

fn spans_text(found: &Survey, is_checked: bool) -> String {
    let verdict = match is_checked {
        true => "can be restored",
        false => "was logged (not checked)",
    };
    let mut text = String::new();
    for span in &found.spans {
        let (from, until) = (timestamp_text(span.from_ms), timestamp_text(span.until_ms));
        text += &format!("\nEvery moment from {from} to {until} {verdict}.\n");
    }
    text
}

fn report_problems(terminal: &mut Terminal, found: &Survey) -> Result<Completion, CommandFailure> {
    for line in found.warnings.iter().chain(&found.problems) {
        terminal.note(&format!("ringfort: {line}"))?;
    }
    Ok(match found.problems.is_empty() {
        true => Completion::Done,
        false => Completion::Found,
    })
}

fn open_store(place: &Path) -> Result<Box<dyn BackupStore>, CommandFailure> {
    ringfort_object_store::open(place).map_err(CommandFailure::Usage)
}

fn make(
    session: &Session,
    terminal: &mut Terminal,
    place: &Path,
    options: &BackupOptions,
) -> Result<Completion, CommandFailure> {
    step_back();
    let follow = options.follow;
    let nodes = HttpNodes {
        client: &session.client,
        addresses: Mutex::default(),
    };
    let stop = Stop::catch()?;
    let store = open_store(place)?;
    loop {
        let mut told = Ok(());
        let done = back_up(&nodes, &*store, options, stop.flag(), &mut |event| {
            let report = match event {
                BackupEvent::Done(report) => report,
                BackupEvent::Warning(text) => {
                    return drop(terminal.note(&format!("ringfort: {text}")))
                }
                BackupEvent::Reached(_) => return,
            };
            let text = format!(
                "{}: {}, {}; {} written{}\n",
                timestamp_text(report.moment_ms),
                counted(report.keys, "key", "keys"),
                bytes(report.bytes),
                bytes(report.written_bytes),
                if report.is_stale {
                    "; stale: it may lack acknowledged writes"
                } else {
                    ""
                },
            );
            told = terminal.print(&text);
        });
        told?;
        match done {
            Ok(()) if stop.is_requested() && follow.is_none() => {
                return Ok(Completion::Interrupted)
            }
            Ok(()) => return Ok(Completion::Done),
            Err(_) if stop.is_requested() => return Ok(Completion::Interrupted),
            Err(error @ (BackupError::Nodes(_) | BackupError::Unconfirmed(_)))
                if follow.is_some() =>
            {
                terminal.note(&format!(
                    "ringfort: {error}. Restarting the log with a new full backup."
                ))?;
                std::thread::sleep(RETRY_PAUSE);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn list(
    session: &Session,
    terminal: &mut Terminal,
    place: &Path,
    is_checked: bool,
) -> Result<Completion, CommandFailure> {
    let found = survey(&*open_store(place)?, is_checked)?;
    if session.format == Format::Json {
        let text = json!({
            "backups": found.backups,
            "spans": found.spans,
            "checked": is_checked,
            "problems": found.problems,
            "warnings": found.warnings,
        });
        terminal.print(&format!("{text}\n"))?;
        return report_problems(terminal, &found);
    }
    let mut table = TextTable::new(&[
        ("TIME", Align::Left),
        ("KEYS", Align::Right),
        ("DATA", Align::Right),
    ]);
    for view in &found.backups {
        table.row(vec![
            (timestamp_text(view.moment_ms) + if view.stale { " (stale)" } else { "" }).into(),
            view.keys.to_string().into(),
            bytes(view.bytes).into(),
        ]);
    }
    let text = table.render(terminal.paint) + &spans_text(&found, is_checked);
    terminal.print(&text)?;
    report_problems(terminal, &found)
}

/// The nodes of the cluster, over HTTP.
struct HttpNodes<'a> {
    client: &'a OperatorClient,
    /// By id.
    addresses: Mutex<BTreeMap<String, String>>,
}

fn failed(failure: CommandFailure) -> BackupError {
    BackupError::Nodes(failure.to_string())
}

impl HttpNodes<'_> {
    fn address(&self, node: &str) -> Result<String, BackupError> {
        let addresses = self
            .addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let address = addresses.get(node).cloned();
        address.ok_or_else(|| BackupError::Nodes(format!("node {node} has not responded yet")))
    }

    /// The given addresses, and those of the nodes that they know.
    fn all_addresses(&self) -> Result<Vec<String>, BackupError> {
        let mut all = self.client.addresses().to_vec();
        let nodes = self
            .client
            .get::<Vec<NodeView>>("/v1/nodes")
            .map_err(failed)?;
        for node in nodes.value {
            if node.http_port > 0 {
                let host = match node.host.contains(':') {
                    true => format!("[{}]", node.host),
                    false => node.host,
                };
                all.push(format!("{host}:{}", node.http_port));
            }
        }
        Ok(all)
    }
}

impl Nodes for HttpNodes<'_> {
    fn begin(&self) -> Result<Vec<BackupStart>, BackupError> {
        let mut starts: Vec<BackupStart> = Vec::new();
        let mut refused = None;
        for address in self.all_addresses()? {
            let known = self
                .addresses
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone();
            let is_asked = |start: &BackupStart| known.get(&start.node) == Some(&address);
            if starts.iter().any(is_asked) {
                continue;
            }
            match self
                .client
                .post_at::<BackupStart>(&address, "/v1/backup", ANSWER_WITHIN)
            {
                Ok(start) if starts.iter().any(|other| other.node == start.node) => {}
                Ok(start) => {
                    let mut addresses = self
                        .addresses
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner);
                    addresses.insert(start.node.clone(), address);
                    starts.push(start);
                }
                Err(failure) => refused = Some(failure),
            }
        }
        match refused {
            Some(failure) if starts.is_empty() => Err(failed(failure)),
            _ => Ok(starts),
        }
    }

    fn confirm(&self) -> Result<PositionsView, BackupError> {
        let answer = self.client.get("/v1/backup/positions");
        Ok(answer.map_err(failed)?.value)
    }

    fn log(&self, node: &str, worker: u16, run: u64, from: u64) -> Result<LogRead, BackupError> {
        let path = format!("/v1/backup/log/{worker}?run={run}&from={from}");
        match self
            .client
            .open_at(&self.address(node)?, &path, ANSWER_WITHIN)
        {
            Ok(mut body) => {
                let mut entries = Vec::new();
                let read = body.read_to_end(&mut entries);
                read.map_err(|error| BackupError::Nodes(error.to_string()))?;
                Ok(LogRead::Entries(vec![entries.into()]))
            }
            Err(CommandFailure::Refused {
                kind: Refusal::Conflict,
                ..
            }) => Ok(LogRead::Lost),
            Err(failure) => Err(failed(failure)),
        }
    }

    fn snapshot(
        &self,
        node: &str,
        shard: u32,
        from: u64,
    ) -> Result<Box<dyn Read + Send>, BackupError> {
        let path = format!("/v1/backup/snapshots/{shard}?from={from}");
        let address = self.address(node)?;
        let mut tries = 0;
        loop {
            match self.client.open_at(&address, &path, SNAPSHOT_WITHIN) {
                Ok(body) => return Ok(body),
                Err(CommandFailure::Unreachable(_)) if tries < SNAPSHOT_TRIES => {
                    tries += 1;
                    std::thread::sleep(Duration::from_millis(500));
                }
                Err(failure) => return Err(failed(failure)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_read_as_people_and_programs_write_it() {
        let ms = 1_766_239_387_000;
        for text in [
            "2025-12-20T14:03:07Z",
            "2025-12-20T15:03:07+01:00",
            "1766239387",
            "1766239387000",
        ] {
            assert_eq!(
                parse_restore_point(text),
                Ok(RestorePoint::At(ms)),
                "{text}"
            );
        }
        assert_eq!(timestamp_text(ms), "2025-12-20T14:03:07Z");
        assert_eq!(parse_restore_point("Latest"), Ok(RestorePoint::Latest));
        let now = OffsetDateTime::from_unix_timestamp(1_766_239_387).unwrap();
        for (text, seconds) in [
            ("5m ago", 300),
            ("1h30m ago", 5400),
            (" 2 Days 1 second ago", 172_801),
        ] {
            let expected = RestorePoint::At(ms - seconds * 1000);
            assert_eq!(parse_restore_point_at(text, now), Ok(expected), "{text}");
        }
        let ages = [
            "ago",
            "5 ago",
            "5m",
            "m ago",
            "-5m ago",
            "1.5h ago",
            "5µ ago",
            "99999d ago",
            "9999999999999999d ago",
        ];
        for text in ["yesterday", "2025-12-20", "1950-01-01T00:00:00Z", "-1", ""]
            .into_iter()
            .chain(ages)
        {
            assert!(parse_restore_point(text).is_err(), "{text}");
        }
    }
}
