//! The arguments of commands that pop from the first non-empty key of several: LMPOP, ZMPOP and their blocking
//! variants.

use super::{Call, CommandError};

/// `numkeys key [key ...] where [COUNT count]`. `End` is the parsed `where`: the end to pop from.
pub struct Several<End> {
    first: usize,
    keys: usize,
    pub end: End,
    pub count: usize,
}

impl<End> Several<End> {
    /// The key count is at argument `at`. `end` parses the keyword after the keys.
    ///
    /// # Errors
    /// If the arguments are invalid. They are checked in the same order as in Redis.
    pub fn parse(
        call: &Call,
        at: usize,
        end: impl FnOnce(&Call, usize) -> Result<End, CommandError>,
    ) -> Result<Self, CommandError> {
        let keys = call.int_at_least(at, 1, "ERR numkeys should be greater than 0")? as usize;
        // A key count that is too large leaves no argument for `where`.
        let end_at = keys.saturating_add(at + 1);
        if end_at >= call.len() {
            return Err(CommandError::Syntax);
        }
        let end = end(call, end_at)?;
        let behind = end_at + 1;
        let (count, read) = match call.is_word(behind, "COUNT") && call.len() > behind + 1 {
            // An invalid count is reported before any syntax error that follows it.
            true => {
                let error = "ERR count should be greater than 0";
                (call.int_at_least(behind + 1, 1, error)?, 2)
            }
            false => (1, 0),
        };
        if behind + read != call.len() {
            return Err(CommandError::Syntax);
        }
        Ok(Self {
            first: at + 1,
            keys,
            end,
            count: count as usize,
        })
    }

    /// The keys, in their order.
    pub fn keys<'a>(&self, call: &Call<'a>) -> impl Iterator<Item = &'a [u8]> {
        call.args.from(self.first).take(self.keys)
    }
}
