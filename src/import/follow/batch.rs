//! A batch of RESP-encoded commands with an index of their boundaries.

use std::ops::Range;

use crate::link::put_command;

/// Concatenated commands in wire format.
#[derive(Clone, Default)]
pub struct CommandBatch {
    pub bytes: Vec<u8>,
    commands: Vec<Range<usize>>,
    /// Whether the batch contains a SELECT.
    pub selects: bool,
}

impl CommandBatch {
    pub fn push(&mut self, command: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(command);
        self.commands.push(start..self.bytes.len());
    }

    /// Appends a SELECT, so that later commands apply to this database.
    pub fn select(&mut self, database: u64) {
        self.selects = true;
        self.push_words(&[b"SELECT", database.to_string().as_bytes()]);
    }

    pub fn push_words(&mut self, words: &[&[u8]]) {
        let start = self.bytes.len();
        put_command(&mut self.bytes, words);
        self.commands.push(start..self.bytes.len());
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn clear(&mut self) {
        self.truncate(0);
        self.selects = false;
        self.bytes.shrink_to(4 << 20);
    }

    /// Keeps the first `count` commands.
    pub fn truncate(&mut self, count: usize) {
        self.commands.truncate(count);
        self.bytes
            .truncate(self.commands.last().map_or(0, |last| last.end));
    }

    pub fn get(&self, at: usize) -> &[u8] {
        let at = self.commands.get(at).cloned();
        at.map_or(&[], |at| &self.bytes[at])
    }

    /// A copy without the commands in `left_out`, which lists their indexes and errors.
    pub fn without(&self, left_out: &[(usize, String)]) -> Self {
        let mut rest = Self {
            selects: self.selects,
            ..Self::default()
        };
        for at in 0..self.len() {
            if !left_out.iter().any(|(out, _)| *out == at) {
                rest.push(self.get(at));
            }
        }
        rest
    }
}
