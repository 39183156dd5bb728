//! The commands that change vector sets: VADD, VREM, VSETATTR.

use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, Quantisation, VectorForm, VectorSet};

use super::given::{mismatch, GivenVector};
use crate::framework::registry::wrong_arity_of;
use crate::{Call, CommandError, CommandResult};

/// The default EF: the number of candidate neighbours considered for a new element's links.
const CONSIDERED: i64 = 200;
const CONSIDERED_MAX: i64 = 1_000_000;

/// The options after the element.
struct Options<'a> {
    quantisation: Quantisation,
    considered: i64,
    links: i64,
    attributes: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>, mut at: usize) -> Result<Self, CommandError> {
        let mut options = Options {
            quantisation: Quantisation::default(),
            considered: CONSIDERED,
            links: VectorForm::LINKS as i64,
            attributes: None,
        };
        while at < call.len() {
            let has_more = at + 1 < call.len();
            let is = |word| call.is_word(at, word);
            if is("NOQUANT") {
                options.quantisation = Quantisation::Floats;
            } else if is("Q8") {
                options.quantisation = Quantisation::Bytes;
            } else if is("BIN") {
                options.quantisation = Quantisation::Bits;
            } else if has_more && is("EF") {
                at += 1;
                options.considered = call.int_at_least(at, 1, "ERR invalid EF")?;
            } else if has_more && is("M") {
                at += 1;
                options.links =
                    call.int_at_least(at, VectorForm::LINKS_MIN as i64, "ERR invalid M")?;
            } else if has_more && is("SETATTR") {
                at += 1;
                options.attributes = Some(call.arg(at));
            } else if !is("CAS") {
                // CAS is ignored: it only makes Redis search for neighbours in the background.
                return Err(CommandError::new("ERR invalid option after element"));
            }
            at += 1;
        }
        if options.considered > CONSIDERED_MAX {
            return Err(CommandError::new("ERR invalid EF"));
        }
        if options.links > VectorForm::LINKS_MAX as i64 {
            return Err(CommandError::new("ERR invalid M"));
        }
        Ok(options)
    }
}

/// Parses `REDUCE dim` before the vector. Returns the dimension and the vector's argument index.
fn reduced(call: &Call) -> (Option<i64>, usize) {
    match call.is_word(2, "REDUCE") {
        true => (Some(call.int(3).unwrap_or(0)), 4),
        false => (None, 2),
    }
}

pub(super) fn vadd(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (reduced, vector_at) = reduced(call);
    let given = GivenVector::parse(call, vector_at)?;
    let reduced = match reduced {
        None => None,
        Some(wanted) if (1..=given.vector.len() as i64).contains(&wanted) => Some(wanted as usize),
        Some(_) => return Err(CommandError::new("ERR invalid vector specification")),
    };
    if given.next >= call.len() {
        return Err(CommandError::new(wrong_arity_of("VADD")));
    }
    let element = call.arg(given.next);
    let options = Options::parse(call, given.next + 1)?;
    let form = VectorForm {
        dimension: reduced.unwrap_or(given.vector.len()),
        reduced_from: reduced.map(|_| given.vector.len()),
        quantisation: options.quantisation,
        links: options.links as usize,
    };
    let there = keyspace.peek_as::<VectorSet>(call.arg(1), call.now)?;
    if let Some(set) = there {
        check(&given, &form, &set.form())?;
    }
    let is_new = there.is_none();
    let mut set = keyspace.edit_or_default::<VectorSet>(call.arg(1), call.now)?;
    if is_new {
        *set = VectorSet::new(form);
    }
    let considered = options.considered as usize;
    let is_added = set.add(element, &given.vector, considered, &mut call.rng());
    if let (Some(attributes), Some(index)) = (options.attributes, set.find(element)) {
        set.set_attributes(index, attributes);
    }
    reply.boolean(is_added);
    Ok(())
}

/// Checks that the vector and its options are compatible with an existing set.
fn check(given: &GivenVector, form: &VectorForm, set: &VectorForm) -> CommandResult {
    if form.quantisation != set.quantisation {
        return Err(CommandError::new(
            "ERR asked quantization mismatch with existing vector set",
        ));
    }
    if form.links != set.links {
        return Err(CommandError::new(
            "ERR asked M value mismatch with existing vector set",
        ));
    }
    match (form.reduced_from, set.reduced_from) {
        (_, None) if given.vector.len() != set.dimension => Err(mismatch(given.vector.len(), set)),
        (Some(_), None) => Err(CommandError::new(
            "ERR cannot add projection to existing set without projection",
        )),
        (reduced, Some(_)) if reduced.is_none() || form.dimension != set.dimension => {
            Err(mismatch(given.vector.len(), set))
        }
        _ => given.check(set),
    }
}

pub(super) fn vrem(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let before = keyspace.events_noted();
    let Some(mut set) = keyspace.edit::<VectorSet>(call.arg(1), call.now)? else {
        reply.boolean(false);
        return Ok(());
    };
    let index = set.find(call.arg(2));
    if let Some(index) = index {
        set.remove(index);
    }
    drop(set);
    // Redis emits no event when a set is removed with its last element.
    keyspace.forget_events(before);
    reply.boolean(index.is_some());
    Ok(())
}

pub(super) fn vsetattr(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let set = keyspace.edit::<VectorSet>(call.arg(1), call.now)?;
    let found = set.and_then(|set| set.find(call.arg(2)).map(|index| (set, index)));
    reply.boolean(found.is_some());
    if let Some((mut set, index)) = found {
        set.set_attributes(index, call.arg(3));
    }
    Ok(())
}
