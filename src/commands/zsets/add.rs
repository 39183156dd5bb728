//! ZADD and ZINCRBY: add members and update scores.

use crate::events::SORTED_SET;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::{parse_f64, Reply};
use ringfort_store::{Deadline, Keyspace, Limits, Updated, Value, ZSet};
use smallvec::SmallVec;

/// The options between ZADD's key and its first score.
#[derive(Clone, Copy, Default)]
struct Options {
    /// Only new members.
    nx: bool,
    /// Only existing members.
    xx: bool,
    /// Only update to a greater score (GT), or to a lower one (LT).
    gt: bool,
    lt: bool,
    /// CH: count changed scores in the reply too.
    changed: bool,
    /// The score is an increment.
    increment: bool,
}

/// What ZADD did to its members.
#[derive(Default)]
struct Outcome {
    added: usize,
    changed: usize,
    /// Score of the last member that an option did not exclude.
    score: Option<f64>,
}

impl Outcome {
    fn notify(&self, keyspace: &mut Keyspace, call: &Call, options: Options) {
        let name = if options.increment { "zincr" } else { "zadd" };
        if self.added + self.changed > 0 {
            keyspace.notify(SORTED_SET, name, call.arg(1));
        }
    }
}

pub(crate) fn zadd(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (options, first) = Options::parse(call);
    let words = call.len() - first;
    if words == 0 || words % 2 == 1 {
        return Err(CommandError::Syntax);
    }
    options.check(words / 2)?;
    reply.expect(words / 2)?;
    let scores = (first..call.len())
        .step_by(2)
        .map(|at| parse_f64(call.arg(at)).ok_or(CommandError::NotAFloat))
        .collect::<Result<SmallVec<[f64; 4]>, _>>()?;
    let members = (first + 1..call.len()).step_by(2).map(|at| call.arg(at));
    let outcome = add(keyspace, call, options, &scores, members)?;
    outcome.notify(keyspace, call, options);
    match (options.increment, outcome.score) {
        (true, Some(score)) => reply.double(score),
        (true, None) => reply.null(),
        (false, _) if options.changed => reply.int((outcome.added + outcome.changed) as i64),
        (false, _) => reply.int(outcome.added as i64),
    }
    Ok(())
}

pub(super) fn zincrby(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    // Redis parses ZINCRBY with ZADD's grammar, so an option name in place of the score is a syntax error.
    if ["NX", "XX", "GT", "LT", "CH", "INCR"]
        .iter()
        .any(|word| call.is_word(2, word))
    {
        return Err(CommandError::Syntax);
    }
    let increment = parse_f64(call.arg(2)).ok_or(CommandError::NotAFloat)?;
    let options = Options {
        increment: true,
        ..Options::default()
    };
    let member = std::iter::once(call.arg(3));
    let outcome = add(keyspace, call, options, &[increment], member)?;
    outcome.notify(keyspace, call, options);
    if let Some(score) = outcome.score {
        reply.double(score);
    }
    Ok(())
}

fn add<'a>(
    keyspace: &mut Keyspace,
    call: &Call,
    options: Options,
    scores: &[f64],
    members: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<Outcome, CommandError> {
    let limits = *keyspace.limits();
    let pairs = scores.iter().copied().zip(members.clone());
    if let Some(mut zset) = keyspace.edit::<ZSet>(call.arg(1), call.now)? {
        zset.expect(scores.len(), &limits);
        return options.apply(&mut zset, pairs, &limits);
    }
    if options.xx {
        return Ok(Outcome::default());
    }
    let first_bytes = members.clone().next().map_or(0, <[u8]>::len);
    let mut zset = ZSet::expecting(scores.len(), first_bytes, &limits);
    let outcome = options.apply(&mut zset, pairs, &limits)?;
    keyspace.set(call.arg(1), Value::ZSet(zset), Deadline::None, call.now);
    Ok(outcome)
}

impl Options {
    /// Parses the options, and returns them with the index of the first score.
    fn parse(call: &Call) -> (Options, usize) {
        let mut options = Options::default();
        let mut at = 2;
        loop {
            let flag = match () {
                () if call.is_word(at, "NX") => &mut options.nx,
                () if call.is_word(at, "XX") => &mut options.xx,
                () if call.is_word(at, "GT") => &mut options.gt,
                () if call.is_word(at, "LT") => &mut options.lt,
                () if call.is_word(at, "CH") => &mut options.changed,
                () if call.is_word(at, "INCR") => &mut options.increment,
                () => return (options, at),
            };
            *flag = true;
            at += 1;
        }
    }

    fn check(&self, pairs: usize) -> CommandResult {
        if self.nx && self.xx {
            return Err(CommandError::new(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }
        if (self.nx && (self.gt || self.lt)) || (self.gt && self.lt) {
            return Err(CommandError::new(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        if self.increment && pairs > 1 {
            return Err(CommandError::new(
                "ERR INCR option supports a single increment-element pair",
            ));
        }
        Ok(())
    }

    fn apply<'a>(
        &self,
        zset: &mut ZSet,
        pairs: impl Iterator<Item = (f64, &'a [u8])>,
        limits: &Limits,
    ) -> Result<Outcome, CommandError> {
        let mut outcome = Outcome::default();
        for (given, member) in pairs {
            let mut wanted = Ok(None);
            let updated = zset.update(member, limits, |current| {
                wanted = self.wanted(given, current);
                wanted.as_ref().ok().copied().flatten()
            });
            outcome.score = wanted?;
            match updated {
                Updated::Added => outcome.added += 1,
                Updated::Changed => outcome.changed += 1,
                Updated::Unchanged => {}
            }
        }
        Ok(outcome)
    }

    /// A member's new score, or `None` if an option excludes it.
    fn wanted(&self, given: f64, current: Option<f64>) -> Result<Option<f64>, CommandError> {
        let Some(current) = current else {
            return Ok((!self.xx).then_some(given));
        };
        if self.nx {
            return Ok(None);
        }
        let score = if self.increment {
            current + given
        } else {
            given
        };
        if score.is_nan() {
            return Err(CommandError::new(
                "ERR resulting score is not a number (NaN)",
            ));
        }
        let excluded = (self.lt && score >= current) || (self.gt && score <= current);
        Ok((!excluded).then_some(score))
    }
}
