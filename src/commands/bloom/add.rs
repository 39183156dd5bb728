//! Creating filters and adding items: BF.RESERVE, BF.ADD, BF.MADD and BF.INSERT.

use ringfort_protocol::{parse_f64, Reply};
use ringfort_store::{
    Bloom, BloomFull, BloomHashing, BloomScaling, Deadline, Keyspace, Value, BLOOM_BYTES_MAX,
    BLOOM_LAYERS_MAX,
};

use super::not_found;
use crate::internal::REPLAY;
use crate::propagation::{propagate_all, same};
use crate::{Call, CommandError, CommandResult};

const CAPACITY_MAX: i64 = 1 << 30;
const EXPANSION_MAX: i64 = 32_768;
/// Redis lowers a higher rate to this one.
const ERROR_RATE_MAX: f64 = 0.25;
/// Sized by Redis' formula for the requested rate, a full filter that does not scale exceeds that
/// rate. So it is sized for this fraction of it.
const NOT_SCALING_RATE_FACTOR: f64 = 0.8;

/// What to create if the key does not exist.
#[derive(Clone, Copy)]
struct Blueprint {
    capacity: u64,
    error_rate: f64,
    scaling: BloomScaling,
    /// See [`REPLAY`].
    is_replay: bool,
}

impl Blueprint {
    const DEFAULT: Self = Self {
        capacity: Bloom::DEFAULT_CAPACITY,
        error_rate: Bloom::DEFAULT_ERROR_RATE,
        scaling: BloomScaling::of_redis(Bloom::DEFAULT_EXPANSION),
        is_replay: false,
    };

    fn build(&self, reply: &Reply) -> Result<Bloom, CommandError> {
        let error_rate = match self.scaling.hashing {
            BloomHashing::Redis if self.scaling.expansion == 0 && !self.is_replay => {
                self.error_rate.min(ERROR_RATE_MAX) * NOT_SCALING_RATE_FACTOR
            }
            BloomHashing::Redis => self.error_rate.min(ERROR_RATE_MAX),
            BloomHashing::Valkey { .. } => self.error_rate,
        };
        let bytes = self.scaling.first_layer_bytes(self.capacity, error_rate);
        if bytes <= BLOOM_BYTES_MAX {
            reply.expect_bytes(bytes)?;
        }
        Bloom::new(self.scaling, self.capacity, error_rate).map_err(refusal)
    }
}

pub fn reserve(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let blueprint = reserved(call)?;
    if keyspace.peek_as::<Bloom>(call.arg(1), call.now)?.is_some() {
        return Err(CommandError::new("ERR item exists"));
    }
    let filter = Value::Bloom(blueprint.build(reply)?);
    keyspace.set(call.arg(1), filter, Deadline::None, call.now);
    reply.ok();
    Ok(())
}

pub fn add(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    prepare(keyspace, call, Some(Blueprint::DEFAULT), 1, reply)?;
    let filter = keyspace.edit::<Bloom>(call.arg(1), call.now)?;
    let is_new = filter.ok_or_else(not_found)?.add(call.arg(2));
    reply.boolean(is_new.map_err(refusal)?);
    Ok(())
}

/// An item that the filter already has needs no log entry.
pub fn leave_for_add(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> bool {
    let filter = keyspace.peek_as::<Bloom>(call.arg(1), call.now);
    let is_there = matches!(filter, Ok(Some(filter)) if filter.contains(call.arg(2)));
    if is_there {
        reply.boolean(false);
    }
    is_there
}

pub fn madd(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    add_items(keyspace, call, Some(Blueprint::DEFAULT), 2, reply)
}

pub fn insert(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (blueprint, first_item) = insert_options(call)?;
    add_items(keyspace, call, blueprint, first_item, reply)
}

/// The [`Propagation`](crate::propagation::Propagation) of BF.RESERVE and BF.INSERT. A filter that does not scale is propagated
/// with the rate for which it was sized, so that Redis creates an identical one.
pub fn propagate_creation(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let filter = keyspace
        .peek_as::<Bloom>(call.arg(1), call.now)
        .ok()
        .flatten();
    let Some(filter) = filter.filter(|it| it.scaling() == BloomScaling::of_redis(0)) else {
        return same(keyspace, call, reply);
    };
    let layer = &filter.layers()[0];
    let (rate, capacity) = (
        format!("{:e}", layer.error_rate),
        layer.capacity.to_string(),
    );
    let (key, rate, capacity) = (call.arg(1), rate.as_bytes(), capacity.as_bytes());
    if call.is_word(0, "BF.RESERVE") {
        let words = [b"BF.RESERVE", key, rate, capacity, b"NONSCALING"];
        propagate_all(keyspace, words.into_iter());
    } else if let Ok((_, first_item)) = insert_options(call) {
        let head = [b"BF.INSERT", key, b"ERROR", rate, b"CAPACITY", capacity];
        let words = head.into_iter().chain([&b"NONSCALING"[..], b"ITEMS"]);
        propagate_all(keyspace, words.chain(call.args.from(first_item)));
    }
    true
}

/// As in Redis, the reply ends with an error at the first item that does not fit.
fn add_items(
    keyspace: &mut Keyspace,
    call: &Call,
    blueprint: Option<Blueprint>,
    first_item: usize,
    reply: &mut Reply,
) -> CommandResult {
    prepare(keyspace, call, blueprint, call.len() - first_item, reply)?;
    let filter = keyspace.edit::<Bloom>(call.arg(1), call.now)?;
    let mut filter = filter.ok_or_else(not_found)?;
    let mut added = Vec::with_capacity(call.len() - first_item);
    let mut items = call.args.from(first_item);
    let outcome = items.try_for_each(|item| filter.add(item).map(|is_new| added.push(is_new)));
    reply.array(added.len() + usize::from(outcome.is_err()));
    added.into_iter().for_each(|is_new| reply.boolean(is_new));
    if let Err(full) = outcome {
        refusal(full).write(reply);
    }
    Ok(())
}

/// Checks whether adding `items` must be offloaded, and then creates the filter if it is missing.
fn prepare(
    keyspace: &mut Keyspace,
    call: &Call,
    blueprint: Option<Blueprint>,
    items: usize,
    reply: &Reply,
) -> CommandResult {
    reply.expect_look_ups(items)?;
    if let Some(filter) = keyspace.peek_as::<Bloom>(call.arg(1), call.now)? {
        return Ok(reply.expect_bytes(filter.growth_bytes(items))?);
    }
    let filter = blueprint.ok_or_else(not_found)?.build(reply)?;
    reply.expect_bytes(filter.growth_bytes(items))?;
    keyspace.set(call.arg(1), Value::Bloom(filter), Deadline::None, call.now);
    Ok(())
}

fn refusal(full: BloomFull) -> CommandError {
    match full {
        BloomFull::NotScaling => CommandError::new("ERR non scaling filter is full"),
        BloomFull::TooLarge => CommandError::new(format!(
            "ERR Bloom filter would exceed {} MiB or {BLOOM_LAYERS_MAX} sub-filters",
            BLOOM_BYTES_MAX >> 20
        )),
    }
}

fn is_fraction(rate: &f64) -> bool {
    *rate > 0.0 && *rate < 1.0
}

fn reserved(call: &Call) -> Result<Blueprint, CommandError> {
    let refuse = |text: &'static str| CommandError::new(text);
    let is_replay = call.is_word(call.len() - 1, REPLAY);
    if call.len() - usize::from(is_replay) > 7 {
        return Err(refuse(
            "ERR wrong number of arguments for 'bf.reserve' command",
        ));
    }
    let error_rate = parse_f64(call.arg(2)).ok_or(refuse("ERR bad error rate"))?;
    if !is_fraction(&error_rate) {
        return Err(refuse(
            "ERR error rate must be in the range (0.000000, 1.000000)",
        ));
    }
    let capacity = call.int(3).map_err(|_| refuse("ERR bad capacity"))?;
    if !(1..=CAPACITY_MAX).contains(&capacity) {
        return Err(refuse("ERR capacity must be in the range [1, 1073741824]"));
    }
    let position = |word| (4..call.len()).find(|&at| call.is_word(at, word));
    let is_scaling = position("NONSCALING").is_none();
    let expansion = match position("EXPANSION") {
        Some(at) if at + 1 == call.len() => return Err(refuse("ERR no expansion")),
        Some(at) => call.int(at + 1).map_err(|_| refuse("ERR bad expansion"))?,
        None if is_scaling => Bloom::DEFAULT_EXPANSION.into(),
        None => 0,
    };
    if !is_scaling && expansion != 0 {
        return Err(refuse("Nonscaling filters cannot expand"));
    }
    if !(0..=EXPANSION_MAX).contains(&expansion) {
        return Err(refuse("ERR expansion must be in the range [0, 32768]"));
    }
    Ok(Blueprint {
        capacity: capacity as u64,
        error_rate,
        scaling: BloomScaling::of_redis(expansion as u32),
        is_replay,
    })
}

/// The filter to create, unless NOCREATE is given, and the index of the first item.
///
/// SEED and TIGHTENING are Valkey's. It replicates every new filter with both, and without ITEMS if
/// the filter is empty.
fn insert_options(call: &Call) -> Result<(Option<Blueprint>, usize), CommandError> {
    let arity = || CommandError::new("ERR wrong number of arguments for 'bf.insert' command");
    let mut blueprint = Blueprint::DEFAULT;
    let (mut creates, mut is_scaling, mut tightening) = (true, true, None);
    let mut at = 2;
    while at < call.len() && !call.is_word(at, "ITEMS") {
        let is = |word| call.is_word(at, word);
        let value = || call.args.get(at + 1).ok_or_else(arity);
        let fraction = |error: &'static str| {
            let parsed = parse_f64(value()?).filter(is_fraction);
            parsed.ok_or(CommandError::new(error))
        };
        let integer = |min, max, error: &'static str| {
            value()?;
            let parsed = call.int_within(at + 1, min, max);
            parsed.map_err(|_| CommandError::new(error))
        };
        let mut words = 2;
        match () {
            () if is("NOCREATE") => (creates, words) = (false, 1),
            () if is("NONSCALING") => (is_scaling, words) = (false, 1),
            () if is(REPLAY) => (blueprint.is_replay, words) = (true, 1),
            () if is("ERROR") => blueprint.error_rate = fraction("Bad error rate")?,
            () if is("CAPACITY") => {
                blueprint.capacity = integer(1, CAPACITY_MAX, "Bad capacity")? as u64;
            }
            () if is("EXPANSION") => {
                blueprint.scaling.expansion = integer(0, EXPANSION_MAX, "Bad expansion")? as u32;
            }
            () if is("TIGHTENING") => tightening = Some(fraction("ERR bad tightening ratio")?),
            () if is("SEED") => {
                let seed = value()?.try_into();
                let seed = seed.map_err(|_| CommandError::new("ERR invalid seed"))?;
                blueprint.scaling.hashing = BloomHashing::Valkey { seed };
            }
            () => return Err(CommandError::new("Unknown argument received")),
        }
        at += words;
    }
    let has_seed = blueprint.scaling.hashing != BloomHashing::Redis;
    if at + 1 == call.len() || (at == call.len() && !has_seed) {
        return Err(arity());
    }
    match tightening {
        Some(ratio) if has_seed => blueprint.scaling.tightening = ratio,
        Some(_) => return Err(CommandError::new("ERR TIGHTENING requires SEED")),
        None => {}
    }
    if !is_scaling {
        blueprint.scaling.expansion = 0;
    }
    Ok((creates.then_some(blueprint), call.len().min(at + 1)))
}
