//! VSIM: the elements whose vectors are nearest to another one.

use ringfort_protocol::{parse_f64, Reply};
use ringfort_store::{Keyspace, VectorSet};

use super::filter::AttributeFilter;
use super::given::{mismatch, GivenVector};
use crate::{Call, CommandError, CommandResult};

const COUNT: usize = 10;
/// The default search breadth (EF). A narrower search would miss neighbours.
const KEPT_MIN: usize = 100;
/// The default number of candidates visited per requested result, if there is a filter.
const EFFORT_FOR_EACH: usize = 100;
/// Comparing this many vector components takes about as long as writing one reply element.
const COMPONENTS_LIKE_AN_ELEMENT: usize = 256;
/// So does this number of filter steps.
const STEPS_LIKE_AN_ELEMENT: usize = 2;

struct Options<'a> {
    count: usize,
    /// Half the maximum distance of a result.
    epsilon: f32,
    /// EF: the number of candidates kept during the search.
    kept: usize,
    filter: Option<AttributeFilter<'a>>,
    effort: usize,
    with_scores: bool,
    with_attributes: bool,
    is_whole: bool,
}

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>, mut at: usize) -> Result<Self, CommandError> {
        let mut options = Options {
            count: COUNT,
            epsilon: 2.0,
            kept: KEPT_MIN,
            filter: None,
            effort: 0,
            with_scores: false,
            with_attributes: false,
            is_whole: false,
        };
        while at < call.len() {
            let has_more = at + 1 < call.len();
            let is = |word| call.is_word(at, word);
            let number = |message| call.int_at_least(at + 1, 1, message);
            let mut width = 1;
            if is("WITHSCORES") {
                options.with_scores = true;
            } else if is("WITHATTRIBS") {
                options.with_attributes = true;
            } else if is("TRUTH") {
                options.is_whole = true;
            } else if has_more {
                width = 2;
                if is("COUNT") {
                    options.count = number("ERR invalid COUNT")? as usize;
                } else if is("EPSILON") {
                    let epsilon = parse_f64(call.arg(at + 1)).filter(|epsilon| *epsilon > 0.0);
                    let epsilon = epsilon.ok_or(CommandError::new("ERR invalid EPSILON"))?;
                    options.epsilon = epsilon as f32;
                } else if is("EF") {
                    options.kept = number("ERR invalid EF")? as usize;
                } else if is("FILTER-EF") {
                    options.effort = number("ERR invalid FILTER-EF")? as usize;
                } else if is("FILTER") {
                    options.filter = Some(AttributeFilter::parse(call.arg(at + 1))?);
                } else {
                    width = 0;
                }
            } else {
                width = 0;
            }
            // NOTHREAD is ignored: large searches are always offloaded here.
            if width == 0 && is("NOTHREAD") {
                width = 1;
            }
            if width == 0 {
                return Err(CommandError::new("ERR syntax error in VSIM command"));
            }
            at += width;
        }
        options.kept = options.kept.max(options.count);
        if options.effort == 0 {
            options.effort = options.count.saturating_mul(EFFORT_FOR_EACH);
        }
        Ok(options)
    }

    /// The estimated cost, in units of one written reply element.
    fn work(&self, set: &VectorSet) -> usize {
        let followed = match self.filter {
            Some(_) => self.effort.max(self.kept),
            None => self.kept,
        };
        let steps = self.filter.as_ref().map_or(0, AttributeFilter::steps);
        let each = set.form().dimension.div_ceil(COMPONENTS_LIKE_AN_ELEMENT)
            + steps / STEPS_LIKE_AN_ELEMENT;
        set.looked_at(followed, self.is_whole).saturating_mul(each)
    }
}

/// The query vector, and the index of the argument after it.
fn wanted(call: &Call, set: &VectorSet) -> Result<GivenVector, CommandError> {
    if call.is_word(2, "ELE") {
        let index = set.find(call.arg(3));
        let index = index.ok_or(CommandError::new("ERR element not found in set"))?;
        let vector = set.vector(index);
        return Ok(GivenVector { vector, next: 4 });
    }
    let given = GivenVector::parse(call, 2)?;
    let form = set.form();
    match given.vector.len() {
        // A vector that already has the reduced dimension is accepted too.
        len if len == form.dimension => {}
        len if form.reduced_from.is_none() => return Err(mismatch(len, &form)),
        _ => given.check(&form)?,
    }
    Ok(given)
}

pub(super) fn vsim(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let Some(set) = keyspace.get_as::<VectorSet>(call.arg(1), call.now)? else {
        reply.array(0);
        return Ok(());
    };
    let wanted = wanted(call, set)?;
    let options = Options::parse(call, wanted.next)?;
    reply.expect(options.work(set))?;
    let found = match &options.filter {
        None => set.nearest(&wanted.vector, options.kept, options.is_whole),
        Some(filter) => {
            let (kept, effort) = (options.kept, options.effort);
            set.nearest_passing(&wanted.vector, (kept, effort), options.is_whole, |it| {
                filter.passes(it)
            })
        }
    };
    let is_near = |distance: f32| distance / 2.0 <= options.epsilon;
    let near = found.iter().take(options.count);
    let near = near.take_while(|found| is_near(found.distance()));
    let count = near.clone().count();
    let more = usize::from(options.with_scores) + usize::from(options.with_attributes);
    match reply.is_resp3() && more > 0 {
        true => reply.map(count),
        false => reply.array(count * (1 + more)),
    }
    for found in near {
        reply.bulk(set.element(found.node()));
        if reply.is_resp3() && more == 2 {
            reply.array(2);
        }
        if options.with_scores {
            reply.double(1.0 - f64::from(found.distance()) / 2.0);
        }
        if options.with_attributes {
            reply.bulk_or_null(set.attributes(found.node()));
        }
    }
    Ok(())
}
