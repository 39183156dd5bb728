//! Pipelines commands to the target, counts their outcomes and retries transient errors.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::commands::CommandReader;
use crate::error::ImportError;
use crate::groups::{FullGroup, KeyGroups};
use crate::link::{
    put_command, put_number, put_word, Answer, AnsweredCommand, LinkError, SentAs, ServerLink,
};
use crate::rdb::RdbKey;
use crate::source::ByteSource;
use crate::tally::ImportTally;

/// When more commands than this await a retry, they are retried before any new ones are sent.
const AGAIN_MAX: usize = 10_000;
/// How long to retry commands after transient errors, if none of them succeeds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

/// Sends commands in a pipeline.
pub struct PipelinedSender {
    link: ServerLink,
    /// Whether existing keys are overwritten.
    replaces: bool,
    groups: KeyGroups,
    notes: Notes,
}

/// The outcomes of the commands that have been answered.
#[derive(Default)]
struct Notes {
    tally: ImportTally,
    /// Commands to retry.
    again: Vec<(SentAs, Vec<u8>)>,
    /// Groups that failed because one of their keys existed. Their keys must be sent one by one.
    divided: Vec<Vec<u8>>,
    /// The first error for a [`SentAs::Part`] that the caller has not taken.
    part_error: Option<String>,
}

impl PipelinedSender {
    pub fn new(link: ServerLink, replaces: bool) -> Self {
        Self {
            link,
            replaces,
            groups: KeyGroups::default(),
            notes: Notes::default(),
        }
    }

    pub fn tally(&mut self) -> &mut ImportTally {
        &mut self.notes.tally
    }

    /// Whether existing keys are overwritten.
    pub fn replaces(&self) -> bool {
        self.replaces
    }

    /// The first error for the parts that were answered since the last call.
    pub fn take_part_error(&mut self) -> Option<String> {
        self.notes.part_error.take()
    }

    /// Runs a command that may be repeated, after all earlier ones. Retries it for a while after transient errors.
    pub fn insist(&mut self, words: &[&[u8]]) -> Result<Answer, ImportError> {
        self.settle()?;
        let since = Instant::now();
        loop {
            match self.link.ask(words)? {
                Answer::Error(error)
                    if (is_passing(&error) || error.starts_with(UNKNOWN))
                        && since.elapsed() < RETRY_TIMEOUT =>
                {
                    sleep(PAUSE)
                }
                answer => return Ok(answer),
            }
        }
    }

    pub fn seen(&self) -> &ImportTally {
        &self.notes.tally
    }

    /// The connection. Use it only while no commands are in flight.
    pub fn link(&mut self) -> &mut ServerLink {
        &mut self.link
    }

    pub fn into_link(self) -> ServerLink {
        self.link
    }

    /// Queues a command. It is sent at the latest by the next [`settle`](Self::settle).
    pub fn send(
        &mut self,
        sent_as: SentAs,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), ImportError> {
        self.send_once(sent_as, write)?;
        self.ease()
    }

    /// Applies backpressure when too many commands await a retry.
    fn ease(&mut self) -> Result<(), ImportError> {
        match self.notes.again.len() > AGAIN_MAX {
            true => self.settle(),
            false => Ok(()),
        }
    }

    /// Sends a string without an expiry, batched with others.
    pub fn set(&mut self, key: &[u8], string: &[u8]) -> Result<(), ImportError> {
        match self.groups.add(key, string) {
            Some(full) => self.send_group(full),
            None => Ok(()),
        }
    }

    fn send_group(&mut self, group: FullGroup) -> Result<(), ImportError> {
        let (groups, notes) = (&mut self.groups, &mut self.notes);
        let sent_as = SentAs::Keys(groups.keys(group));
        let write = |out: &mut Vec<u8>| groups.write(group, self.replaces, out);
        self.link
            .send(sent_as, write, &mut |answered| notes.take(&answered))?;
        self.divide()?;
        self.ease()
    }

    fn send_once(
        &mut self,
        sent_as: SentAs,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), LinkError> {
        let notes = &mut self.notes;
        self.link
            .send(sent_as, write, &mut |answered| notes.take(&answered))?;
        self.divide()
    }

    /// Sends the keys of divided groups one by one.
    fn divide(&mut self) -> Result<(), LinkError> {
        while let Some(command) = self.notes.divided.pop() {
            let mut reader = CommandReader::new(ByteSource::new(&command[..]));
            if !reader.advance().unwrap_or(false) {
                continue;
            }
            let words: Vec<&[u8]> = reader.arguments().skip(1).collect();
            for pair in words.chunks_exact(2) {
                let notes = &mut self.notes;
                let write = |out: &mut Vec<u8>| put_set(out, pair[0], pair[1], None, false);
                self.link
                    .send(SentAs::Key, write, &mut |answered| notes.take(&answered))?;
            }
        }
        Ok(())
    }

    /// Waits for all replies, and retries the commands that failed with a transient error.
    pub fn settle(&mut self) -> Result<(), ImportError> {
        while let Some(group) = self.groups.any() {
            self.send_group(group)?;
        }
        let mut since = Instant::now();
        let mut before = usize::MAX;
        loop {
            let notes = &mut self.notes;
            self.link.settle(&mut |answered| notes.take(&answered))?;
            if !self.notes.divided.is_empty() {
                self.divide()?;
                continue;
            }
            let repeated = std::mem::take(&mut self.notes.again);
            if repeated.is_empty() {
                return Ok(());
            }
            if repeated.len() < before {
                since = Instant::now();
            } else if since.elapsed() > RETRY_TIMEOUT {
                return Err(ImportError::Refused(format!(
                    "the cluster has accepted no commands for {} s: see `ringfort status`",
                    RETRY_TIMEOUT.as_secs()
                )));
            }
            before = repeated.len();
            sleep(PAUSE);
            for (sent_as, command) in repeated {
                self.send_once(sent_as, |out| out.extend_from_slice(&command))?;
            }
        }
    }
}

/// Transient errors: the command was not executed and may succeed later, once there is a leader or the server is no
/// longer busy.
const PASSING: [&str; 5] = ["TRYAGAIN", "CLUSTERDOWN", "BUSY ", "LOADING", "MASTERDOWN"];
/// The error for a command that may or may not have been executed.
const UNKNOWN: &str = "UNKNOWN";

fn is_passing(error: &str) -> bool {
    PASSING.iter().any(|begin| error.starts_with(begin))
}

impl Notes {
    fn take(&mut self, answered: &AnsweredCommand<'_>) {
        let (sent_as, tally) = (answered.sent_as, &mut self.tally);
        match (&answered.answer, sent_as) {
            (Answer::Null, SentAs::Key) => tally.existing += 1,
            (Answer::Number(0), SentAs::Keys(_)) => self.divided.push(answered.bytes.to_vec()),
            (Answer::Error(error), SentAs::Key) if error.starts_with("BUSYKEY") => {
                tally.existing += 1
            }
            (Answer::Error(error), _) => match may_repeat(error, answered) {
                true => self.again.push((sent_as, answered.bytes.to_vec())),
                false if sent_as == SentAs::Part => {
                    self.part_error.get_or_insert_with(|| error.clone());
                }
                false => tally.refuse(error, answered.key(), sent_as.count()),
            },
            (_, SentAs::Key | SentAs::Keys(_)) => tally.keys += sent_as.count(),
            (_, SentAs::Part) => {}
            (_, SentAs::Command) => tally.commands += 1,
        }
    }
}

/// Whether a retry of the command is safe and may succeed.
fn may_repeat(error: &str, answered: &AnsweredCommand<'_>) -> bool {
    let was_none = is_passing(error);
    match answered.sent_as {
        SentAs::Key | SentAs::Keys(_) => was_none || error.starts_with(UNKNOWN),
        // RPUSH is not idempotent, so a retry could duplicate list elements.
        SentAs::Part => was_none || error.starts_with(UNKNOWN) && answered.name() != b"RPUSH",
        // Later commands have already been executed, so a retry would reorder them.
        SentAs::Command => false,
    }
}

/// Appends a SET, which is cheaper for the server than RESTORE.
pub fn put_set(
    out: &mut Vec<u8>,
    key: &[u8],
    string: &[u8],
    deadline_ms: Option<i64>,
    replaces: bool,
) {
    let words = 3 + usize::from(!replaces) + 2 * usize::from(deadline_ms.is_some());
    put_number(out, b'*', words);
    put_word(out, b"SET");
    put_word(out, key);
    put_word(out, string);
    if !replaces {
        put_word(out, b"NX");
    }
    if let Some(ms) = deadline_ms {
        put_word(out, b"PXAT");
        put_word(out, ms.max(1).to_string().as_bytes());
    }
}

/// Appends a command that sets a string together with its memcached client flags.
pub fn put_item(
    out: &mut Vec<u8>,
    key: &RdbKey<'_>,
    string: &[u8],
    deadline_ms: Option<i64>,
    replaces: bool,
) {
    let deadline = deadline_ms.map_or(0, |ms| ms.max(1)).to_string();
    let flags = key.item_flags.to_string();
    let replaces = if replaces { b"1" } else { b"0" };
    let (flags, deadline) = (flags.as_bytes(), deadline.as_bytes());
    put_command(
        out,
        &[b"RF.KEEP", key.key, string, flags, deadline, replaces],
    );
}
