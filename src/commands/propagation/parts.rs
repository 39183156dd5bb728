//! Propagation of writes that name the hash fields or sorted set members they change. The new state of those fields or
//! members is sent.

use ringfort_protocol::format_double;
use ringfort_store::{Hash, Keyspace, ZSet};

use super::{propagate, propagate_all, Propagation};
use crate::Call;

pub const HASH_PAIRS: Propagation = Propagation::Parts(hash_pairs);
pub const HASH_FIELD: Propagation = Propagation::Parts(hash_field);
pub const HASH_FIELDS: Propagation = Propagation::Parts(hash_fields);
pub const HASH_COUNTED: Propagation = Propagation::Parts(hash_counted);
pub const HASH_COUNTED_PAIRS: Propagation = Propagation::Parts(hash_counted_pairs);
pub const SCORED: Propagation = Propagation::Done(scored);
pub const PLACED: Propagation = Propagation::Done(placed);
pub const INCREMENTED: Propagation = Propagation::Done(incremented);
pub const DRAWN: Propagation = Propagation::Done(drawn);

/// The arguments that name fields or members: every `step`th one from `first` on, at most `count`.
struct Named {
    first: usize,
    step: usize,
    count: usize,
}

impl Named {
    fn to_end(first: usize, step: usize) -> Self {
        let count = usize::MAX;
        Self { first, step, count }
    }

    fn in_call<'a>(&self, call: &Call<'a>) -> Vec<&'a [u8]> {
        let named = call
            .args
            .from(self.first.min(call.len()))
            .step_by(self.step);
        named.take(self.count).collect()
    }
}

/// HSET: fields and values.
fn hash_pairs(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    tell_fields(keyspace, call, &Named::to_end(2, 2))
}

/// HINCRBY: one field.
fn hash_field(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let named = Named {
        first: 2,
        step: 1,
        count: 1,
    };
    tell_fields(keyspace, call, &named)
}

/// HDEL: all that follows the key.
fn hash_fields(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    tell_fields(keyspace, call, &Named::to_end(2, 1))
}

/// HEXPIRE: `FIELDS`, their number, and the fields.
fn hash_counted(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    tell_counted(keyspace, call, 1)
}

/// HSETEX: as [`hash_counted`], each with its value.
fn hash_counted_pairs(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    tell_counted(keyspace, call, 2)
}

fn tell_counted(keyspace: &mut Keyspace, call: &Call, step: usize) -> bool {
    let Some(at) = (2..call.len()).find(|at| call.is_word(*at, "FIELDS")) else {
        return false;
    };
    let count = call
        .args
        .get(at + 1)
        .and_then(ringfort_store::canonical_int);
    let count = count.and_then(|count| usize::try_from(count).ok());
    let named = Named {
        first: at + 2,
        step,
        count: count.unwrap_or_default(),
    };
    tell_fields(keyspace, call, &named)
}

fn tell_fields(keyspace: &mut Keyspace, call: &Call, named: &Named) -> bool {
    let key = call.arg(1);
    let Ok(hash) = keyspace.peek_as::<Hash>(key, call.now) else {
        return false;
    };
    let Some(hash) = hash else {
        propagate(keyspace, [b"DEL", key]);
        return true;
    };
    let (mut there, mut gone, mut timed) = (Vec::new(), Vec::new(), Vec::new());
    for field in named.in_call(call) {
        match hash.get(field) {
            None => gone.push(field),
            Some(value) => {
                there.push(field.to_vec());
                there.push(value.to_vec());
                let at = hash
                    .deadline(field)
                    .map(|at| keyspace.limits().shown_deadline(at));
                timed.extend(at.map(|at| (field, at.0.to_string())));
            }
        }
    }
    // Set before deleting, so that the hash never becomes empty in between and loses its TTL.
    let words = |name: &'static [u8]| [name, key].into_iter();
    if !there.is_empty() {
        propagate_all(
            keyspace,
            words(b"HSET").chain(there.iter().map(|word| &**word)),
        );
    }
    if !gone.is_empty() {
        propagate_all(keyspace, words(b"HDEL").chain(gone.iter().copied()));
    }
    for same_time in timed.chunk_by(|one, other| one.1 == other.1) {
        let (at, count) = (same_time[0].1.as_bytes(), same_time.len().to_string());
        let fields = same_time.iter().map(|(field, _)| *field);
        let counted = [at, b"FIELDS", count.as_bytes()].into_iter();
        propagate_all(keyspace, words(b"HPEXPIREAT").chain(counted).chain(fields));
    }
    true
}

/// ZADD: options, then scores and members.
fn scored(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let first = behind_options(call);
    tell_members(keyspace, call, &Named::to_end(first + 1, 2))
}

/// GEOADD: options, then two coordinates and a member.
fn placed(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let first = behind_options(call);
    tell_members(keyspace, call, &Named::to_end(first + 2, 3))
}

/// ZINCRBY: an increment and a member.
fn incremented(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    tell_members(keyspace, call, &Named::to_end(3, 1))
}

fn behind_options(call: &Call) -> usize {
    let options = ["NX", "XX", "GT", "LT", "CH", "INCR"];
    let is_option = |at: &usize| options.iter().any(|option| call.is_word(*at, option));
    2 + (2..call.len()).take_while(is_option).count()
}

fn tell_members(keyspace: &mut Keyspace, call: &Call, named: &Named) -> bool {
    let key = call.arg(1);
    let Ok(Some(zset)) = keyspace.peek_as::<ZSet>(key, call.now) else {
        return false;
    };
    let mut there = Vec::new();
    for member in named.in_call(call) {
        // A member that does not exist was not added.
        if let Some(score) = zset.score(member) {
            there.push(format_double(score).as_bytes().to_vec());
            there.push(member.to_vec());
        }
    }
    if !there.is_empty() {
        let words = [&b"ZADD"[..], key].into_iter();
        propagate_all(keyspace, words.chain(there.iter().map(|word| &**word)));
    }
    true
}

/// SPOP: removes the members listed in the reply.
fn drawn(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let key = call.arg(1);
    if !keyspace.contains(key, call.now) {
        propagate(keyspace, [b"DEL", key]);
        return true;
    }
    let members = super::lists::texts(reply);
    if !members.is_empty() {
        let words = [&b"SREM"[..], key].into_iter();
        propagate_all(keyspace, words.chain(members.iter().copied()));
    }
    true
}
