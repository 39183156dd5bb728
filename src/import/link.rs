//! A pipelined connection to a server. Classifies each reply for the import.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::ops::Range;

use ringfort_protocol::replies::{Frame, Header};

use crate::source::{ByteSource, SourceError};

/// A connection.
pub trait Duplex: Read + Write + Send {}
impl<T: Read + Write + Send> Duplex for T {}

/// A batch is sent when it reaches this many bytes or this many commands.
const BATCH_BYTES: usize = 64 << 10;
const BATCH_COMMANDS: usize = 1024;
/// The maximum number of commands awaiting a reply. A node keeps reading with twice as many outstanding.
const UNANSWERED_MAX: usize = 8192;
/// Only this many bytes of a reply's first line are kept.
const ANSWER_BYTES_MAX: usize = 512;

/// Why a connection can no longer be used.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("the connection was closed")]
    Closed,
    #[error("connection lost: {0}")]
    Io(#[from] io::Error),
    #[error("the server does not speak the Redis protocol")]
    Protocol,
}

impl From<SourceError> for LinkError {
    fn from(error: SourceError) -> Self {
        match error {
            SourceError::Ended => Self::Closed,
            SourceError::Io(error) => Self::Io(error),
        }
    }
}

/// A server's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    Null,
    Number(i64),
    Text(Vec<u8>),
    Error(String),
    /// An array, without its elements. Use [`ServerLink::ask_for_list`] to get those.
    Several,
}

/// What a command is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentAs {
    /// A key with its value.
    Key,
    /// This many string keys with their values.
    Keys(u32),
    /// A step towards a key's value, which is not counted by itself.
    Part,
    /// A command from a file.
    Command,
}

impl SentAs {
    /// How many keys it covers.
    pub fn count(self) -> u64 {
        match self {
            Self::Keys(count) => count.into(),
            _ => 1,
        }
    }
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The kind and byte range of each command that awaits a reply.
    commands: Vec<(SentAs, Range<usize>)>,
}

/// A command and its reply.
pub struct AnsweredCommand<'a> {
    pub answer: Answer,
    /// The complete command as it was sent.
    pub bytes: &'a [u8],
    pub sent_as: SentAs,
}

/// A pipelined connection.
pub struct ServerLink {
    source: ByteSource<Box<dyn Duplex>>,
    next: Batch,
    sent: VecDeque<Batch>,
    unanswered: usize,
    spare: Vec<Batch>,
}

impl ServerLink {
    pub fn new(stream: Box<dyn Duplex>) -> Self {
        Self {
            source: ByteSource::new(stream),
            next: Batch::default(),
            sent: VecDeque::new(),
            unanswered: 0,
            spare: Vec::new(),
        }
    }

    /// Returns the connection. No commands may be in flight.
    pub fn into_stream(self) -> Box<dyn Duplex> {
        self.source.into_rest().1
    }

    /// Queues the command that `write` encodes. When the batch is full it is sent, and `take` may be called with the
    /// replies to earlier commands.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn send(
        &mut self,
        sent_as: SentAs,
        write: impl FnOnce(&mut Vec<u8>),
        take: &mut dyn FnMut(AnsweredCommand<'_>),
    ) -> Result<(), LinkError> {
        let bytes = &mut self.next.bytes;
        let start = bytes.len();
        write(bytes);
        let end = bytes.len();
        self.next.commands.push((sent_as, start..end));
        if end >= BATCH_BYTES || self.next.commands.len() >= BATCH_COMMANDS {
            self.flush()?;
            while self.unanswered > UNANSWERED_MAX
                || self.sent.len() > UNANSWERED_MAX / BATCH_COMMANDS * 4
            {
                self.take_batch(take)?;
            }
        }
        Ok(())
    }

    /// Sends the queued commands and waits for all replies.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn settle(&mut self, take: &mut dyn FnMut(AnsweredCommand<'_>)) -> Result<(), LinkError> {
        self.flush()?;
        while !self.sent.is_empty() {
            self.take_batch(take)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), LinkError> {
        if self.next.commands.is_empty() {
            return Ok(());
        }
        let batch = std::mem::replace(&mut self.next, self.spare.pop().unwrap_or_default());
        self.source.stream().write_all(&batch.bytes)?;
        self.source.stream().flush()?;
        self.unanswered += batch.commands.len();
        self.sent.push_back(batch);
        Ok(())
    }

    fn take_batch(&mut self, take: &mut dyn FnMut(AnsweredCommand<'_>)) -> Result<(), LinkError> {
        let Some(mut batch) = self.sent.pop_front() else {
            return Ok(());
        };
        for (sent_as, command) in &batch.commands {
            let answer = self.answer()?;
            take(AnsweredCommand {
                answer,
                bytes: &batch.bytes[command.clone()],
                sent_as: *sent_as,
            });
        }
        self.unanswered -= batch.commands.len();
        batch.commands.clear();
        batch.bytes.clear();
        batch.bytes.shrink_to(4 * BATCH_BYTES);
        self.spare.push(batch);
        Ok(())
    }

    /// Sends one command and returns its reply. No other commands may be in flight.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn ask(&mut self, words: &[&[u8]]) -> Result<Answer, LinkError> {
        self.write(words)?;
        self.answer()
    }

    /// Like [`ask`](Self::ask), but returns a possibly nested array flattened, including the array headers.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn ask_for_list(&mut self, words: &[&[u8]]) -> Result<Vec<Answer>, LinkError> {
        self.write(words)?;
        let mut list = Vec::new();
        let mut left = 1u64;
        while left > 0 {
            let (answer, parts) = self.simple()?;
            left = left - 1 + parts;
            list.push(answer);
        }
        Ok(list)
    }

    fn write(&mut self, words: &[&[u8]]) -> Result<(), LinkError> {
        let mut bytes = Vec::new();
        put_command(&mut bytes, words);
        self.post(&bytes)
    }

    /// Sends commands. The caller then reads their replies one by one.
    pub(crate) fn post(&mut self, commands: &[u8]) -> Result<(), LinkError> {
        debug_assert!(self.unanswered == 0 && self.next.commands.is_empty());
        self.source.stream().write_all(commands)?;
        self.source.stream().flush()?;
        Ok(())
    }

    /// Reads the next reply. For an array that contains errors, returns the first error.
    pub(crate) fn answer(&mut self) -> Result<Answer, LinkError> {
        let (mut answer, mut left) = self.simple()?;
        while left > 0 {
            let (part, parts) = self.simple()?;
            left = left - 1 + parts;
            if matches!(part, Answer::Error(_)) && !matches!(answer, Answer::Error(_)) {
                answer = part;
            }
        }
        Ok(answer)
    }

    /// Reads one reply without its elements, and returns how many elements follow.
    pub(crate) fn simple(&mut self) -> Result<(Answer, u64), LinkError> {
        if self.source.peek()?.starts_with(b"+OK\r\n") {
            self.source.consume(5);
            return Ok((Answer::Done, 0));
        }
        let mut line = Vec::new();
        loop {
            let there = self.source.peek()?;
            if there.is_empty() {
                return Err(LinkError::Closed);
            }
            let end = there.iter().position(|byte| *byte == b'\n');
            let count = end.map_or(there.len(), |end| end + 1);
            let kept = count.min(ANSWER_BYTES_MAX.saturating_sub(line.len()));
            line.extend_from_slice(&there[..kept]);
            self.source.consume(count);
            if end.is_some() {
                break;
            }
        }
        let frame = match Header::parse(line.trim_ascii_end()) {
            Some(Header::Complete(frame)) => frame,
            Some(Header::Bulk(len)) => {
                let mut text = Vec::new();
                self.source.copy(len as u64, &mut text)?;
                self.source.skip(2)?;
                return Ok((Answer::Text(text), 0));
            }
            _ => return Err(LinkError::Protocol),
        };
        let answer = match frame {
            Frame::Status(_) => Answer::Done,
            Frame::Error(text) => Answer::Error(String::from_utf8_lossy(text).into_owned()),
            Frame::Int(number) => Answer::Number(number),
            Frame::Null => Answer::Null,
            Frame::Array(_) => Answer::Several,
            _ => return Err(LinkError::Protocol),
        };
        Ok((answer, frame.children() as u64))
    }
}

impl AnsweredCommand<'_> {
    pub fn name(&self) -> &[u8] {
        word_of(self.bytes, 1)
    }

    pub fn key(&self) -> &[u8] {
        key_of(self.bytes)
    }
}

/// The second word of a command, which is its key if it has one.
pub(crate) fn key_of(command: &[u8]) -> &[u8] {
    word_of(command, 3)
}

/// The bulk string whose length is on line number `line` of a command.
fn word_of(command: &[u8], line: usize) -> &[u8] {
    let mut lines = command.splitn(line + 2, |byte| *byte == b'\n');
    let len = lines
        .nth(line)
        .and_then(|line| std::str::from_utf8(line.get(1..)?).ok());
    let len = len.and_then(|len| len.trim_end().parse().ok());
    let text = lines.next().unwrap_or_default();
    len.and_then(|len| text.get(..len)).unwrap_or_default()
}

/// Appends a command.
pub fn put_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    put_number(out, b'*', words.len());
    words.iter().for_each(|word| put_word(out, word));
}

/// Appends one word of a command.
#[inline]
pub fn put_word(out: &mut Vec<u8>, word: &[u8]) {
    put_number(out, b'$', word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

/// Appends a type byte, a number and CRLF.
#[inline]
pub fn put_number(out: &mut Vec<u8>, sign: u8, mut number: usize) {
    let mut line = [0; 24];
    let mut at = line.len() - 2;
    line[at..].copy_from_slice(b"\r\n");
    loop {
        at -= 1;
        line[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    at -= 1;
    line[at] = sign;
    out.extend_from_slice(&line[at..]);
}
