//! The status key of a live import in the cluster: its state and pending cut-over requests.

use std::time::Duration;

use ringfort_cluster::ShardMap;

use super::cut_over::CutOverRequest;
use super::exclusive;
use super::own_data::OWN_KEY;
use crate::indexes::MissingIndexes;
use crate::link::{Answer, LinkError, ServerLink};

/// A hash in database 0.
pub const NOTE_KEY: &str = "ringfort:import";
/// An import that has not written its heartbeat for this long is considered dead.
pub const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long the key is kept after the import ends, so that a client can read the outcome.
const KEPT_SECONDS: &str = "3600";

/// The names of the hash's fields.
mod field {
    pub const SOURCE: &str = "source";
    /// `yes` if the cluster was empty when the import began.
    pub const WAS_EMPTY: &str = "was-empty";
    pub const WRITER: &str = "writer";
    /// The heartbeat counter, incremented every second.
    pub const BEAT: &str = "beat";
    pub const STATE: &str = "state";
    /// How long to pause writes on the old server, in milliseconds.
    pub const CUT_OVER: &str = "cut-over";
    /// `yes` if that request accepts missing data.
    pub const ACCEPTS_LOSS: &str = "accepts-loss";
    /// Milliseconds; empty while there is no pause.
    pub const PAUSE_LEFT: &str = "pause-left";
    pub const REPORT: &str = "report";
    pub const LOSSES: &str = "losses";
    pub const MISSING_INDEXES: &str = "missing-indexes";
    pub const SLOTS: &str = "slots";
    pub const REFUSED: &str = "refused";
    pub const ENDED: &str = "ended";
    /// The node that runs the import (REPLICAOF). The next field is `yes` until it has started.
    pub const NODE: &str = "node";
    pub const WAITS: &str = "waits";
    pub const SERVERS: &str = "servers";
    pub const BEHIND: &str = "behind";
}

/// Whether a key holds the state of a live import.
pub fn is_import_key(database: u64, key: &[u8]) -> bool {
    let rest = key.strip_prefix(NOTE_KEY.as_bytes());
    database == 0 && matches!(rest, Some([] | b":own" | [b':', b'0'..=b'9', ..]))
}

/// The keys that store the positions in one server's replication stream: one per shard, stored in that shard, and last
/// one for all shards. A split keeps the existing keys and adds one.
pub fn position_keys(number: usize, map: ShardMap) -> Vec<String> {
    let mut names = vec![None; usize::from(map.shards())];
    let mut missing = names.len();
    for tag in 0u64.. {
        if missing == 0 {
            break;
        }
        let name = format!("{NOTE_KEY}:{number}:{{{tag}}}");
        let shard = usize::from(map.shard_of_key(name.as_bytes()).0);
        if names[shard].is_none() {
            names[shard] = Some(name);
            missing -= 1;
        }
    }
    let whole = format!("{NOTE_KEY}:{number}");
    names.into_iter().flatten().chain([whole]).collect()
}

/// The contents of the status key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportNote {
    /// The address of the old server, without a password.
    pub source: String,
    pub was_empty: bool,
    /// The process that currently runs the import.
    pub writer: u64,
    pub beat: u64,
    /// A human-readable status.
    pub state: String,
    /// A cut-over that a client has requested.
    pub request: Option<CutOverRequest>,
    pub pause_left: Option<Duration>,
    /// Why the cut-over was refused.
    pub refused: Option<String>,
    /// The summary, once the import has ended.
    pub ended: Option<String>,
    /// The details of how it ended. Earlier versions write none.
    pub report: Option<String>,
    /// Data that did not reach the cluster. It is kept here so that a restart of the import does not forget it.
    pub losses: Vec<String>,
    pub missing_indexes: MissingIndexes,
    /// The slot layout of the old cluster when the import began; empty for a single server, and from earlier versions.
    pub slots: String,
    /// The node that runs the import and resumes it after a restart (REPLICAOF).
    pub node: Option<String>,
    /// Whether nothing has been received from the server yet.
    pub waits: bool,
    /// The number of source servers.
    pub servers: usize,
    pub behind_bytes: u64,
}

impl ImportNote {
    pub fn read(link: &mut ServerLink) -> Result<Option<Self>, LinkError> {
        let words = link.ask_for_list(&[b"HGETALL", NOTE_KEY.as_bytes()])?;
        if let Some(Answer::Error(error)) = words.first() {
            return Err(LinkError::Io(std::io::Error::other(error.clone())));
        }
        let texts = words.iter().filter_map(|answer| match answer {
            Answer::Text(text) => Some(String::from_utf8_lossy(text).into_owned()),
            _ => None,
        });
        let texts: Vec<String> = texts.collect();
        let value = |name: &str| {
            let mut pairs = texts.chunks_exact(2);
            pairs
                .find(|pair| pair[0] == name)
                .map(|pair| pair[1].clone())
        };
        let number = |name: &str| value(name).and_then(|text| text.parse().ok());
        Ok((!texts.is_empty()).then(|| Self {
            source: value(field::SOURCE).unwrap_or_default(),
            was_empty: value(field::WAS_EMPTY).as_deref() == Some("yes"),
            writer: number(field::WRITER).unwrap_or_default(),
            beat: number(field::BEAT).unwrap_or_default(),
            state: value(field::STATE).unwrap_or_default(),
            request: number(field::CUT_OVER).map(|ms| CutOverRequest {
                pause: Duration::from_millis(ms),
                accepts_loss: value(field::ACCEPTS_LOSS).as_deref() == Some("yes"),
            }),
            pause_left: number(field::PAUSE_LEFT).map(Duration::from_millis),
            report: value(field::REPORT),
            losses: value(field::LOSSES)
                .unwrap_or_default()
                .lines()
                .map(str::to_string)
                .collect(),
            missing_indexes: MissingIndexes::decode(
                &value(field::MISSING_INDEXES).unwrap_or_default(),
            ),
            slots: value(field::SLOTS).unwrap_or_default(),
            refused: value(field::REFUSED),
            ended: value(field::ENDED),
            node: value(field::NODE).filter(|node| !node.is_empty()),
            waits: value(field::WAITS).as_deref() == Some("yes"),
            servers: number(field::SERVERS).unwrap_or_default() as usize,
            behind_bytes: number(field::BEHIND).unwrap_or_default(),
        }))
    }

    /// Writes all fields that the import owns, because a flush may have deleted the key.
    pub fn write(&self, link: &mut ServerLink) -> Result<(), LinkError> {
        let word = |is_so| if is_so { "yes" } else { "no" };
        let (servers, behind) = (self.servers.to_string(), self.behind_bytes.to_string());
        let (writer, beat) = (self.writer.to_string(), self.beat.to_string());
        let pause_left = self.pause_left.map(|left| left.as_millis().to_string());
        let losses = self.losses.join("\n");
        let words = [
            "HSET",
            NOTE_KEY,
            field::SOURCE,
            &self.source,
            field::WAS_EMPTY,
            word(self.was_empty),
            field::WRITER,
            &writer,
            field::BEAT,
            &beat,
            field::STATE,
            &self.state,
            field::NODE,
            self.node.as_deref().unwrap_or_default(),
            field::WAITS,
            word(self.waits),
            field::SERVERS,
            &servers,
            field::BEHIND,
            &behind,
            field::PAUSE_LEFT,
            pause_left.as_deref().unwrap_or_default(),
            field::LOSSES,
            &losses,
            field::MISSING_INDEXES,
            &self.missing_indexes.encode(),
            field::SLOTS,
            &self.slots,
        ];
        done(link, &words)
    }

    /// Describes all data that the cluster lacks.
    pub fn all_losses(&self) -> Vec<String> {
        self.losses
            .iter()
            .cloned()
            .chain(self.missing_indexes.losses())
            .collect()
    }

    pub fn remove(link: &mut ServerLink) -> Result<(), LinkError> {
        done(link, &["UNLINK", NOTE_KEY, OWN_KEY])
    }

    pub fn request(link: &mut ServerLink, request: CutOverRequest) -> Result<(), LinkError> {
        let pause = request.pause.as_millis().to_string();
        let accepts = if request.accepts_loss { "yes" } else { "no" };
        done(
            link,
            &[
                "HSET",
                NOTE_KEY,
                field::CUT_OVER,
                &pause,
                field::ACCEPTS_LOSS,
                accepts,
            ],
        )
    }

    /// Removes a request and its refusal.
    pub fn withdraw_request(link: &mut ServerLink) -> Result<(), LinkError> {
        done(
            link,
            &[
                "HDEL",
                NOTE_KEY,
                field::CUT_OVER,
                field::ACCEPTS_LOSS,
                field::REFUSED,
            ],
        )
    }

    /// Writes the reason first, because a client that sees neither a reason nor its request repeats the request.
    pub fn refuse(link: &mut ServerLink, why: &str) -> Result<(), LinkError> {
        done(
            link,
            &["HSET", NOTE_KEY, field::REFUSED, why, field::PAUSE_LEFT, ""],
        )?;
        done(
            link,
            &["HDEL", NOTE_KEY, field::CUT_OVER, field::ACCEPTS_LOSS],
        )
    }

    /// Deletes the import's other keys, lets other clients write, and stores the outcome for the client that requested the cut-over.
    pub fn end(
        link: &mut ServerLink,
        servers: usize,
        map: ShardMap,
        (summary, report): (&str, &str),
    ) -> Result<(), LinkError> {
        for number in 0..servers {
            let names = position_keys(number, map.clone());
            let names = names.iter().map(String::as_str);
            let words: Vec<&str> = std::iter::once("DEL").chain(names).collect();
            done(link, &words)?;
        }
        done(link, &["UNLINK", OWN_KEY])?;
        exclusive::end(link)?;
        done(
            link,
            &[
                "HSET",
                NOTE_KEY,
                field::ENDED,
                summary,
                field::REPORT,
                report,
            ],
        )?;
        done(link, &["EXPIRE", NOTE_KEY, KEPT_SECONDS])
    }
}

/// Runs a command that must succeed.
pub fn done(link: &mut ServerLink, words: &[impl AsRef<[u8]>]) -> Result<(), LinkError> {
    let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
    match link.ask(&words)? {
        Answer::Error(error) => Err(LinkError::Io(std::io::Error::other(error))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_has_a_key_for_its_position() {
        let map = ShardMap::new(64).unwrap();
        let keys = position_keys(3, map.clone());
        assert_eq!(keys.len(), 65);
        for (shard, key) in keys[..64].iter().enumerate() {
            assert_eq!(usize::from(map.shard_of_key(key.as_bytes()).0), shard);
        }
        assert_eq!(keys[64], "ringfort:import:3");
        let (parent, at) = (ringfort_cluster::ShardId(0), ringfort_cluster::Slot(100));
        let split = map.with_split(ringfort_cluster::Split { parent, at });
        let later = position_keys(3, split.unwrap());
        assert!(later.len() == 66 && keys.iter().all(|key| later.contains(key)));
    }
}
