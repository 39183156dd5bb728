//! Fetches access history from another replica when this one may have missed reports of reads:
//! after a start, a snapshot or a lost link. Requesting one page at a time paces the transfer.

use ringfort_store::Timestamp;

use super::message::{Body, EvictionMessage};
use super::EvictionHost;

/// A page that has not arrived after this time is requested again.
const PAGE_TIMEOUT_MS: u64 = 300;

#[derive(Default)]
pub(super) struct HistoryFetch {
    /// By place: the next page, unless the history is complete. Places beyond the end have not
    /// begun.
    next: Vec<Option<Cursor>>,
    /// The place whose page is awaited, and since when.
    awaited: Option<(usize, Timestamp)>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Cursor {
    database: u16,
    from: u64,
}

impl HistoryFetch {
    /// The replica at `place` may have missed reports.
    pub fn restart(&mut self, place: usize) {
        if let Some(next) = self.next.get_mut(place) {
            *next = Some(Cursor::default());
        }
    }

    pub fn is_awaiting(&self) -> bool {
        self.awaited.is_some()
    }

    /// The next request, for any other replica of its group.
    pub fn request(&mut self, host: &impl EvictionHost, now: Timestamp) -> Option<EvictionMessage> {
        let mut first = 0;
        if let Some((place, since)) = self.awaited {
            if now.0.saturating_sub(since.0) < PAGE_TIMEOUT_MS {
                return None;
            }
            // A group that does not answer must not block the others.
            first = place + 1;
        }
        self.awaited = None;
        self.next.resize(host.places(), Some(Cursor::default()));
        for place in (first..host.places()).chain(0..first) {
            let group = host.group(place);
            let keyspaces = group.databases.in_use();
            let is_reported = |at: usize| keyspaces[at].access.rules.reports_reads;
            let Some(cursor) = self.next[place].filter(|_| host.reaches_leader(place)) else {
                continue;
            };
            let mut databases = usize::from(cursor.database)..keyspaces.len();
            let Some(database) = databases.find(|&at| is_reported(at)) else {
                // Before the first page, the data or the settings may not have arrived yet.
                if cursor != Cursor::default() {
                    self.next[place] = None;
                }
                continue;
            };
            let is_resumed = database == usize::from(cursor.database);
            let body = Body::FetchHistory(if is_resumed { cursor.from } else { 0 });
            self.awaited = Some((place, now));
            return Some(EvictionMessage::new(group, database as u16, body));
        }
        None
    }

    /// A page has arrived for the replica at `place`. The next one starts at hash `next`.
    pub fn note_page(&mut self, place: usize, database: u16, next: u64) {
        if self.awaited.take_if(|(at, _)| *at == place).is_some() {
            let database = database.checked_add(u16::from(next == 0));
            self.next[place] = database.map(|database| Cursor {
                database,
                from: next,
            });
        }
    }
}
