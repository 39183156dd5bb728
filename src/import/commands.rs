//! Reads the commands of an append-only file as raw RESP. Interprets only the commands that delimit
//! transactions.

use std::io::Read;
use std::ops::Range;

use crate::source::{ByteSource, SourceError};

/// The maximum number of arguments that a server accepts.
const ARGUMENTS_MAX: u64 = i32::MAX as u64;
const ARGUMENT_BYTES_MAX: u64 = 1 << 30;
/// The maximum length of a count or length line (with its type byte and CRLF), or of an annotation.
const LINE_BYTES_MAX: usize = 4096;

/// Why a file of commands cannot be read further, and the offset at which the bad command starts.
#[derive(Debug, thiserror::Error)]
#[error("damaged at byte {offset}: {problem}")]
pub struct CommandFileError {
    pub offset: u64,
    pub problem: CommandProblem,
}

impl CommandFileError {
    /// The file ends in the middle of a command, as after a power cut.
    pub fn is_cut_off(&self) -> bool {
        matches!(self.problem, CommandProblem::Source(SourceError::Ended))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CommandProblem {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("expected a command in RESP format, with CRLF line endings")]
    NoCommand,
}

/// Reads commands sequentially.
pub struct CommandReader<R> {
    source: ByteSource<R>,
    bytes: Vec<u8>,
    arguments: Vec<Range<usize>>,
}

impl<R: Read> CommandReader<R> {
    pub fn new(source: ByteSource<R>) -> Self {
        Self {
            source,
            bytes: Vec::new(),
            arguments: Vec::new(),
        }
    }

    /// The number of bytes consumed from the stream.
    pub fn taken(&self) -> u64 {
        self.source.taken()
    }

    /// The underlying source.
    pub(crate) fn source(&mut self) -> &mut ByteSource<R> {
        &mut self.source
    }

    /// Advances to the next command. Returns false at the end.
    ///
    /// # Errors
    /// If the next bytes are not a command, or the command is truncated.
    pub fn advance(&mut self) -> Result<bool, CommandFileError> {
        self.bytes.clear();
        self.arguments.clear();
        loop {
            let offset = self.source.taken();
            let failed = |problem| CommandFileError { offset, problem };
            match self.source.peek().map_err(|error| failed(error.into()))? {
                [] => return Ok(false),
                // An annotation, such as a timestamp.
                [b'#', ..] => self.line().map_err(failed)?,
                // Blank lines, as an editor appends them.
                [b'\r' | b'\n' | b' ', ..] => self.source.consume(1),
                _ => {
                    self.read().map_err(failed)?;
                    return Ok(true);
                }
            }
            self.bytes.clear();
        }
    }

    /// The raw bytes of the current command.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The arguments of the current command, starting with its name.
    pub fn arguments(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        self.arguments.iter().map(|at| &self.bytes[at.clone()])
    }

    /// Whether the current command has this name, ignoring case.
    pub fn is_named(&self, name: &str) -> bool {
        let first = self.arguments().next();
        first.is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()))
    }

    fn read(&mut self) -> Result<(), CommandProblem> {
        let count = self.number(b'*')?;
        if !(1..=ARGUMENTS_MAX).contains(&count) {
            return Err(CommandProblem::NoCommand);
        }
        for _ in 0..count {
            let len = self.number(b'$')?;
            if len > ARGUMENT_BYTES_MAX {
                return Err(CommandProblem::NoCommand);
            }
            let start = self.bytes.len();
            self.source.copy(len + 2, &mut self.bytes)?;
            let end = self.bytes.len() - 2;
            if !self.bytes.ends_with(b"\r\n") {
                return Err(CommandProblem::NoCommand);
            }
            self.arguments.push(start..end);
        }
        Ok(())
    }

    /// Reads a line that consists of the type byte `sign` and a number.
    fn number(&mut self, sign: u8) -> Result<u64, CommandProblem> {
        let start = self.bytes.len();
        self.line()?;
        let line = self.bytes[start..].strip_prefix(&[sign]);
        let digits = line.and_then(|line| line.strip_suffix(b"\r\n"));
        let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        digits
            .and_then(|digits| digits.parse().ok())
            .ok_or(CommandProblem::NoCommand)
    }

    /// Appends the bytes up to and including the end of the line.
    fn line(&mut self) -> Result<(), CommandProblem> {
        let start = self.bytes.len();
        loop {
            let there = self.source.peek()?;
            if there.is_empty() {
                // A CR in the middle means converted line endings, not a file that was cut off.
                return Err(match self.bytes[start..].split_last() {
                    Some((_, before)) if before.contains(&b'\r') => CommandProblem::NoCommand,
                    _ => SourceError::Ended.into(),
                });
            }
            let end = there.iter().position(|byte| *byte == b'\n');
            let count = end.map_or(there.len(), |end| end + 1);
            if self.bytes.len() - start + count > LINE_BYTES_MAX {
                return Err(CommandProblem::NoCommand);
            }
            self.bytes.extend_from_slice(&there[..count]);
            self.source.consume(count);
            if end.is_some() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> (Vec<String>, Option<CommandFileError>) {
        let mut reader = CommandReader::new(ByteSource::new(bytes));
        let mut found = Vec::new();
        loop {
            match reader.advance() {
                Ok(true) => {
                    let words = reader.arguments().map(String::from_utf8_lossy);
                    found.push(words.collect::<Vec<_>>().join(" "));
                }
                Ok(false) => return (found, None),
                Err(error) => return (found, Some(error)),
            }
        }
    }

    #[test]
    fn commands_come_as_they_stand_and_remarks_are_passed_over() {
        let file = b"#TS:1628217470\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n#TS:1\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\na\r\nb\r\n \r\n\n";
        let (found, error) = read(file);
        assert_eq!(found, ["SELECT 0", "SET k a\r\nb"]);
        assert!(error.is_none());
    }

    #[test]
    fn a_cut_off_end_is_told_from_damage_and_names_its_command() {
        let whole = b"*1\r\n$4\r\nPING\r\n";
        let mut file = whole.to_vec();
        file.extend_from_slice(whole);
        for end in whole.len() + 1..file.len() {
            let (found, error) = read(&file[..end]);
            let error = error.expect("it is not whole");
            assert_eq!((found.len(), error.offset), (1, whole.len() as u64));
            assert!(error.is_cut_off(), "{end}: {error}");
        }
        for damaged in [
            "*x\r\n",
            "PING\r\n",
            "*1\r\n+4\r\nPING\r\n",
            "*1\r\n$3\r\nPING\r\n",
            "*0\r\n",
            "*1\r$4\rPING\r",
        ] {
            let (_, error) = read(damaged.as_bytes());
            assert!(!error.expect("damaged").is_cut_off(), "{damaged}");
        }
    }
}
