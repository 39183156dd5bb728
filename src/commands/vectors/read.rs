//! Queries on vector sets and on single elements.

use ringfort_protocol::{parse_i64, Reply};
use ringfort_store::{Keyspace, VectorSet};

use crate::framework::registry::wrong_arity_of;
use crate::random::{distinct_indexes, expect_picks, write_repeated_picks};
use crate::{Call, CommandError, CommandResult};

/// The set at the first key, and the index of the named element in it.
fn find<'a>(
    keyspace: &'a Keyspace,
    call: &Call,
) -> Result<Option<(&'a VectorSet, usize)>, CommandError> {
    let set = keyspace.get_as::<VectorSet>(call.arg(1), call.now)?;
    Ok(set.and_then(|set| Some((set, set.find(call.arg(2))?))))
}

pub(super) fn vcard(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let set = keyspace.get_as::<VectorSet>(call.arg(1), call.now)?;
    reply.int(set.map_or(0, VectorSet::len) as i64);
    Ok(())
}

pub(super) fn vdim(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let set = keyspace.get_as::<VectorSet>(call.arg(1), call.now)?;
    let set = set.ok_or(CommandError::new("ERR key does not exist"))?;
    reply.int(set.form().dimension as i64);
    Ok(())
}

pub(super) fn vismember(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.boolean(find(keyspace, call)?.is_some());
    Ok(())
}

pub(super) fn vgetattr(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let found = find(keyspace, call)?;
    reply.bulk_or_null(found.and_then(|(set, index)| set.attributes(index)));
    Ok(())
}

pub(super) fn vemb(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if (3..call.len()).any(|at| !call.is_word(at, "RAW")) {
        return Err(CommandError::new("ERR invalid option"));
    }
    let Some((set, index)) = find(keyspace, call)? else {
        reply.null();
        return Ok(());
    };
    if call.len() == 3 {
        let vector = set.vector(index);
        reply.array(vector.len());
        vector.iter().for_each(|it| reply.double(f64::from(*it)));
        return Ok(());
    }
    let raw = set.raw_vector(index);
    reply.array(3 + usize::from(raw.range.is_some()));
    reply.simple(set.form().quantisation.name());
    reply.bulk(&raw.bytes);
    reply.double(f64::from(raw.length));
    if let Some(range) = raw.range {
        reply.double(f64::from(range));
    }
    Ok(())
}

pub(super) fn vlinks(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let with_scores = call.len() > 3;
    if with_scores && (call.len() > 4 || !call.is_word(3, "WITHSCORES")) {
        return Err(CommandError::new(wrong_arity_of("VLINKS")));
    }
    let Some((set, index)) = find(keyspace, call)? else {
        reply.null();
        return Ok(());
    };
    let levels = set.links(index);
    reply.array(levels.len());
    for links in levels {
        match with_scores {
            true => reply.map(links.len()),
            false => reply.array(links.len()),
        }
        for (other, distance) in links {
            reply.bulk(set.element(other));
            if with_scores {
                reply.double(f64::from(1.0 - distance / 2.0));
            }
        }
    }
    Ok(())
}

pub(super) fn vinfo(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let Some(set) = keyspace.get_as::<VectorSet>(call.arg(1), call.now)? else {
        reply.null_array();
        return Ok(());
    };
    let form = set.form();
    let numbers = [
        ("hnsw-m", form.links),
        ("vector-dim", form.dimension),
        ("projection-input-dim", form.reduced_from.unwrap_or(0)),
        ("size", set.len()),
        ("max-level", set.top_level()),
        ("attributes-count", set.with_attributes()),
        // Redis numbers the sets within a process. Ours are spread over several nodes.
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.added() as usize),
    ];
    reply.map(1 + numbers.len());
    reply.simple("quant-type");
    reply.simple(form.quantisation.name());
    for (name, number) in numbers {
        reply.simple(name);
        reply.int(number as i64);
    }
    Ok(())
}

pub(super) fn vrandmember(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() > 3 {
        return Err(CommandError::new(wrong_arity_of("VRANDMEMBER")));
    }
    let count = match call.args.get(2).map(parse_i64) {
        Some(None) => return Err(CommandError::new("ERR COUNT value is not an integer")),
        count => count.flatten(),
    };
    let set = keyspace.get_as::<VectorSet>(call.arg(1), call.now)?;
    let mut rng = call.rng();
    let (set, count) = match (set, count) {
        (Some(set), None) => {
            reply.bulk(set.element(rng.below(set.len())));
            return Ok(());
        }
        (None, None) => {
            reply.null();
            return Ok(());
        }
        (Some(set), Some(count)) if count != 0 => (set, count),
        _ => {
            reply.array(0);
            return Ok(());
        }
    };
    let bytes_max = keyspace.limits().bulk_len_max;
    expect_picks(reply, count, set.len(), bytes_max)?;
    if let Ok(count) = usize::try_from(count) {
        let indexes = distinct_indexes(&mut rng, set.len(), count);
        reply.array(indexes.len());
        for index in indexes {
            reply.bulk(set.element(index));
        }
        return Ok(());
    }
    let picks = (set.len(), count.unsigned_abs());
    reply.array(picks.1 as usize);
    write_repeated_picks(reply, &mut rng, picks, bytes_max, |reply, index| {
        reply.bulk(set.element(index));
    })
}
