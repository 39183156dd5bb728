//! ACL LOG: failed logins and denied operations. Both the number of entries and their size are bounded.

use std::collections::VecDeque;

use ringfort_store::Timestamp;

/// Entries kept; Redis' default of `acllog-max-len`.
pub const ENTRIES_MAX: usize = 128;

/// The maximum stored length of user and key names, which are untrusted input.
pub const NAME_BYTES_MAX: usize = 256;

/// Identical attempts within this interval are merged into one entry.
const JOINED_WITHIN_MS: u64 = 60_000;

/// How many of the newest entries are searched for one to merge with.
const JOINED_AMONG: usize = 10;

/// A denied attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeniedAttempt {
    /// The reason for the denial: `auth`, `command`, `key`, `channel`, `database`.
    pub reason: &'static str,
    /// Where it was called: `toplevel`, `multi`, `lua`.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: Vec<u8>,
    pub username: Vec<u8>,
}

/// One entry: identical attempts in quick succession.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclLogEntry {
    pub id: u64,
    pub count: u64,
    pub attempt: DeniedAttempt,
    /// The last client that tried, as a line of CLIENT LIST.
    pub client: String,
    pub created: Timestamp,
    pub updated: Timestamp,
}

/// The newest failed attempts.
#[derive(Debug, Default)]
pub struct AclLog {
    /// The newest first.
    entries: VecDeque<AclLogEntry>,
    next_id: u64,
}

impl AclLog {
    pub fn record(&mut self, mut attempt: DeniedAttempt, client: String, now: Timestamp) {
        attempt.object.truncate(NAME_BYTES_MAX);
        attempt.username.truncate(NAME_BYTES_MAX);
        let is_same = |entry: &AclLogEntry| {
            entry.attempt == attempt && now.0.saturating_sub(entry.updated.0) <= JOINED_WITHIN_MS
        };
        let known = self.entries.iter().take(JOINED_AMONG).position(is_same);
        let entry = match known.and_then(|at| self.entries.remove(at)) {
            Some(known) => AclLogEntry {
                count: known.count + 1,
                client,
                updated: now,
                ..known
            },
            None => {
                self.next_id += 1;
                AclLogEntry {
                    id: self.next_id - 1,
                    count: 1,
                    attempt,
                    client,
                    created: now,
                    updated: now,
                }
            }
        };
        self.entries.truncate(ENTRIES_MAX - 1);
        self.entries.push_front(entry);
    }

    pub fn newest(&self) -> impl ExactSizeIterator<Item = &AclLogEntry> {
        self.entries.iter()
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(username: &[u8]) -> DeniedAttempt {
        DeniedAttempt {
            reason: "auth",
            context: "toplevel",
            object: b"AUTH".to_vec(),
            username: username.to_vec(),
        }
    }

    fn shown(log: &AclLog) -> Vec<(u64, u64, &[u8])> {
        let entries = log.newest();
        entries
            .map(|entry| (entry.id, entry.count, &entry.attempt.username[..]))
            .collect()
    }

    #[test]
    fn attempts_of_one_minute_are_one_entry_that_comes_to_the_front() {
        let mut log = AclLog::default();
        log.record(login(b"a"), "first".into(), Timestamp(1_000));
        log.record(login(b"b"), "other".into(), Timestamp(2_000));
        log.record(login(b"a"), "second".into(), Timestamp(61_000));
        assert_eq!(shown(&log), [(0, 2, &b"a"[..]), (1, 1, b"b")]);
        let first = log.newest().next().expect("two entries");
        assert_eq!(
            (first.created, first.updated),
            (Timestamp(1_000), Timestamp(61_000))
        );
        assert_eq!(first.client, "second");
        log.record(login(b"a"), "third".into(), Timestamp(121_001));
        assert_eq!(shown(&log)[0], (2, 1, &b"a"[..]));
    }

    #[test]
    fn the_log_and_its_names_do_not_grow_without_end() {
        let mut log = AclLog::default();
        for number in 0..2 * ENTRIES_MAX {
            let name = format!("{number}{}", "x".repeat(NAME_BYTES_MAX));
            log.record(login(name.as_bytes()), String::new(), Timestamp(1));
        }
        assert_eq!(log.newest().len(), ENTRIES_MAX);
        assert!(log
            .newest()
            .all(|entry| entry.attempt.username.len() == NAME_BYTES_MAX));
        log.clear();
        assert_eq!(log.newest().len(), 0);
    }
}
