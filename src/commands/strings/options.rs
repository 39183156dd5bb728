//! The options that SET, MSETEX and GETEX share: conditions and expiry times.

use ringfort_cluster::Old;
use ringfort_store::{Deadline, Keyspace, Timestamp};

use super::super::generic::expire::DeadlineUnit;
use super::super::{Call, CommandError};
use super::compare::Comparison;

/// The command whose options are parsed. Some options are valid for only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum For {
    Set,
    MSetEx,
    GetEx,
}

/// The options after the key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub only_new: bool,
    pub only_existing: bool,
    pub comparison: Option<Comparison>,
    pub get: bool,
    pub keep_ttl: bool,
    pub persist: bool,
    /// The expiry's unit and the argument that holds the number.
    pub expiry: Option<(DeadlineUnit, usize)>,
}

impl Options {
    /// Parses the arguments from `first` on. Options may repeat; conflicting ones are a syntax error.
    pub fn read(call: &Call, first: usize, reader: For) -> Result<Options, CommandError> {
        let mut options = Options::default();
        let mut at = first;
        while at < call.len() {
            at += options.take(call, at, reader)?;
        }
        Ok(options)
    }

    /// The expiry for the value being set. `command` is the name used in errors.
    pub fn deadline(
        &self,
        keyspace: &Keyspace,
        call: &Call,
        command: &str,
    ) -> Result<Deadline, CommandError> {
        Ok(match self.expiry {
            Some((unit, index)) => {
                Deadline::At(parse_expiry(keyspace, call, index, unit, command)?)
            }
            None if self.keep_ttl => Deadline::Keep,
            None => Deadline::None,
        })
    }

    pub fn has_condition(&self) -> bool {
        self.only_new || self.only_existing || self.comparison.is_some()
    }

    /// Parses the option at `at`, and returns its number of arguments.
    fn take(&mut self, call: &Call, at: usize, reader: For) -> Result<usize, CommandError> {
        let is = |word| call.is_word(at, word);
        let (set, one) = (reader != For::GetEx, reader == For::Set);
        if set && is("NX") && !self.only_existing && self.comparison.is_none() {
            self.only_new = true;
        } else if set && is("XX") && !self.only_new && self.comparison.is_none() {
            self.only_existing = true;
        } else if one && is("GET") {
            self.get = true;
        } else if set && is("KEEPTTL") && self.expiry.is_none() {
            self.keep_ttl = true;
        } else if !set && is("PERSIST") && self.expiry.is_none() {
            self.persist = true;
        } else if let Some(unit) = DeadlineUnit::at(call, at) {
            let other = self.expiry.is_some_and(|(before, _)| before != unit);
            if other || self.keep_ttl || self.persist || at + 1 == call.len() {
                return Err(CommandError::Syntax);
            }
            self.expiry = Some((unit, at + 1));
            return Ok(2);
        } else {
            let may_compare = one && !self.has_condition() && !call.has(Old::SetHasNoComparison);
            let comparison = Comparison::at(call, at).filter(|_| may_compare);
            self.comparison = Some(comparison.ok_or(CommandError::Syntax)?);
            return Ok(2);
        }
        Ok(1)
    }
}

/// Parses argument `index` in `unit` as an expiry time on the group's clock. `command` is the name used in errors.
pub fn parse_expiry(
    keyspace: &Keyspace,
    call: &Call,
    index: usize,
    unit: DeadlineUnit,
    command: &str,
) -> Result<Timestamp, CommandError> {
    let invalid = || CommandError::new(format!("ERR invalid expire time in '{command}' command"));
    let number = call.int(index)?;
    if number <= 0 {
        return Err(invalid());
    }
    let base = match unit.relative {
        true => i64::try_from(call.now.0).map_err(|_| invalid())?,
        false => 0,
    };
    let at = number
        .checked_mul(unit.ms_per_unit)
        .and_then(|ms| ms.checked_add(base))
        .ok_or_else(invalid)?;
    let at = match unit.relative {
        true => at,
        false => keyspace.at_wall_ms(at).max(0),
    };
    Ok(Timestamp(at as u64))
}
