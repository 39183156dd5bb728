//! `lru_crawler metadump` and `stats cachedump`: list the strings of database 0, one page of SCAN at a time. The next
//! page is requested only after the previous one has been sent, so a client that does not read stalls only its own listing.

use std::collections::HashSet;
use std::io::Write;

use ringfort_protocol::memcached::{ListingForm, ITEM_CLASS, ITEM_KEY_BYTES_MAX};
use ringfort_protocol::replies::{Frame, ReplyReader};
use ringfort_protocol::Reply;
use ringfort_store::{hash_key, Keyspace};

use super::answered::{write_error, ItemAnswer};
use super::asked::Calls;
use super::read::cas_of;
use crate::{Call, CommandResult};

const PAGE_KEYS: &[u8] = b"200";

/// A listing in progress. No later request of its connection is read meanwhile.
pub(super) struct Listing {
    form: ListingForm,
    /// The number of items that may still be listed.
    left: u64,
    /// The hashes of the listed keys, if their number is limited. A key that SCAN repeats would take the place of another.
    listed: Option<HashSet<u64>>,
    has_failed: bool,
    /// The keys of a page that has arrived, and the cursor of the next page.
    page: Option<(Vec<Vec<u8>>, Vec<u8>)>,
}

impl Listing {
    pub fn new(form: ListingForm) -> Self {
        let left = match form {
            ListingForm::Cachedump { limit: limit @ 1.. } => limit,
            _ => u64::MAX,
        };
        Self {
            form,
            left,
            listed: (left < u64::MAX).then(HashSet::new),
            has_failed: false,
            page: None,
        }
    }

    pub fn held_bytes(&self) -> usize {
        (self.listed.as_ref()).map_or(0, |it| it.capacity() * size_of::<u64>())
    }

    /// Whether [`Listing::ask`] has calls to make.
    pub fn has_calls(&self) -> bool {
        self.page.is_some()
    }

    pub fn ask_for_page(cursor: &[u8], calls: &mut Calls) {
        calls.call(&[b"SCAN", cursor, b"COUNT", PAGE_KEYS, b"TYPE", b"string"]);
        calls.expect(ItemAnswer::ListedPage, b"", false);
    }

    /// Asks for the metadata of the page's keys, and then for the next page or the end.
    pub fn ask(&mut self, calls: &mut Calls) {
        let Some((keys, cursor)) = self.page.take() else {
            return;
        };
        // memcached-tool ignores an error and waits for END, so only a closed connection ends it.
        if self.has_failed {
            return calls.quit();
        }
        for key in keys.iter().filter(|_| self.left > 0) {
            calls.call(&[b"RF.DESCRIBE", key]);
            calls.expect(ItemAnswer::ListedItem, key, false);
        }
        if cursor != b"0" && self.left > 0 {
            return Self::ask_for_page(&cursor, calls);
        }
        calls.call(&[b"PING"]);
        calls.expect(ItemAnswer::ListedPage, b"", false);
    }

    /// Takes the reply to SCAN, whose elements follow in `rest`, or to the final PING. Returns whether the listing has ended.
    pub fn take_page(&mut self, reply: Frame, rest: &mut &[u8], out: &mut Vec<u8>) -> bool {
        let (mut keys, mut cursor) = (Vec::new(), Vec::new());
        match reply {
            Frame::Array(_) => {
                let mut reader = ReplyReader::new(rest);
                cursor = reader.bulk().unwrap_or_default().to_vec();
                let found = (0..reader.array().unwrap_or(0)).filter_map(|_| reader.bulk());
                keys.extend(found.filter(|it| self.can_show(it)).map(<[u8]>::to_vec));
                *rest = reader.rest();
            }
            Frame::Error(error) => self.fail(error, out),
            _ if self.has_failed => {}
            _ => {
                out.extend_from_slice(b"END\r\n");
                return true;
            }
        }
        self.page = Some((keys, cursor));
        false
    }

    /// Takes the reply to RF.DESCRIBE. A key that is gone, or that the user may not read, is left out.
    pub fn take_item(&mut self, key: &[u8], reply: Frame, out: &mut Vec<u8>) {
        let numbers = match reply {
            Frame::Error(error) if !error.starts_with(b"NOPERM") => return self.fail(error, out),
            Frame::Bulk(bytes) if self.left > 0 && !self.has_failed => bytes.as_chunks().0,
            _ => return,
        };
        let Ok(numbers) = <[[u8; 8]; 5]>::try_from(numbers) else {
            return;
        };
        let [expires, used, cas, was_fetched, bytes] = numbers.map(i64::from_le_bytes);
        if (self.listed.as_mut()).is_some_and(|it| !it.insert(hash_key((0, 0), key))) {
            return;
        }
        self.left -= 1;
        if self.form != ListingForm::Metadump {
            let sizes = format!(" [{bytes} b; {} s]\r\n", expires.max(0));
            return out.extend([b"ITEM ", key, sizes.as_bytes()].concat());
        }
        out.extend_from_slice(b"key=");
        for &byte in key {
            match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
                true => out.push(byte),
                false => drop(write!(out, "%{byte:02X}")),
            }
        }
        let (fetch, size) = (
            ["no", "yes"][was_fetched as usize & 1],
            key.len() as i64 + bytes,
        );
        let fields = format!(" exp={expires} la={used} cas={cas} fetch={fetch}");
        out.extend(format!("{fields} cls={ITEM_CLASS} size={size}\n").bytes());
    }

    /// Tools put the listed keys into text commands, where a line break would start another command.
    fn can_show(&self, key: &[u8]) -> bool {
        let separators: &[u8] = match self.form {
            ListingForm::Metadump => b"\r\n",
            ListingForm::Cachedump { .. } => b"\r\n ",
        };
        (1..=ITEM_KEY_BYTES_MAX).contains(&key.len())
            && !key.iter().any(|it| separators.contains(it))
    }

    fn fail(&mut self, error: &[u8], out: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.has_failed, true) {
            write_error(error, out);
        }
    }
}

/// RF.DESCRIBE key: the expiry time or -1, the time of the last access, the CAS token, whether it was fetched, and the
/// length, as little-endian numbers. Null unless the key is a string.
pub(super) fn describe(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let Ok(Some(item)) = keyspace.get_item_untouched(call.arg(1), call.now) else {
        reply.null();
        return Ok(());
    };
    let now_seconds = keyspace.wall_ms(call.now) / 1000;
    let numbers = [
        (item.marks.deadline).map_or(u64::MAX, |at| {
            keyspace
                .wall_ms(keyspace.limits().shown_deadline(at))
                .div_ceil(1000)
        }),
        now_seconds.saturating_sub(item.access.idle_seconds(call.now)),
        cas_of(&item, call),
        item.was_fetched.into(),
        item.string.len() as u64,
    ];
    reply.bulk(numbers.map(u64::to_le_bytes).as_flattened());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_key_does_not_count_against_the_limit() {
        let (mut listing, mut out) = (
            Listing::new(ListingForm::Cachedump { limit: 2 }),
            Vec::new(),
        );
        for key in [b"a", b"a", b"b", b"c"] {
            listing.take_item(key, Frame::Bulk(&[0; 40]), &mut out);
        }
        assert_eq!(out, b"ITEM a [0 b; 0 s]\r\nITEM b [0 b; 0 s]\r\n");
    }
}
