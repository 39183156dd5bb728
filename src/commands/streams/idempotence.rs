//! Idempotent production: the IDMP and IDMPAUTO options of XADD, XCFGSET and XIDMPRECORD.

use ringfort_cluster::Old;
use std::borrow::Cow;

use ringfort_protocol::Reply;
use ringfort_store::{IdempotencyWindow, Keyspace, Stream};
use twox_hash::XxHash3_128;

use super::{edit_metadata, ids};
use crate::{Call, CommandError, CommandResult};

/// `IDMP producer id` or `IDMPAUTO producer`.
#[derive(Clone, Copy)]
pub(super) struct Idempotence<'a> {
    pub producer: &'a [u8],
    id: Option<&'a [u8]>,
}

impl<'a> Idempotence<'a> {
    /// Parses the option at argument `at`, if there is one.
    pub fn at(call: &Call<'a>, at: usize) -> Option<Self> {
        let id = match () {
            () if call.has(Old::StreamsHaveNoIdempotence) => return None,
            () if call.is_word(at, "IDMP") => Some(call.args.get(at + 2)?),
            () if call.is_word(at, "IDMPAUTO") => None,
            () => return None,
        };
        let producer = call.args.get(at + 1)?;
        Some(Self { producer, id })
    }

    pub fn words(self) -> usize {
        2 + usize::from(self.id.is_some())
    }

    pub fn check(self) -> CommandResult {
        let wrong = match (self.producer, self.id) {
            (b"", None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            (b"", _) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some(b"")) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => return Ok(()),
        };
        Err(CommandError::new(wrong))
    }

    /// The idempotent id of a message whose fields and values begin at argument `first`.
    pub fn id(self, call: &Call, first: usize) -> Cow<'a, [u8]> {
        let of_content = || content_id(call, first).to_le_bytes().to_vec().into();
        self.id.map_or_else(of_content, Cow::Borrowed)
    }
}

/// A hash that does not depend on the order of the fields. It has the value that Redis 8.8 stores,
/// so a message that is repeated after a migration is still recognized.
fn content_id(call: &Call, first: usize) -> u128 {
    let (mut sum_low, mut sum_high, mut xor) = (0u64, 0u64, 0u128);
    let mut pair = Vec::new();
    for at in (first..call.len()).step_by(2) {
        let field = call.arg(at);
        pair.clear();
        for part in [field, &(field.len() as u64).to_le_bytes(), call.arg(at + 1)] {
            pair.extend_from_slice(part);
        }
        let hash = XxHash3_128::oneshot(&pair);
        sum_low = sum_low.wrapping_add(hash as u64);
        sum_high = sum_high.wrapping_add((hash >> 64) as u64);
        xor ^= hash;
    }
    let low = sum_low ^ ((xor >> 64) as u64).rotate_left(1);
    let high = sum_high ^ (xor as u64).rotate_left(1);
    u128::from(high) << 64 | u128::from(low)
}

pub(super) fn xcfgset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let limits = *keyspace.limits();
    let stream = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    let old = stream.ok_or(CommandError::NoSuchKey)?.window(&limits);
    let (mut seconds, mut ids_max) = (None, None);
    let largest = IdempotencyWindow::LARGEST;
    for at in (2..call.len()).step_by(2) {
        let (name, given, max, unit) = match () {
            () if at + 1 == call.len() => return Err(CommandError::Syntax),
            () if call.is_word(at, "IDMP-DURATION") => {
                ("IDMP-DURATION", &mut seconds, largest.seconds, "seconds")
            }
            () if call.is_word(at, "IDMP-MAXSIZE") => {
                ("IDMP-MAXSIZE", &mut ids_max, largest.ids_max, "entries")
            }
            () => return Err(CommandError::Syntax),
        };
        if given.is_some() {
            let text = format!("ERR {name} specified multiple times");
            return Err(CommandError::new(text));
        }
        let number = call.int(at + 1)? as u64;
        if !(1..=max).contains(&number) {
            let text = format!("ERR {name} must be between 1 and {max} {unit}");
            return Err(CommandError::new(text));
        }
        *given = Some(number);
    }
    if call.len() == 2 {
        let text = "ERR At least one parameter must be specified";
        return Err(CommandError::new(text));
    }
    let window = IdempotencyWindow {
        seconds: seconds.unwrap_or(old.seconds),
        ids_max: ids_max.unwrap_or(old.ids_max),
    };
    if let Some(mut stream) = edit_metadata(keyspace, call.arg(1), call)? {
        stream.producers_mut(&limits).set_window(window);
    }
    reply.ok();
    Ok(())
}

pub(super) fn xidmprecord(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let (key, producer, id) = (call.arg(1), call.arg(2), call.arg(3));
    let entry = ids::id(call.arg(4), 0)?;
    if producer.is_empty() {
        return Err(CommandError::new("ERR producer ID must be non-empty"));
    }
    if id.is_empty() {
        return Err(CommandError::new("ERR idempotent ID must be non-empty"));
    }
    let (limits, now_ms) = (*keyspace.limits(), keyspace.wall_ms(call.now));
    let stream = keyspace.peek_as::<Stream>(key, call.now)?;
    let stream = stream.ok_or(CommandError::NoSuchKey)?;
    if stream.entry(entry).is_none() {
        return Err(CommandError::new("ERR No such message in stream"));
    }
    let producers = stream.producers.as_ref();
    match producers.and_then(|it| it.find(producer, id, now_ms)) {
        Some(known) if known == entry => {}
        Some(_) => {
            let text = "ERR IID already exists for this producer with a different stream ID";
            return Err(CommandError::new(text));
        }
        None => {
            if let Some(mut stream) = edit_metadata(keyspace, key, call)? {
                stream.producers_mut(&limits).record(producer, id, entry);
            }
        }
    }
    reply.ok();
    Ok(())
}
