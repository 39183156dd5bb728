//! Eviction messages between nodes. They may be lost.
//!
//! ```text
//! reads     1 u8 | group wide | database u16 | n x ( hash u64 | access 5 bytes )
//! evict     2 u8 | group wide | database u16 | flags u8 | n x ( access 5 bytes | length u32 | key )
//! fetch     3 u8 | group wide | database u16 | from u64
//! history   4 u8 | group wide | database u16 | next u64 | n x ( hash u64 | access 5 bytes )
//! ```
//!
//! Numbers are little-endian. Flags: 1, only keys with a TTL; 2, spare keys that were used since.

use ringfort_cluster::{wide, GroupId};
use ringfort_commands::evict_args;
use ringfort_protocol::OwnedArgs;
use ringfort_store::{AccessHistory, AccessReport, Observer, Timestamp};

use crate::forward::codec::{put_sized, take_array, take_sized};
use crate::group::GroupReplica;

const READS: u8 = 1;
const EVICT: u8 = 2;
const FETCH_HISTORY: u8 = 3;
const HISTORY: u8 = 4;
const WITH_TTL_ONLY: u8 = 1;
const SPARES_USED: u8 = 2;
const REPORT_BYTES: usize = 8 + AccessHistory::BYTES;
/// Keys in one page of history: a few tenths of a millisecond on each side.
const PAGE_KEYS: usize = 4096;

/// A message about one database of one group.
#[derive(Debug, PartialEq, Eq)]
pub struct EvictionMessage {
    pub group: GroupId,
    pub database: u16,
    pub(super) body: Body,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// Reads that one replica has served, for the others.
    Reads(Vec<AccessReport>),
    /// For the leader.
    Evict(Victims),
    /// Requests the access history of the keys from this hash on.
    FetchHistory(u64),
    /// The hash at which the next page starts (0 after the last), and one page of history.
    History(u64, Vec<AccessReport>),
}

/// Keys that a node wants evicted, each with the access history that this node knows.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Victims {
    flags: u8,
    encoded: Vec<u8>,
}

/// What the receiver of a message has to do.
#[derive(Default)]
pub struct EvictionResponse {
    /// To be proposed in the message's group and database.
    pub commands: Vec<OwnedArgs>,
    pub reply: Option<EvictionMessage>,
}

impl EvictionMessage {
    pub(super) fn new(group: &GroupReplica, database: u16, body: Body) -> Self {
        Self {
            group: group.id,
            database,
            body,
        }
    }

    /// The reads that a group has recorded since the last call.
    pub fn reads_of(group: &GroupReplica) -> impl Iterator<Item = Self> + '_ {
        let keyspaces = group.databases.touched(Observer::AccessReports);
        keyspaces.filter_map(|(database, keyspace)| {
            let reports = keyspace.take_access_reports();
            (!reports.is_empty()).then(|| Self::new(group, database, Body::Reads(reports)))
        })
    }

    /// Handles the message at this node's replica of its group.
    pub(super) fn receive(&self, group: &GroupReplica, now: Timestamp) -> EvictionResponse {
        let (mut response, database) = (EvictionResponse::default(), self.database);
        if usize::from(database) >= group.databases.count() || !group.standing.is_held {
            return response;
        }
        let (keyspace, clock) = (group.databases.keyspace(database), group.read_clock(now));
        match &self.body {
            Body::Reads(reports) | Body::History(_, reports) => {
                keyspace.merge_access_reports(reports, clock);
            }
            Body::Evict(_) if !group.leads() => {}
            Body::Evict(victims) if victims.flags & SPARES_USED == 0 => {
                response.commands = victims.commands();
            }
            Body::Evict(victims) => {
                let confirmed = keyspace.confirm_victims(victims.iter(), clock);
                response.commands = victims.commands_for(confirmed.into_iter());
            }
            Body::FetchHistory(from) => {
                let (reports, next) = keyspace.access_reports_from(*from, PAGE_KEYS);
                response.reply = Some(Self::new(group, database, Body::History(next, reports)));
            }
        }
        response
    }

    pub fn encode(&self) -> Vec<u8> {
        let (kind, head, reports): (u8, &[u8], &[AccessReport]) = match &self.body {
            Body::Reads(reports) => (READS, &[], reports),
            Body::Evict(victims) => (EVICT, &[victims.flags], &[]),
            Body::FetchHistory(from) => (FETCH_HISTORY, &from.to_le_bytes(), &[]),
            Body::History(next, reports) => (HISTORY, &next.to_le_bytes(), reports),
        };
        let mut bytes = vec![kind];
        wide::put(&mut bytes, self.group.0);
        bytes.extend(self.database.to_le_bytes());
        bytes.extend(head);
        if let Body::Evict(victims) = &self.body {
            bytes.extend(&victims.encoded);
        }
        bytes.reserve(reports.len() * REPORT_BYTES);
        for report in reports {
            bytes.extend(report.hash.to_le_bytes());
            bytes.extend(report.access.to_bytes());
        }
        bytes
    }

    /// `None` if the bytes are malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        let [kind] = take_array(bytes)?;
        let group = wide::take(bytes)?;
        let database = u16::from_le_bytes(take_array(bytes)?);
        let body = match kind {
            READS => Body::Reads(take_reports(bytes)?),
            FETCH_HISTORY => Body::FetchHistory(u64::from_le_bytes(take_array(bytes)?)),
            HISTORY => Body::History(u64::from_le_bytes(take_array(bytes)?), take_reports(bytes)?),
            EVICT => {
                let ([flags], encoded) = (take_array(bytes)?, bytes.to_vec());
                while !bytes.is_empty() {
                    take_victim(bytes)?;
                }
                Body::Evict(Victims { flags, encoded })
            }
            _ => return None,
        };
        Some(Self {
            group: GroupId(group),
            database,
            body,
        })
    }
}

impl Victims {
    pub fn new(with_ttl_only: bool, spares_used: bool) -> Self {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        Self {
            flags: flag(with_ttl_only, WITH_TTL_ONLY) | flag(spares_used, SPARES_USED),
            encoded: Vec::with_capacity(512),
        }
    }

    pub fn push(&mut self, key: &[u8], access: AccessHistory) {
        self.encoded.extend(access.to_bytes());
        put_sized(&mut self.encoded, key);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], AccessHistory)> {
        let mut bytes = &self.encoded[..];
        std::iter::from_fn(move || take_victim(&mut bytes))
    }

    /// The commands that evict all victims, without checking whether they were used since.
    pub fn commands(&self) -> Vec<OwnedArgs> {
        self.commands_for(self.iter().map(|(key, _)| key))
    }

    fn commands_for<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Vec<OwnedArgs> {
        let mut keys = keys.peekable();
        let has_keys = keys.peek().is_some();
        Vec::from_iter(has_keys.then(|| evict_args(self.flags & WITH_TTL_ONLY != 0, keys)))
    }
}

fn take_reports(bytes: &mut &[u8]) -> Option<Vec<AccessReport>> {
    let mut reports = Vec::with_capacity(bytes.len() / REPORT_BYTES);
    while !bytes.is_empty() {
        let hash = u64::from_le_bytes(take_array(bytes)?);
        let access = AccessHistory::from_bytes(take_array(bytes)?);
        reports.push(AccessReport { hash, access });
    }
    Some(reports)
}

fn take_victim<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], AccessHistory)> {
    let access = AccessHistory::from_bytes(take_array(bytes)?);
    Some((take_sized(bytes)?, access))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_documented_encoding_and_truncated_ones_are_refused() {
        let access = AccessHistory::new(Timestamp(1_800_000_000_000), 3);
        let mut victims = Victims::new(true, false);
        victims.push(b"", access);
        victims.push(b"key", access);
        let reports = || vec![AccessReport { hash: !7, access }];
        let (hash, access, ten) = (
            (!7u64).to_le_bytes(),
            access.to_bytes(),
            10u64.to_le_bytes(),
        );
        let keys = [&[1][..], &access, &[0; 4], &access, b"\x03\0\0\0key"].concat();
        let report = [&hash[..], &access].concat();
        for (kind, body, tail) in [
            (1, Body::Reads(reports()), report.clone()),
            (2, Body::Evict(victims), keys),
            (3, Body::FetchHistory(10), ten.to_vec()),
            (
                4,
                Body::History(10, reports()),
                [&ten[..], &report].concat(),
            ),
        ] {
            let message = EvictionMessage {
                group: GroupId(63),
                database: 15,
                body,
            };
            let bytes = message.encode();
            assert_eq!(bytes, [&[kind, 63, 0, 15, 0][..], &tail].concat());
            assert_eq!(EvictionMessage::decode(&bytes[..bytes.len() - 1]), None);
            assert_eq!(EvictionMessage::decode(&bytes), Some(message));
        }
        assert_eq!(EvictionMessage::decode(&[9, 0, 0, 0, 0]), None);
    }
}
