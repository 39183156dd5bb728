//! XADD and XTRIM: append entries, and remove the oldest ones.

use ringfort_cluster::Old;
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::{Keyspace, Stream, StreamBound, StreamId, StreamLog, StreamPair};
use smallvec::SmallVec;

use super::edit_metadata;
use super::idempotence::Idempotence;
use super::ids::{self, write_id, NewId};
use super::references::References;
use crate::events::STREAM;
use crate::internal::REPLAY;
use crate::large_work::expect_elements;
use crate::{Call, CommandError, CommandResult};

/// The options between XADD's key and its new id, or after XTRIM's key.
pub(super) struct EntryOptions<'a> {
    no_mkstream: bool,
    bound: Option<StreamBound>,
    /// `~`: trim only whole nodes, unless each entry has to be examined anyway.
    is_approximate: bool,
    limit: Option<u64>,
    references: References,
    pub idempotence: Option<Idempotence<'a>>,
    /// See [`REPLAY`].
    is_replay: bool,
    /// The argument index of the new id.
    pub id_at: usize,
    id: NewId,
}

impl<'a> EntryOptions<'a> {
    pub fn parse(call: &Call<'a>, adds: bool) -> Result<Self, CommandError> {
        let mut options = EntryOptions {
            no_mkstream: false,
            bound: None,
            is_approximate: false,
            limit: None,
            references: References::Keep,
            idempotence: None,
            is_replay: false,
            id_at: call.len(),
            id: NewId::Auto,
        };
        let mut at = 2;
        while at < call.len() {
            let has_more = at + 1 < call.len();
            if adds && call.arg(at) == b"*" {
                options.id_at = at;
                break;
            } else if has_more && (call.is_word(at, "MAXLEN") || call.is_word(at, "MINID")) {
                at = options.parse_bound(call, at)?;
            } else if has_more && call.is_word(at, "LIMIT") {
                let limit = call.int(at + 1)?;
                let limit = u64::try_from(limit);
                options.limit = Some(
                    limit.map_err(|_| CommandError::new("ERR The LIMIT argument must be >= 0."))?,
                );
                at += 2;
            } else if adds && call.is_word(at, "NOMKSTREAM") {
                options.no_mkstream = true;
                at += 1;
            } else if let Some(references) = References::parse(call, at) {
                options.references = references;
                at += 1;
            } else if let Some(idempotence) = Idempotence::at(call, at).filter(|_| adds) {
                if options.idempotence.replace(idempotence).is_some() {
                    let text = "ERR syntax error, IDMP/IDMPAUTO specified multiple times";
                    return Err(CommandError::new(text));
                }
                idempotence.check()?;
                at += idempotence.words();
            } else if adds && !call.has(Old::StreamsHaveNoIdempotence) && call.is_word(at, REPLAY) {
                options.is_replay = true;
                at += 1;
            } else if adds {
                (options.id, options.id_at) = (NewId::parse(call.arg(at))?, at);
                break;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        options.check(adds)?;
        Ok(options)
    }

    /// Parses `MAXLEN|MINID [=|~] threshold`, and returns the index after it.
    fn parse_bound(&mut self, call: &Call, at: usize) -> Result<usize, CommandError> {
        if self.bound.is_some() {
            return Err(CommandError::new(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let sign = Some(call.arg(at + 1))
            .filter(|sign| at + 2 < call.len() && [&b"~"[..], b"="].contains(sign));
        self.is_approximate = sign == Some(b"~");
        let value_at = at + 1 + usize::from(sign.is_some());
        self.bound = Some(match call.is_word(at, "MAXLEN") {
            true => {
                let length = usize::try_from(call.int(value_at)?);
                StreamBound::Length(
                    length
                        .map_err(|_| CommandError::new("ERR The MAXLEN argument must be >= 0."))?,
                )
            }
            false => StreamBound::First(ids::id(call.arg(value_at), 0)?),
        });
        Ok(value_at + 1)
    }

    fn check(&self, adds: bool) -> CommandResult {
        let limits = self.limit.is_some_and(|limit| limit > 0);
        let wrong = match () {
            () if self.idempotence.is_some() && self.id != NewId::Auto && !self.is_replay => {
                "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"
            }
            () if limits && self.bound.is_none() => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            () if !adds && self.bound.is_none() => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            () if self.limit.is_some() && !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            () => return Ok(()),
        };
        Err(CommandError::new(wrong))
    }

    /// Whether it has a trimming option.
    pub fn trims(&self) -> bool {
        self.bound.is_some()
    }

    /// Whether trimming removes only the oldest entries and changes nothing else.
    pub fn removes_oldest(&self) -> bool {
        self.bound.is_none() || self.references == References::Keep
    }

    /// Trims a stream and returns the number of removed entries.
    fn trim(&self, stream: &mut StreamLog, node_entries_max: u64) -> usize {
        let Some(bound) = self.bound else {
            return 0;
        };
        // Bound the work of approximate trimming, unless LIMIT overrides it.
        let usual = match node_entries_max.saturating_mul(100) {
            0 => 10_000,
            entries => entries.min(1_000_000),
        };
        let at_most = match self.is_approximate {
            true => self.limit.unwrap_or(usual) as usize,
            false => 0,
        };
        match self.references {
            References::Keep => stream.trim(bound, self.is_approximate, at_most),
            references => references.trim(stream, bound, at_most),
        }
    }
}

pub(super) fn xadd(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = EntryOptions::parse(call, true)?;
    let first = options.id_at + 1;
    let words = call.len().saturating_sub(first);
    if words < 2 || words % 2 == 1 {
        return Err(CommandError::new(
            "ERR wrong number of arguments for 'xadd' command",
        ));
    }
    if options.id == NewId::Given(StreamId::MIN) {
        return Err(CommandError::new(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let there = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    if there.is_none() && options.no_mkstream {
        reply.null();
        return Ok(());
    }
    let (limits, now_ms) = (*keyspace.limits(), keyspace.wall_ms(call.now));
    let message = (options.idempotence).map(|it| (it.producer, it.id(call, first)));
    if let Some((producer, message_id)) = message.as_ref().filter(|_| !options.is_replay) {
        let producers = there.and_then(|stream| stream.producers.as_ref());
        if let Some(id) = producers.and_then(|it| it.find(producer, message_id, now_ms)) {
            write_id(reply, id);
            return count_duplicate(keyspace, call);
        }
    }
    let last = there.map_or(StreamId::MIN, |stream| stream.last_id);
    if last == StreamId::MAX {
        return Err(CommandError::new(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let id = options.id.behind(last, now_ms);
    let id = id.ok_or(CommandError::new(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    ))?;
    let pairs = (first..call.len()).step_by(2);
    let pairs: SmallVec<[StreamPair<'_>; 8]> =
        pairs.map(|at| (call.arg(at), call.arg(at + 1))).collect();
    if !StreamLog::takes(&pairs) {
        return Err(CommandError::new("ERR Elements are too large to be stored"));
    }
    let mut stream = keyspace.edit_or_default::<Stream>(call.arg(1), call.now)?;
    stream.push(id, &pairs, &limits);
    if let Some((producer, message_id)) = message {
        let producers = stream.producers_mut(&limits);
        producers.record(producer, &message_id, id);
        producers.was_duplicate = false;
    }
    if let Some(producers) = &mut stream.producers {
        producers.sweep(id, now_ms);
    }
    let trimmed = options.trim(&mut stream, limits.stream_node_max_entries);
    drop(stream);
    keyspace.notify(STREAM, "xadd", call.arg(1));
    if trimmed > 0 {
        keyspace.notify(STREAM, "xtrim", call.arg(1));
    }
    write_id(reply, id);
    Ok(())
}

fn count_duplicate(keyspace: &mut Keyspace, call: &Call) -> CommandResult {
    let mut stream = edit_metadata(keyspace, call.arg(1), call)?;
    if let Some(producers) = stream.as_mut().and_then(|it| it.producers.as_mut()) {
        producers.duplicates = producers.duplicates.wrapping_add(1);
        producers.was_duplicate = true;
    }
    Ok(())
}

/// Whether an XADD or XTRIM can run on a stream that was copied without its entries: it needs no idempotent ids, and
/// removes only whole oldest nodes, by entry count.
pub fn runs_on_bare(call: &Call, adds: bool) -> bool {
    let options = EntryOptions::parse(call, adds).ok();
    let options = options.filter(|options| options.idempotence.is_none());
    options.is_some_and(|options| match options.bound {
        Some(StreamBound::Length(_)) => options.is_approximate && options.removes_oldest(),
        Some(StreamBound::First(_)) => false,
        None => true,
    })
}

/// The arguments of an XADD with the id that it assigned. `None` for an idempotent XADD, which depends on the time
/// anyway.
pub fn with_id(call: &Call, id: StreamId) -> Option<OwnedArgs> {
    let options = EntryOptions::parse(call, true).ok()?;
    let at = options.idempotence.is_none().then_some(options.id_at)?;
    let id = id.to_string().into_bytes();
    let words = std::iter::once(&b"XADD"[..]).chain(call.args.from(1).take(at - 1));
    Some(OwnedArgs::new(
        words.chain([&id[..]]).chain(call.args.from(at + 1)),
    ))
}

pub(super) fn xtrim(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = EntryOptions::parse(call, false)?;
    expect_elements(keyspace, call, reply, usize::MAX)?;
    let entries_max = keyspace.limits().stream_node_max_entries;
    let stream = keyspace.edit::<Stream>(call.arg(1), call.now)?;
    let trimmed = stream.map_or(0, |mut stream| options.trim(&mut stream, entries_max));
    reply.int(trimmed as i64);
    Ok(())
}
