//! Reads a *chain*, the segments of one worker and generation, and determines why its records end: a clean stop, a
//! crash, a power cut or corruption. Changes nothing on disk, and only plans the changes.

use std::path::PathBuf;

use super::changes::{Cut, FileChanges, Resync};
use super::error::{Damage, RecoverError};
use super::hard_states::HardStates;
use super::layout::{RecordKind, SegmentHeader, SEGMENT_HEADER_BYTES};
use super::marks::Marks;
use super::reach::{DamagedLog, LoggedGroups};
use super::record::{Items, RecordItem};
use super::recover::{Loss, RecordView, RecoverOptions};
use super::scan::{Evidence, ReadBuffer, ScannedRecord, SegmentReader};
use super::segment::{Closed, Holdings};
use super::RecordNumber;
use crate::disk::{SharedDisk, SharedFile};
use crate::marker::LastStop;

/// A segment file in the directory.
pub(super) struct FoundSegment {
    pub path: PathBuf,
    pub worker: u32,
    pub sequence: u64,
    pub generation: u64,
    /// The header, or the reason why it is invalid.
    pub header: Result<SegmentHeader, &'static str>,
}

pub(super) type Consume<'c> =
    &'c mut dyn FnMut(&RecordView<'_>) -> Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Decides whether a corrupt log can be discarded.
pub(super) type Spares<'c> = &'c mut dyn FnMut(&DamagedLog) -> bool;

/// The combined result of replaying all chains.
#[derive(Default)]
pub(super) struct ReplayOutcome {
    pub kept: Vec<Closed>,
    pub hard_states: HardStates,
    pub last_number: RecordNumber,
    pub records: u64,
    pub bytes: u64,
    pub losses: Vec<Loss>,
    pub changes: FileChanges,
}

pub(super) struct ChainReplay<'c> {
    disk: &'c SharedDisk,
    options: RecoverOptions,
    newest: u64,
    consume: Consume<'c>,
    spares: Spares<'c>,
    buffer: ReadBuffer,
    /// This field and the next describe the current chain.
    marks: Marks,
    reach: LoggedGroups,
    /// Set when data loss was accepted. Later generations may depend on the dropped records, so they are dropped too.
    cut_generation: Option<u64>,
    pub outcome: ReplayOutcome,
}

/// How the records of one segment end.
enum End {
    /// With the record of this number, which says that the log continues in the next segment.
    Continues(RecordNumber),
    Final,
    /// No valid record follows.
    Open,
    Damaged(&'static str),
}

/// The position in a chain at which its records end.
#[derive(Clone, Copy, Default)]
struct Place {
    /// The index of the segment in the chain.
    at: usize,
    offset: u64,
    /// The number that the next record would have; `None` if the chain has no record at all.
    expected: Option<RecordNumber>,
}

enum Verdict {
    /// A crash during the last write, or simply the end of the log.
    Torn,
    /// Unsynced records were lost in a power cut.
    Unsynced,
    Damaged(&'static str),
}

impl<'c> ChainReplay<'c> {
    pub fn new(
        disk: &'c SharedDisk,
        options: RecoverOptions,
        newest: u64,
        consume: Consume<'c>,
        spares: Spares<'c>,
    ) -> Self {
        Self {
            disk,
            options,
            newest,
            consume,
            spares,
            buffer: ReadBuffer::default(),
            marks: Marks::default(),
            reach: LoggedGroups::default(),
            cut_generation: None,
            outcome: ReplayOutcome::default(),
        }
    }

    /// Reads the segments of one worker and generation. Chains come in order of generation, then worker.
    pub fn chain(&mut self, chain: &[FoundSegment]) -> Result<(), RecoverError> {
        let generation = chain.first().map_or(0, |segment| segment.generation);
        if self.cut_generation.is_some_and(|cut| cut < generation) {
            return self.drop_chain(chain);
        }
        self.marks.clear();
        self.reach = LoggedGroups::default();
        self.read(chain)?;
        if generation == self.newest {
            self.plan_resync(chain);
        }
        Ok(())
    }

    fn read(&mut self, chain: &[FoundSegment]) -> Result<(), RecoverError> {
        const MISSING: Verdict = Verdict::Damaged("the next segment is missing");
        let mut expected = None;
        // The position of the previous segment's `Continues` record. If the continuation is missing, the log ends
        // there.
        let mut before = Place::default();
        for (at, segment) in chain.iter().enumerate() {
            if at > 0 && chain[at - 1].sequence + 1 != segment.sequence {
                return self.judged(chain, (at - 1, before.offset), before, MISSING);
            }
            let header = match &segment.header {
                Ok(header) => header,
                Err(what) => return self.judged(chain, (at, 0), before, Verdict::Damaged(what)),
            };
            let (offset, end) = self.segment(segment, header, &mut expected)?;
            let place = Place {
                at,
                offset,
                expected,
            };
            match end {
                End::Continues(number) => {
                    before = Place {
                        expected: Some(number),
                        ..place
                    }
                }
                End::Final => return self.ended(chain, place),
                End::Open => return self.open_end(chain, place),
                End::Damaged(what) => {
                    return self.judged(chain, (at, offset), place, Verdict::Damaged(what));
                }
            }
        }
        self.judged(chain, (before.at, before.offset), before, MISSING)
    }

    /// A crash of the process may leave records unsynced.
    fn plan_resync(&mut self, chain: &[FoundSegment]) {
        for segment in chain {
            let first = self.marks.first_in(segment.sequence);
            let kept = self
                .outcome
                .kept
                .iter()
                .rev()
                .find(|kept| kept.path == segment.path);
            if let (Some(from), Some(kept)) = (first, kept) {
                let path = segment.path.clone();
                self.outcome.changes.resync.push(Resync {
                    path,
                    from,
                    end: kept.bytes,
                });
            }
        }
    }

    /// Reads one segment's records, and lists the segment as kept. Returns how and where they end: before a `Continues`
    /// record, and after any other.
    fn segment(
        &mut self,
        segment: &FoundSegment,
        header: &SegmentHeader,
        expected: &mut Option<RecordNumber>,
    ) -> Result<(u64, End), RecoverError> {
        let failed = |error| RecoverError::io("read", &segment.path, error);
        let file = self.disk.open(&segment.path).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let mut reader = SegmentReader::new(&*file, len, header, &mut self.buffer);
        let mut holdings = Holdings::default();
        let mut first_record = RecordNumber(0);
        let end = loop {
            let offset = reader.offset;
            let (record, items) = match reader.step(*expected).map_err(failed)? {
                ScannedRecord::Record { header, items } => (header, items),
                ScannedRecord::Nothing if len < header.capacity => {
                    break (offset, End::Damaged("the file was truncated"));
                }
                ScannedRecord::Nothing => break (offset, End::Open),
                ScannedRecord::Malformed => break (offset, End::Damaged("invalid record")),
            };
            if first_record.0 == 0 {
                first_record = record.number;
            }
            *expected = Some(RecordNumber(record.number.0.saturating_add(1)));
            self.marks.note(&record, offset);
            self.outcome.last_number = self.outcome.last_number.max(record.number);
            match record.kind {
                RecordKind::Continues => break (offset, End::Continues(record.number)),
                RecordKind::Final => break (reader.offset, End::Final),
                RecordKind::Data => {}
            }
            self.reach.note(&items);
            note(&items, &mut holdings, &mut self.outcome);
            self.outcome.records += 1;
            let view = RecordView {
                worker: segment.worker,
                number: record.number,
                path: &segment.path,
                offset,
                items,
            };
            (self.consume)(&view).map_err(|source| RecoverError::Refused {
                path: segment.path.clone(),
                offset,
                source,
            })?;
        };
        let bytes = match end.1 {
            End::Continues(_) => reader.offset,
            _ => end.0,
        };
        self.outcome.bytes += bytes;
        let path = segment.path.clone();
        self.outcome.kept.push(Closed {
            path,
            bytes,
            first_record,
            holdings,
        });
        Ok(end)
    }

    /// Handles a chain that has its end record. Only an unused, preallocated segment may follow that.
    fn ended(&mut self, chain: &[FoundSegment], place: Place) -> Result<(), RecoverError> {
        // An unreadable segment could equally be the log of the next generation.
        let later = chain.iter().enumerate().skip(place.at + 1);
        let unreadable = later.filter_map(|(at, segment)| Some((at, segment.header.err()?)));
        if let Some((at, what)) = unreadable.into_iter().next() {
            return self.judged(chain, (at, 0), place, Verdict::Damaged(what));
        }
        let evidence = self.search(
            chain,
            place.at + 1,
            SEGMENT_HEADER_BYTES as u64,
            Some(RecordNumber(0)),
        )?;
        if evidence.records > 0 {
            let verdict = Verdict::Damaged("records follow the end of the log");
            return self.judged(chain, (place.at, place.offset), place, verdict);
        }
        let path = chain[place.at].path.clone();
        self.outcome.changes.trim.push((path, place.offset));
        self.remove_after(chain, place.at);
        Ok(())
    }

    /// The chain ends without an end record.
    fn open_end(&mut self, chain: &[FoundSegment], place: Place) -> Result<(), RecoverError> {
        let evidence = self.search(chain, place.at, place.offset, place.expected)?;
        let verdict = self.verdict(chain, &place, evidence);
        self.judged(chain, (place.at, place.offset), place, verdict)
    }

    fn verdict(&self, chain: &[FoundSegment], place: &Place, evidence: Evidence) -> Verdict {
        if let Some(what) = chain[place.at + 1..]
            .iter()
            .find_map(|segment| segment.header.err())
        {
            return Verdict::Damaged(what);
        }
        // Recovery and a clean stop both write an end record, so a missing one means that the log was truncated later.
        // The exception is a log with only its first record: it may have been opened after a clean stop, before the
        // marker was updated.
        let first = self
            .outcome
            .kept
            .iter()
            .rev()
            .nth(place.at)
            .map(|kept| kept.first_record.0);
        let is_unused = place
            .expected
            .is_none_or(|next| Some(next.0) == first.map(|first| first + 1));
        let ended = self.options.last_stop == LastStop::Orderly && !is_unused;
        if chain[place.at].generation < self.newest || ended {
            return Verdict::Damaged("the end of the log is missing");
        }
        if evidence.records == 0 {
            return Verdict::Torn;
        }
        // The first record of a log is synced before anything follows.
        let was_synced = place
            .expected
            .is_none_or(|bad| evidence.synced_through >= bad);
        if self.options.last_stop == LastStop::PowerCut && !was_synced {
            return Verdict::Unsynced;
        }
        Verdict::Damaged("a damaged record is followed by valid ones")
    }

    /// Acts on a verdict about `bad` (a segment of the chain and an offset): either returns an error, or ends the log
    /// at `place`.
    fn judged(
        &mut self,
        chain: &[FoundSegment],
        bad: (usize, u64),
        place: Place,
        verdict: Verdict,
    ) -> Result<(), RecoverError> {
        let path = chain
            .get(bad.0)
            .map(|segment| segment.path.clone())
            .unwrap_or_default();
        let damage = match verdict {
            Verdict::Torn => {
                tracing::info!(path = %path.display(), offset = bad.1, "found the end of the WAL");
                None
            }
            Verdict::Unsynced => None,
            Verdict::Damaged(what) => {
                let damage = Damage {
                    path: path.clone(),
                    offset: bad.1,
                    what,
                };
                if self.is_spared(chain, &damage) {
                    self.drop_damaged(chain);
                    return Ok(());
                }
                if !self.options.accept_data_loss {
                    return Err(RecoverError::Damaged(damage));
                }
                self.cut_generation = chain.first().map(|segment| segment.generation);
                Some(damage)
            }
        };
        if !matches!(verdict, Verdict::Torn) {
            let evidence = self.search(chain, place.at, place.offset, place.expected)?;
            let loss = Loss {
                path,
                offset: bad.1,
                records: evidence.records,
                segments: chain.len() - place.at - 1,
                damage,
            };
            tracing::warn!(
                path = %loss.path.display(), offset = loss.offset, records = loss.records, segments = loss.segments,
                damaged = loss.damage.is_some(), "truncating the WAL at this offset; later records are discarded"
            );
            self.outcome.losses.push(loss);
        }
        self.cut(chain, place);
        Ok(())
    }

    /// Whether the consumer agrees to discard a corrupt log.
    fn is_spared(&mut self, chain: &[FoundSegment], damage: &Damage) -> bool {
        // An unreadable segment could equally belong to another generation, which had other groups.
        let is_whole = chain.iter().all(|segment| segment.header.is_ok());
        let damaged = DamagedLog {
            damage: damage.clone(),
            groups: self.reach.groups().filter(|_| is_whole),
        };
        (self.spares)(&damaged)
    }

    /// Plans the removal of a whole log. None of its contents may be used any more.
    fn drop_damaged(&mut self, chain: &[FoundSegment]) {
        let is_in_chain = |kept: &Closed| chain.iter().any(|segment| segment.path == kept.path);
        self.outcome.kept.retain(|kept| !is_in_chain(kept));
        self.remove_all(chain);
    }

    fn remove_all(&mut self, chain: &[FoundSegment]) {
        let paths = chain.iter().map(|segment| segment.path.clone());
        self.outcome.changes.remove.extend(paths);
    }

    /// Plans the end record, and the removal of everything after it.
    fn cut(&mut self, chain: &[FoundSegment], place: Place) {
        self.remove_after(chain, place.at);
        let segment = &chain[place.at];
        match (place.expected, &segment.header) {
            (Some(number), Ok(header)) if place.offset > 0 => {
                let cut = Cut {
                    path: segment.path.clone(),
                    offset: place.offset,
                    number,
                    header: *header,
                };
                if let Some(last) = self.outcome.kept.last_mut() {
                    last.bytes = cut.end();
                }
                self.outcome.last_number = self.outcome.last_number.max(number);
                self.outcome.changes.cuts.push(cut);
            }
            // Nothing of the segment can be kept.
            (_, header) => {
                if header.is_ok() {
                    self.outcome.kept.pop();
                }
                self.outcome.changes.remove.push(segment.path.clone());
            }
        }
    }

    /// Drops a whole chain, because it may depend on records that were dropped before it.
    fn drop_chain(&mut self, chain: &[FoundSegment]) -> Result<(), RecoverError> {
        let evidence = self.search(chain, 0, SEGMENT_HEADER_BYTES as u64, Some(RecordNumber(0)))?;
        if let Some(first) = chain.first() {
            self.outcome.losses.push(Loss {
                path: first.path.clone(),
                offset: 0,
                records: evidence.records,
                segments: chain.len(),
                damage: None,
            });
        }
        self.remove_all(chain);
        Ok(())
    }

    fn remove_after(&mut self, chain: &[FoundSegment], at: usize) {
        self.outcome
            .changes
            .remove
            .extend(chain[at + 1..].iter().map(|segment| segment.path.clone()));
    }

    /// Searches for records with numbers above `after`, from a position to the end of the chain. See
    /// `SegmentReader::search`.
    fn search(
        &mut self,
        chain: &[FoundSegment],
        at: usize,
        offset: u64,
        mut after: Option<RecordNumber>,
    ) -> Result<Evidence, RecoverError> {
        let mut total = Evidence::default();
        let mut from = offset;
        for segment in chain.get(at..).unwrap_or_default() {
            if let Ok(header) = &segment.header {
                let failed = |error| RecoverError::io("read", &segment.path, error);
                let file: SharedFile = self.disk.open(&segment.path).map_err(failed)?;
                let len = file.len().map_err(failed)?;
                let mut reader = SegmentReader::new(&*file, len, header, &mut self.buffer);
                let found = reader
                    .search(from.max(SEGMENT_HEADER_BYTES as u64), after)
                    .map_err(failed)?;
                total.records += found.records;
                total.synced_through = total.synced_through.max(found.synced_through);
            }
            from = SEGMENT_HEADER_BYTES as u64;
            after = after.or(Some(RecordNumber(0)));
        }
        Ok(total)
    }
}

fn note(items: &Items<'_>, holdings: &mut Holdings, outcome: &mut ReplayOutcome) {
    let (kept, hard_states) = (&mut outcome.kept, &mut outcome.hard_states);
    for item in items.iter() {
        match item {
            RecordItem::Entries(run) => {
                holdings.note(run.group, run.last());
                hard_states.raise_commit(run.group, run.commit);
            }
            RecordItem::HardState { group, state } => hard_states.set(group, state),
            RecordItem::Forget(group) => {
                holdings.forget(group);
                kept.iter_mut().for_each(|kept| kept.holdings.forget(group));
                hard_states.forget(group);
            }
        }
    }
}
