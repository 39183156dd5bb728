//! Parses the `FIELDS numfields field [field ...]` clause of newer commands, which follows or is mixed with their
//! options.

use ringfort_protocol::Args;

use crate::{Call, CommandError};

/// The usual error for an invalid number of fields.
pub(super) const NOT_POSITIVE: &str = "ERR Number of fields must be a positive integer";

/// Parses a FIELDS clause at `at` that must end the command and have exactly `numfields` fields.
pub(super) fn fields_at<'a>(call: &Call<'a>, at: usize) -> Result<Args<'a>, CommandError> {
    if at + 1 >= call.len() || !call.is_word(at, "FIELDS") {
        return Err(CommandError::new(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let said = call.int_at_least(at + 1, 1, NOT_POSITIVE)?;
    let first = at + 2;
    call.args
        .part(first, call.len() - first)
        .filter(|fields| said as usize == fields.len())
        .ok_or(CommandError::new(
            "ERR The `numfields` parameter must match the number of arguments",
        ))
}

/// The syntax and error messages of a command whose FIELDS clause may appear among its options.
pub(super) struct AmongOptions {
    /// The index of the first option.
    pub from: usize,
    /// The number of arguments per field: two if a value follows it.
    pub words: usize,
    pub not_positive: &'static str,
    /// The minimum number of arguments after FIELDS, and the error if there are fewer.
    pub shortest: (usize, &'static str),
}

impl AmongOptions {
    /// Returns the arguments of the fields. `option` parses the option at an index and returns its number of arguments,
    /// or `None` if it is not an option.
    pub fn read<'a>(
        &self,
        call: &Call<'a>,
        mut option: impl FnMut(usize) -> Result<Option<usize>, CommandError>,
    ) -> Result<Args<'a>, CommandError> {
        let (mut at, mut fields) = (self.from, None);
        while at < call.len() {
            if call.is_word(at, "FIELDS") {
                if fields.is_some() {
                    return Err(CommandError::new(
                        "ERR FIELDS keyword specified multiple times",
                    ));
                }
                let found = self.fields_behind(call, at)?;
                at += 2 + found.len();
                fields = Some(found);
            } else if let Some(words) = option(at)? {
                at += words;
            } else {
                let word = String::from_utf8_lossy(call.arg(at));
                return Err(CommandError::new(format!("ERR unknown argument: {word}")));
            }
        }
        fields.ok_or(CommandError::new("ERR missing FIELDS argument"))
    }

    fn fields_behind<'a>(&self, call: &Call<'a>, at: usize) -> Result<Args<'a>, CommandError> {
        let (words_min, too_short) = self.shortest;
        if call.len() - at - 1 < words_min {
            return Err(CommandError::new(too_short));
        }
        let said = call.int_at_least(at + 1, 1, self.not_positive)?;
        let said = i32::try_from(said).map_err(|_| CommandError::new(self.not_positive))?;
        let fields = call.args.part(at + 2, said as usize * self.words);
        fields.ok_or(CommandError::new("ERR wrong number of arguments"))
    }
}
