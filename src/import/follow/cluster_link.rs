//! One connection of a live import to the cluster. It reconnects and retries, and sends transactions that depend on a watched
//! position key. Knows nothing of shards or the replication stream.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use super::batch::CommandBatch;
use super::position::StreamPosition;
use super::state::{ConnectTo, FollowError, StreamState};
use crate::link::{put_command, Answer, LinkError, ServerLink};

const PAUSE: Duration = Duration::from_millis(100);

/// Transient errors: the command was not executed, and can succeed once the cluster has free memory or a leader again.
const PASSING: [&str; 8] = [
    "TRYAGAIN",
    "CLUSTERDOWN",
    "BUSY ",
    "LOADING",
    "MASTERDOWN",
    "OOM ",
    "MISCONF",
    "EXECABORT Transaction discarded because of: OOM",
];

/// The error for a command that may or may not have been executed.
pub const UNKNOWN: &str = "UNKNOWN";

pub fn is_passing(error: &str) -> bool {
    PASSING.iter().any(|begin| error.starts_with(begin))
}

/// The outcome of a transaction.
pub enum Transacted {
    /// It was executed. Holds the errors of individual commands.
    Done(Vec<(usize, String)>),
    /// It was aborted, because the position had changed.
    Overtaken,
    /// Nothing was executed, and these commands can never succeed.
    Unfit(Vec<(usize, String)>),
    /// Nothing was executed, because of a transient error.
    NotNow(String),
    /// It may have been executed, or may still be.
    Unknown(String),
}

pub struct ClusterLink {
    connect: ConnectTo,
    link: Option<ServerLink>,
    pub state: Arc<StreamState>,
    /// The highest database that the cluster is known to have.
    highest_database: u64,
    /// The watched key and the value read from it. The next transaction executes only if it is unchanged.
    watched: Option<(Vec<u8>, Option<StreamPosition>)>,
}

impl ClusterLink {
    pub fn new(connect: ConnectTo, state: Arc<StreamState>) -> Self {
        Self {
            connect,
            link: None,
            state,
            highest_database: 0,
            watched: None,
        }
    }

    /// A further connection for the same source.
    pub fn another(&self) -> Self {
        Self::new(self.connect.clone(), self.state.clone())
    }

    /// The connection, opened on demand.
    fn link(&mut self) -> Result<&mut ServerLink, String> {
        match &mut self.link {
            Some(link) => Ok(link),
            none => {
                self.watched = None;
                Ok(none.insert(ServerLink::new((self.connect)()?)))
            }
        }
    }

    /// Sends a command, and retries until the reply is not a transient error.
    pub fn insist(&mut self, words: &[&[u8]]) -> Result<Answer, FollowError> {
        self.insist_in(0, words)
    }

    /// Like [`insist`](Self::insist), in any database that the cluster has.
    ///
    /// # Errors
    /// If the import is stopped.
    pub fn insist_in(&mut self, database: u64, words: &[&[u8]]) -> Result<Answer, FollowError> {
        // One attempt covers all three commands, because a new connection starts in database 0.
        self.insist_on(|link| {
            if database == 0 {
                return link.ask(words);
            }
            if let error @ Answer::Error(_) =
                link.ask(&[b"SELECT", database.to_string().as_bytes()])?
            {
                return Ok(error);
            }
            let answer = link.ask(words)?;
            link.ask(&[b"SELECT", b"0"]).map(|_| answer)
        })
    }

    /// Like [`insist`](Self::insist), for any exchange.
    ///
    /// # Errors
    /// If the import is stopped.
    pub fn insist_on(
        &mut self,
        ask: impl Fn(&mut ServerLink) -> Result<Answer, LinkError>,
    ) -> Result<Answer, FollowError> {
        loop {
            self.go_on()?;
            let asked = self.link().map_err(LinkTrouble::Connect);
            match asked.and_then(|link| Ok(ask(link)?)) {
                Ok(Answer::Error(error)) if is_passing(&error) || error.starts_with(UNKNOWN) => {
                    self.wait(error);
                }
                Ok(answer) => {
                    self.state.cluster_trouble(None);
                    return Ok(answer);
                }
                Err(trouble) => {
                    self.link = None;
                    self.wait(trouble.to_string());
                }
            }
        }
    }

    /// Sends commands on a best-effort basis.
    pub fn mention(&mut self, commands: &CommandBatch) {
        let sent = self.link().map_err(LinkTrouble::Connect).and_then(|link| {
            link.post(&commands.bytes)?;
            for _ in 0..commands.len() {
                link.answer()?;
            }
            Ok(())
        });
        if sent.is_err() {
            self.link = None;
        }
    }

    /// Checks that the cluster has this database, so that its commands do not end up in another one.
    ///
    /// # Errors
    /// If the cluster lacks the database.
    pub fn try_database(&mut self, database: u64) -> Result<(), FollowError> {
        if database <= self.highest_database {
            return Ok(());
        }
        let answer = self.insist(&[b"SELECT", database.to_string().as_bytes()])?;
        if let Answer::Error(error) = answer {
            return Err(FollowError::Refused(format!(
                "the old server uses the database {database}, and the cluster replied: {error}. Start its nodes with --databases {}",
                database + 1
            )));
        }
        self.highest_database = database;
        // A new connection starts in database 0, so a reconnect in between does no harm.
        self.insist(&[b"SELECT", b"0"]).map(|_| ())
    }

    pub fn wait(&self, why: String) {
        self.state.cluster_trouble(Some(why));
        sleep(PAUSE);
    }

    pub fn go_on(&self) -> Result<(), FollowError> {
        match self.state.is_stopped.load(Relaxed) {
            true => Err(FollowError::Stopped),
            false => Ok(()),
        }
    }

    /// Reads a position and watches its key, so that the next transaction depends on it.
    pub fn watch_position(&mut self, key: &[u8]) -> Result<Option<StreamPosition>, FollowError> {
        let mut request = Vec::new();
        put_watch_position(&mut request, key);
        loop {
            self.go_on()?;
            let asked = self.link().map_err(LinkTrouble::Connect).and_then(|link| {
                link.post(&request)?;
                Ok(read_watched_position(link)?)
            });
            match asked {
                Ok(Ok(found)) => {
                    self.watched = Some((key.into(), found.clone()));
                    return Ok(found);
                }
                Ok(Err(error)) if is_passing(&error) || error.starts_with(UNKNOWN) => {
                    self.wait(error);
                }
                Ok(Err(error)) => {
                    return Err(FollowError::Refused(format!(
                        "the cluster replied: {error}"
                    )))
                }
                Err(trouble) => {
                    self.link = None;
                    self.wait(trouble.to_string());
                }
            }
        }
    }

    pub fn is_watching(&self, key: &[u8]) -> bool {
        self.watched
            .as_ref()
            .is_some_and(|(watched, _)| watched == key)
    }

    /// Makes the next transaction read its position again.
    pub fn forget_watched(&mut self) {
        self.watched = None;
    }

    /// Sends a transaction. It depends on `key`, which must be watched and hold `known`, and `next` is the key to watch for the following one.
    pub fn send(
        &mut self,
        (key, known): (&[u8], Option<&StreamPosition>),
        batch: &CommandBatch,
        next: &[u8],
    ) -> Result<(), Transacted> {
        let found = self.watched.take();
        let is_known =
            found.is_some_and(|(watched, found)| watched == key && found.as_ref() == known);
        let mut bytes = Vec::with_capacity(batch.bytes.len() + 200);
        put_command(&mut bytes, &[b"MULTI"]);
        bytes.extend_from_slice(&batch.bytes);
        put_command(&mut bytes, &[b"EXEC"]);
        put_watch_position(&mut bytes, next);
        match &mut self.link {
            Some(link) if is_known => link.post(&bytes).map_err(|error| {
                self.link = None;
                Transacted::Unknown(error.to_string())
            }),
            _ => Err(Transacted::Overtaken),
        }
    }

    /// Reads the replies to a transaction of so many commands.
    pub fn receive(&mut self, commands: usize, next: &[u8]) -> Transacted {
        self.read(commands, next).unwrap_or_else(|error| {
            self.link = None;
            self.watched = None;
            Transacted::Unknown(error.to_string())
        })
    }

    fn read(&mut self, commands: usize, next: &[u8]) -> Result<Transacted, LinkError> {
        let Some(link) = &mut self.link else {
            return Err(LinkError::Closed);
        };
        let begun = link.answer()?;
        let mut unfit = Vec::new();
        for at in 0..commands {
            if let Answer::Error(error) = link.answer()? {
                unfit.push((at, error));
            }
        }
        let (answer, parts) = link.simple()?;
        let mut errors = Vec::new();
        for at in 0..usize::try_from(parts).unwrap_or(usize::MAX) {
            if let Answer::Error(error) = link.answer()? {
                errors.push((at, error));
            }
        }
        self.watched = read_watched_position(link)?
            .ok()
            .map(|found| (next.into(), found));
        if let Answer::Error(error) = begun {
            return Ok(Transacted::NotNow(error));
        }
        Ok(match answer {
            Answer::Null => Transacted::Overtaken,
            Answer::Several => Transacted::Done(errors),
            Answer::Error(error) if error.starts_with(UNKNOWN) => Transacted::Unknown(error),
            Answer::Error(error) => match unfit.iter().find(|(_, error)| is_passing(error)) {
                Some((_, error)) => Transacted::NotNow(error.clone()),
                None if unfit.is_empty() => Transacted::NotNow(error),
                None => Transacted::Unfit(unfit),
            },
            _ => return Err(LinkError::Protocol),
        })
    }
}

fn put_watch_position(out: &mut Vec<u8>, key: &[u8]) {
    put_command(out, &[b"WATCH", key]);
    put_command(out, &[b"GET", key]);
}

/// Reads the replies to [`put_watch_position`]: the position, or an error from the cluster.
fn read_watched_position(
    link: &mut ServerLink,
) -> Result<Result<Option<StreamPosition>, String>, LinkError> {
    let watched = link.answer()?;
    Ok(match (watched, link.answer()?) {
        (Answer::Error(error), _) | (_, Answer::Error(error)) => Err(error),
        (_, Answer::Text(text)) => Ok(StreamPosition::read(&text)),
        _ => Ok(None),
    })
}

#[derive(Debug, thiserror::Error)]
enum LinkTrouble {
    #[error("{0}")]
    Connect(String),
    #[error(transparent)]
    Link(#[from] LinkError),
}
