//! The wire format of notifications, which have frames of their own on the Forward link.
//!
//! ```text
//! resync       1 u8                        forget this worker's state; all of it follows
//! interest     2 u8 | topic u8 | subscribers u32 | length u32 | name
//! replica port 16 u8 | as an interest      the part of these subscribers at the replica port
//! message      3 u8 | topic u8 | length u32 | channel | length u32 | message
//! post        18 u8 | batch u64 | length u32 | workers, u16 each | as a message      a message of a batch
//! note        19 u8 | worker u16 | step u8 | batch u64 | stamp u64                   about a batch, for that worker
//! barrier      4 u8 | id u64               acknowledge once everything before is processed
//! barrier ack  5 u8 | id u64
//! catch up    17 u8 | id u64               every worker acknowledges, after the messages of the commits that it has begun
//! tracks       6 u8 | tracks u8            whether this worker has tracking clients
//! changed      7 u8 | by u64 | length u32 | key      by: the receiver's request ID, or 0
//! all changed  8 u8                        any key may have changed
//! events       9 u8 | since u64 | kinds u32          notify-keyspace-events
//! missed      10 u8 | topic u8 | length u32 | channel    messages were dropped
//! missed all  11 u8                        any message may be lost
//! read        12 u8 | client u64 | since u64 | length u32 | key    by a script of that tracking client
//! timed ack   13 u8 | id u64 | quiet us u64          a barrier ack, with the time since the node last published
//! pause       14 u8 | left ms u64 | writes only u8   CLIENT PAUSE is in effect
//! ```
//!
//! Numbers are little-endian. Topics: 0 channel, 1 pattern, 2 shard channel, 3 MONITOR (no name).

use ringfort_commands::Topic;

use super::event_setting::EventSetting;
use super::pubsub::order::{Note, Step};
use crate::forward::codec::{put_sized, take_array, take_sized};
use crate::forward::wire::{GapMarker, Notification};

const RESYNC: u8 = GapMarker::Resync as u8;
const INTEREST: u8 = 2;
const AT_REPLICA_PORT: u8 = 16;
const MESSAGE: u8 = 3;
const POST: u8 = 18;
const NOTE: u8 = 19;
const BARRIER: u8 = 4;
const BARRIER_ACK: u8 = 5;
const CATCH_UP: u8 = 17;
const PUBLISHER_CATCH_UP: u8 = 20;
const COMMITS_PUBLISH: u8 = 21;
const TRACKS: u8 = 6;
const CHANGED: u8 = 7;
const ALL_CHANGED: u8 = GapMarker::AllChanged as u8;
const EVENT_SETTING: u8 = 9;
const MISSED: u8 = 10;
const MISSED_ALL: u8 = 11;
const PAUSE: u8 = 14;
const TIMED_ACK: u8 = 13;
const READ: u8 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotifyRecord<'a> {
    Resync,
    /// A channel or pattern, and the number of its subscribers on the sending worker.
    Interest(Topic, &'a [u8], u32),
    /// How many of those came by the replica port.
    AtReplicaPort(Topic, &'a [u8], u32),
    /// A channel and a message.
    Message(Topic, &'a [u8], &'a [u8]),
    Post {
        batch: u64,
        workers: &'a [u8],
        message: (Topic, &'a [u8], &'a [u8]),
    },
    Note(u16, Note),
    Barrier(u64),
    BarrierAck(u64),
    CatchUp(u64),
    /// The same for a publisher, which waits only for the commits that are applied.
    PublisherCatchUp(u64),
    /// A script or a transaction has published, so later calls of PUBLISH have to catch up.
    CommitsPublish,
    TimedAck {
        id: u64,
        quiet_us: u64,
    },
    Tracks(bool),
    Changed {
        by: u64,
        key: &'a [u8],
    },
    AllChanged,
    EventSetting(EventSetting),
    Missed(Topic, &'a [u8]),
    MissedAll,
    Pause {
        left_ms: u64,
        writes_only: bool,
    },
    Read {
        client: u64,
        since: u64,
        key: &'a [u8],
    },
}

impl Notification for NotifyRecord<'_> {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Interest(_, text, _)
            | Self::AtReplicaPort(_, text, _)
            | Self::Missed(_, text)
            | Self::Read { key: text, .. }
            | Self::Changed { key: text, .. } => text.len(),
            Self::Message(_, channel, message) => channel.len() + message.len(),
            Self::Post {
                workers, message, ..
            } => workers.len() + message.1.len() + message.2.len(),
            _ => 0,
        }
    }

    fn is_skipped_before_resync(&self) -> bool {
        matches!(
            self,
            Self::Interest(..) | Self::AtReplicaPort(..) | Self::Barrier(_)
        )
    }

    fn put(&self, out: &mut Vec<u8>) {
        let mut put_number = |kind: u8, number: u64| {
            out.push(kind);
            out.extend(number.to_le_bytes());
        };
        match *self {
            Self::Resync => out.push(RESYNC),
            Self::Interest(topic, name, subscribers)
            | Self::AtReplicaPort(topic, name, subscribers) => {
                let is_whole = matches!(self, Self::Interest(..));
                out.extend([
                    if is_whole { INTEREST } else { AT_REPLICA_PORT },
                    topic as u8,
                ]);
                out.extend(subscribers.to_le_bytes());
                put_sized(out, name);
            }
            Self::Message(topic, channel, message) => {
                out.extend([MESSAGE, topic as u8]);
                put_sized(out, channel);
                put_sized(out, message);
            }
            Self::Post {
                batch,
                workers,
                message: (topic, channel, message),
            } => {
                put_number(POST, batch);
                put_sized(out, workers);
                out.push(topic as u8);
                put_sized(out, channel);
                put_sized(out, message);
            }
            Self::Note(worker, Note { step, batch, stamp }) => {
                out.push(NOTE);
                out.extend(worker.to_le_bytes());
                out.push(step as u8);
                out.extend(batch.to_le_bytes());
                out.extend(stamp.to_le_bytes());
            }
            Self::Barrier(id) => put_number(BARRIER, id),
            Self::BarrierAck(id) => put_number(BARRIER_ACK, id),
            Self::CatchUp(id) => put_number(CATCH_UP, id),
            Self::PublisherCatchUp(id) => put_number(PUBLISHER_CATCH_UP, id),
            Self::CommitsPublish => out.push(COMMITS_PUBLISH),
            Self::TimedAck { id, quiet_us } => {
                put_number(TIMED_ACK, id);
                out.extend(quiet_us.to_le_bytes());
            }
            Self::Pause {
                left_ms,
                writes_only,
            } => {
                put_number(PAUSE, left_ms);
                out.push(writes_only.into());
            }
            Self::Tracks(tracks) => out.extend([TRACKS, u8::from(tracks)]),
            Self::Changed { by, key } => {
                put_number(CHANGED, by);
                put_sized(out, key);
            }
            Self::Missed(topic, channel) => {
                out.extend([MISSED, topic as u8]);
                put_sized(out, channel);
            }
            Self::Read { client, since, key } => {
                put_number(READ, client);
                out.extend(since.to_le_bytes());
                put_sized(out, key);
            }
            Self::MissedAll => out.push(MISSED_ALL),
            Self::AllChanged => out.push(ALL_CHANGED),
            Self::EventSetting(EventSetting { since, kinds }) => {
                put_number(EVENT_SETTING, since);
                out.extend(kinds.to_le_bytes());
            }
        }
    }
}

/// Takes the first record off `bytes`, or returns `None` if it is malformed.
pub fn take<'a>(bytes: &mut &'a [u8]) -> Option<NotifyRecord<'a>> {
    let [kind] = take_array(bytes)?;
    Some(match kind {
        RESYNC => NotifyRecord::Resync,
        INTEREST => {
            let (topic, count) = (take_topic(bytes)?, u32::from_le_bytes(take_array(bytes)?));
            NotifyRecord::Interest(topic, take_sized(bytes)?, count)
        }
        AT_REPLICA_PORT => {
            let (topic, count) = (take_topic(bytes)?, u32::from_le_bytes(take_array(bytes)?));
            NotifyRecord::AtReplicaPort(topic, take_sized(bytes)?, count)
        }
        MESSAGE => {
            NotifyRecord::Message(take_topic(bytes)?, take_sized(bytes)?, take_sized(bytes)?)
        }
        POST => NotifyRecord::Post {
            batch: u64::from_le_bytes(take_array(bytes)?),
            workers: take_sized(bytes)?,
            message: (take_topic(bytes)?, take_sized(bytes)?, take_sized(bytes)?),
        },
        NOTE => {
            let (worker, [step]) = (u16::from_le_bytes(take_array(bytes)?), take_array(bytes)?);
            let note = Note {
                step: *Step::ALL.get(usize::from(step))?,
                batch: u64::from_le_bytes(take_array(bytes)?),
                stamp: u64::from_le_bytes(take_array(bytes)?),
            };
            NotifyRecord::Note(worker, note)
        }
        BARRIER => NotifyRecord::Barrier(u64::from_le_bytes(take_array(bytes)?)),
        BARRIER_ACK => NotifyRecord::BarrierAck(u64::from_le_bytes(take_array(bytes)?)),
        CATCH_UP => NotifyRecord::CatchUp(u64::from_le_bytes(take_array(bytes)?)),
        TIMED_ACK => NotifyRecord::TimedAck {
            id: u64::from_le_bytes(take_array(bytes)?),
            quiet_us: u64::from_le_bytes(take_array(bytes)?),
        },
        PAUSE => NotifyRecord::Pause {
            left_ms: u64::from_le_bytes(take_array(bytes)?),
            writes_only: take_array(bytes)? != [0],
        },
        PUBLISHER_CATCH_UP => {
            NotifyRecord::PublisherCatchUp(u64::from_le_bytes(take_array(bytes)?))
        }
        COMMITS_PUBLISH => NotifyRecord::CommitsPublish,
        TRACKS => NotifyRecord::Tracks(take_array(bytes)? != [0]),
        CHANGED => NotifyRecord::Changed {
            by: u64::from_le_bytes(take_array(bytes)?),
            key: take_sized(bytes)?,
        },
        MISSED => NotifyRecord::Missed(take_topic(bytes)?, take_sized(bytes)?),
        READ => NotifyRecord::Read {
            client: u64::from_le_bytes(take_array(bytes)?),
            since: u64::from_le_bytes(take_array(bytes)?),
            key: take_sized(bytes)?,
        },
        MISSED_ALL => NotifyRecord::MissedAll,
        ALL_CHANGED => NotifyRecord::AllChanged,
        EVENT_SETTING => NotifyRecord::EventSetting(EventSetting {
            since: u64::from_le_bytes(take_array(bytes)?),
            kinds: u32::from_le_bytes(take_array(bytes)?),
        }),
        _ => return None,
    })
}

fn take_topic(bytes: &mut &[u8]) -> Option<Topic> {
    let [topic] = take_array(bytes)?;
    Topic::ALL.get(usize::from(topic)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ITEMS: [NotifyRecord; 17] = [
        NotifyRecord::Post {
            batch: 1 << 50,
            workers: &[0, 0, 3, 0],
            message: (Topic::Channel, b"news", b"hello"),
        },
        NotifyRecord::Note(
            3,
            Note {
                step: Step::Release,
                batch: 5,
                stamp: 6,
            },
        ),
        NotifyRecord::CatchUp(4),
        NotifyRecord::PublisherCatchUp(5),
        NotifyRecord::CommitsPublish,
        NotifyRecord::Read {
            client: 5,
            since: 3,
            key: b"read",
        },
        NotifyRecord::Resync,
        NotifyRecord::Interest(Topic::Pattern, b"news.*", 70_000),
        NotifyRecord::AtReplicaPort(Topic::Channel, b"news", 2),
        NotifyRecord::Message(Topic::ShardChannel, b"", b"hello"),
        NotifyRecord::Barrier(7 << 48 | 1),
        NotifyRecord::BarrierAck(u64::MAX),
        NotifyRecord::TimedAck { id: 2, quiet_us: 5 },
        NotifyRecord::Tracks(true),
        NotifyRecord::Changed {
            by: 9 << 48 | 3,
            key: b"key",
        },
        NotifyRecord::AllChanged,
        NotifyRecord::EventSetting(EventSetting {
            since: 1 << 40,
            kinds: 7,
        }),
    ];

    fn all(mut bytes: &[u8]) -> Vec<NotifyRecord<'_>> {
        std::iter::from_fn(|| take(&mut bytes)).collect()
    }

    #[test]
    fn records_round_trip() {
        let mut bytes = Vec::new();
        ITEMS.iter().for_each(|item| item.put(&mut bytes));
        assert_eq!(all(&bytes), ITEMS);
    }

    #[test]
    fn decoding_stops_at_corrupt_records() {
        let mut bytes = Vec::new();
        ITEMS.iter().for_each(|item| item.put(&mut bytes));
        for end in 0..bytes.len() {
            assert!(all(&bytes[..end]).len() < ITEMS.len());
        }
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] = 0xff;
            // No panic and no endless loop.
            assert!(all(&bad).len() <= bytes.len());
        }
    }
}
