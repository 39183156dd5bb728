//! The catalog of a store: which backup and log range a point in time needs, and which points can
//! be restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use super::continuity::{prove, LogClaim, Verdict};
use super::format::{head, newest_backup_ms, timestamp_text, BackupView, Manifest, StoreHead};
use super::log_files::LogFile;
use super::spans::{LogSpan, SpanRecord};
use super::transfer::{for_each_parallel, lock};
use super::{pieces, BackupError, BackupStore};

/// A backup without `--follow` begins its last log file within this time after its moment.
const LAST_FILE_WITHIN_MS: u64 = 1_000;
/// Restorable times that an error lists.
const LISTED_MAX: usize = 8;

/// The point in time to restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest full backup.
    #[default]
    Backup,
    /// The newest time that the backups and the log reach.
    Latest,
    /// Milliseconds since 1970.
    At(u64),
}

/// The result of checking a whole store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The full backups for which nothing was found missing, the oldest first.
    pub backups: Vec<BackupView>,
    /// The periods in which every point can be restored.
    pub spans: Vec<LogSpan>,
    /// What is missing or damaged.
    pub problems: Vec<String>,
    /// What could not be decided.
    pub warnings: Vec<String>,
}

/// Why the newest time in the listing may not be the newest that was written.
enum Doubt {
    Lost(BackupError),
    Unclear(String),
}

/// A listing of a store.
pub(super) struct Catalog<'v> {
    store: &'v dyn BackupStore,
    pub head: StoreHead,
    /// The moments of the full backups, the oldest first.
    backups: Vec<u64>,
    spans: Vec<SpanRecord>,
    /// When each begins, and its error.
    damaged_spans: Vec<(u64, String)>,
    /// The newest backup that a writer has announced.
    announced_ms: Option<u64>,
    pub files: Vec<LogFile>,
}

/// Checks that the pieces of every backup exist and that the log is complete, which reads all of the log. Without `is_checked` it reports only what
/// the manifests and spans claim.
///
/// # Errors
/// When the store cannot be read. Damage is part of the result.
pub fn survey(store: &dyn BackupStore, is_checked: bool) -> Result<Survey, BackupError> {
    match Catalog::read(store) {
        Err(BackupError::Missing(_)) if Manifest::timestamps(store)?.is_empty() => {
            Ok(Survey::default())
        }
        catalog => catalog?.survey(is_checked),
    }
}

impl<'v> Catalog<'v> {
    pub fn read(store: &'v dyn BackupStore) -> Result<Self, BackupError> {
        // In the reverse order of writing, so that a running backup cannot refer to something that is not listed.
        let head = head(store)?;
        let (mut spans, mut damaged_spans) = (Vec::new(), Vec::new());
        for from_ms in LogSpan::starts(store)? {
            match SpanRecord::read(store, from_ms) {
                Ok(record) => spans.push(record),
                Err(error @ BackupError::Damaged { .. }) => {
                    // Otherwise it was pruned after the listing.
                    if store.holds(&LogSpan::name(from_ms))? {
                        damaged_spans.push((from_ms, error.to_string()));
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Self {
            store,
            head,
            spans,
            damaged_spans,
            announced_ms: newest_backup_ms(store)?,
            backups: Manifest::timestamps(store)?,
            files: LogFile::all(store)?,
        })
    }

    /// The newest time that a backup or a span claims.
    pub fn latest_ms(&self) -> Option<u64> {
        let spans = self.spans.iter().map(|record| record.span.until_ms);
        spans.chain(self.backups.last().copied()).max()
    }

    /// The time of a point, and the backup from which it is restored.
    pub fn resolve(&self, point: RestorePoint) -> Result<(Manifest, u64), BackupError> {
        let at_ms = match point {
            RestorePoint::At(at_ms) => Some(at_ms),
            RestorePoint::Backup => match self.lost_backup() {
                Some(lost) => return Err(self.with_alternatives(&lost.to_string())),
                None => self.backups.last().copied(),
            },
            RestorePoint::Latest => match self.doubt()? {
                Some(Doubt::Lost(lost)) => return Err(self.with_alternatives(&lost.to_string())),
                Some(Doubt::Unclear(text)) => return Err(self.with_alternatives(&text)),
                None => self.latest_ms(),
            },
        };
        let Some(at_ms) = at_ms else {
            let place = self.store.place("");
            return Err(BackupError::Missing(format!(
                "there is no backup in {place}"
            )));
        };
        let base_ms = self.backups.iter().rfind(|base_ms| **base_ms <= at_ms);
        let reaches = |base_ms: &&u64| {
            let span = self.span_of(**base_ms);
            **base_ms == at_ms || span.is_some_and(|record| record.span.contains(at_ms))
        };
        match base_ms.filter(reaches) {
            Some(base_ms) => Ok((self.manifest(*base_ms)?, at_ms)),
            None => {
                let mut text = format!("{} cannot be restored", timestamp_text(at_ms));
                for cause in self.lost_metadata()?.0 {
                    text += &format!("; {cause}");
                }
                Err(self.with_alternatives(&text))
            }
        }
    }

    /// What the log must hold to restore `at_ms` from `base`.
    pub fn claim<'a>(&self, base: &'a Manifest, at_ms: u64) -> Result<LogClaim<'a>, BackupError> {
        let mut claim = LogClaim {
            base,
            at_ms,
            end: None,
            end_ms: at_ms,
        };
        let Some(record) = self
            .span_of(base.moment_ms)
            .filter(|_| at_ms > base.moment_ms)
        else {
            return Ok(claim);
        };
        let next_ms = self.backups.iter().find(|next_ms| **next_ms >= at_ms);
        let next_ms = next_ms.filter(|next_ms| **next_ms < record.span.until_ms);
        claim.end = match next_ms.map(|next_ms| self.manifest(*next_ms)) {
            Some(Ok(next)) => Some(next.checkpoint()),
            None | Some(Err(BackupError::Damaged { .. })) => record.end(),
            Some(Err(error)) => return Err(error),
        };
        claim.end_ms = (claim.end.as_ref()).map_or(record.span.until_ms, |end| end.at_ms);
        Ok(claim)
    }

    fn manifest(&self, moment_ms: u64) -> Result<Manifest, BackupError> {
        let manifest = Manifest::read(self.store, moment_ms)?;
        manifest.check_groups(self.store, &self.head)?;
        Ok(manifest)
    }

    /// The span that goes furthest from a backup.
    fn span_of(&self, base_ms: u64) -> Option<&SpanRecord> {
        let spans = self.spans.iter().filter(|it| it.span.contains(base_ms));
        spans.max_by_key(|record| record.span.until_ms)
    }

    /// A span begins with its first backup that was not pruned.
    fn claimed_span(&self, span: LogSpan) -> Option<LogSpan> {
        let from_ms = *self.backups.iter().find(|it| span.contains(**it))?;
        Some(LogSpan { from_ms, ..span })
    }

    fn with_alternatives(&self, reason: &str) -> BackupError {
        let spans = self
            .spans
            .iter()
            .filter_map(|it| self.claimed_span(it.span));
        let mut periods: BTreeMap<u64, u64> = spans.map(|it| (it.from_ms, it.until_ms)).collect();
        let alone = self
            .backups
            .iter()
            .filter(|it| self.span_of(**it).is_none());
        periods.extend(alone.map(|moment_ms| (*moment_ms, *moment_ms)));
        let mut text = match periods.len() {
            0 => format!("{reason}. There is no backup in {}", self.store.place("")),
            1..=LISTED_MAX => format!("{reason}. The backups cover these times for --at:"),
            _ => format!("{reason}. The newest times that the backups cover for --at:"),
        };
        let older = periods.len().saturating_sub(LISTED_MAX);
        for (from_ms, until_ms) in periods.into_iter().skip(older) {
            text += &format!("\n  {}", timestamp_text(from_ms));
            if until_ms > from_ms {
                text += &format!(" to {}", timestamp_text(until_ms));
            }
        }
        BackupError::Missing(text)
    }

    /// A manifest that must exist and is newer than all that do.
    fn lost_backup(&self) -> Option<BackupError> {
        let starts = self.spans.iter().map(|record| record.span.from_ms);
        let newest_ms = starts.chain(self.announced_ms).max()?;
        (self.backups.last() < Some(&newest_ms)).then(|| self.missing_manifest(newest_ms))
    }

    fn missing_manifest(&self, moment_ms: u64) -> BackupError {
        BackupError::damaged(self.store, &Manifest::name(moment_ms), "is missing")
    }

    fn doubt(&self) -> Result<Option<Doubt>, BackupError> {
        let latest_ms = self.latest_ms().unwrap_or(0);
        let newest_span = self.spans.last().map(|record| record.span.from_ms);
        let newest_backup = self.backups.last().copied();
        let damaged = self.damaged_spans.last();
        if let Some((_, text)) = damaged.filter(|(from_ms, _)| Some(*from_ms) > newest_span) {
            return Ok(Some(Doubt::Lost(BackupError::Missing(text.clone()))));
        }
        if let Some(lost_ms) = self.announced_ms.filter(|it| *it > latest_ms) {
            return Ok(Some(Doubt::Lost(self.missing_manifest(lost_ms))));
        }
        let Some(file) = self.files.last() else {
            return Ok(None);
        };
        let header = match file.open(self.store, &self.head.cluster) {
            Ok(content) => content.header,
            // The proof of continuity reports it if it is needed.
            Err(BackupError::Damaged { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let Some(header) = header else {
            let is_followed = newest_backup.is_some_and(|it| self.span_of(it).is_some());
            let is_unclear = !is_followed && file.begun_ms > latest_ms + LAST_FILE_WITHIN_MS;
            return Ok(is_unclear.then(|| Doubt::Unclear(format!(
                "{} is newer than the newest backup, but no span covers it: a file in spans/ is missing, or a backup is unfinished",
                self.store.place(&file.name)
            ))));
        };
        let Some(written) = header.span.filter(|span| span.until_ms > latest_ms) else {
            return Ok(None);
        };
        // A running backup may have moved on since the listing.
        Ok(match SpanRecord::read(self.store, written.from_ms) {
            Ok(record) if record.span.until_ms >= written.until_ms => None,
            Ok(_) => {
                let name = LogSpan::name(written.from_ms);
                let what = format!(
                    "is outdated: it once reached {}",
                    timestamp_text(written.until_ms)
                );
                Some(Doubt::Lost(BackupError::damaged(self.store, &name, what)))
            }
            Err(error @ BackupError::Damaged { .. }) => Some(Doubt::Lost(error)),
            Err(error) => return Err(error),
        })
    }

    /// Manifests and spans that are missing or damaged, and doubts about them.
    fn lost_metadata(&self) -> Result<(BTreeSet<String>, Vec<String>), BackupError> {
        let damaged = self.damaged_spans.iter().map(|(_, text)| text.clone());
        let mut problems: BTreeSet<String> = damaged.collect();
        problems.extend(self.lost_backup().map(|lost| lost.to_string()));
        // Pruning removes backups from the oldest on, so only a later one counts as lost.
        let starts = self.spans.iter().map(|record| record.span.from_ms);
        for from_ms in starts.filter(|from_ms| self.backups.first() < Some(from_ms)) {
            if !self.backups.contains(&from_ms) {
                problems.insert(self.missing_manifest(from_ms).to_string());
            }
        }
        let mut warnings = Vec::new();
        match self.doubt()? {
            Some(Doubt::Lost(error)) => drop(problems.insert(error.to_string())),
            Some(Doubt::Unclear(text)) => warnings.push(text),
            None => {}
        }
        Ok((problems, warnings))
    }

    fn survey(&self, is_checked: bool) -> Result<Survey, BackupError> {
        let (problems, warnings) = self.lost_metadata()?;
        let mut survey = Survey {
            problems: problems.into_iter().collect(),
            warnings,
            ..Survey::default()
        };
        let mut stored = StoredPieces::default();
        for (position, base_ms) in self.backups.iter().copied().enumerate() {
            let span = self.span_of(base_ms).map(|record| record.span);
            let next_ms = self.backups.get(position + 1).copied().unwrap_or(u64::MAX);
            let until_ms = span.map_or(base_ms, |span| span.until_ms.min(next_ms));
            let checked = self.manifest(base_ms).and_then(|base| {
                if !is_checked {
                    return Ok((base.view(), Some(until_ms), Verdict::Complete));
                }
                stored.check(self.store, &base)?;
                let log = (self.store, self.head.cluster.as_str());
                let proof = prove(
                    log,
                    &self.files,
                    &self.claim(&base, until_ms)?,
                    |_, _, _| (),
                )?;
                Ok((base.view(), proof.complete_ms, proof.verdict))
            });
            let problem = match checked {
                Ok((view, complete_ms, verdict)) => {
                    if let Some(complete_ms) = complete_ms {
                        survey.add(view, span.map(|_| complete_ms));
                    }
                    match verdict {
                        Verdict::Complete => continue,
                        Verdict::Unproven(text) => {
                            survey.warnings.push(text);
                            continue;
                        }
                        Verdict::Incomplete(error) => error,
                    }
                }
                Err(error @ BackupError::Damaged { .. }) => error,
                Err(error) => return Err(error),
            };
            // Otherwise it was pruned while it was being checked.
            if self.store.holds(&Manifest::name(base_ms))? {
                survey.problems.push(problem.to_string());
            }
        }
        Ok(survey)
    }
}

impl Survey {
    /// Adds a backup, and how far a complete log follows it.
    fn add(&mut self, backup: BackupView, until_ms: Option<u64>) {
        let from_ms = backup.moment_ms;
        self.backups.push(backup);
        match (self.spans.last_mut(), until_ms) {
            (_, None) => {}
            (Some(last), Some(until_ms)) if last.until_ms == from_ms => last.until_ms = until_ms,
            (_, Some(until_ms)) => self.spans.push(LogSpan { from_ms, until_ms }),
        }
    }
}

/// The names in the directories of pieces. Each directory is listed once.
#[derive(Default)]
struct StoredPieces(Mutex<BTreeMap<String, BTreeSet<String>>>);

impl StoredPieces {
    fn check(&mut self, store: &dyn BackupStore, backup: &Manifest) -> Result<(), BackupError> {
        let places: Vec<String> = backup.pieces().map(|it| pieces::place(it)).collect();
        let split = || places.iter().filter_map(|place| place.rsplit_once('/'));
        let mut directories: BTreeSet<&str> = split().map(|(directory, _)| directory).collect();
        directories.retain(|directory| !lock(&self.0).contains_key(*directory));
        for_each_parallel(store.parallelism(), directories, |directory| {
            let names = store.names(directory)?.into_iter().collect();
            lock(&self.0).insert(directory.into(), names);
            Ok::<(), BackupError>(())
        })?;
        let listed = lock(&self.0);
        let mut missing = split().filter(|(directory, name)| !listed[*directory].contains(*name));
        let Some((directory, name)) = missing.next() else {
            return Ok(());
        };
        let more = match missing.count() {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        let timestamp = timestamp_text(backup.moment_ms);
        let what = format!("is missing{more}, so the backup of {timestamp} cannot be restored");
        Err(BackupError::damaged(
            store,
            &format!("{directory}/{name}"),
            what,
        ))
    }
}
