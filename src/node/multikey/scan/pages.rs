//! The pages of SCAN in a transaction. All groups are locked then, and have told their sizes, so the end of a page can be chosen
//! before any key is listed. Its cursors are those of any other SCAN.

use ringfort_cluster::{GroupId, GroupMap};
use ringfort_commands::transactions::on_copies::Pages;

use super::{Cursor, HASH_BITS};

/// The bounds of the number of keys that a page is expected to have.
const KEYS_MIN: usize = 32;
const KEYS_MAX: usize = 1 << 20;

/// The part of the cursors that one call covers.
#[derive(Clone, Copy)]
pub(crate) struct Page {
    /// The database, the cursor and the COUNT of the call. `None` stands for any database.
    call: (Option<u16>, u64, usize),
    /// `None` for the last page.
    end: Option<Cursor>,
}

impl Page {
    /// `sizes` has the number of keys of each group, in the order of their ids.
    pub fn new(
        call: (Option<u16>, u64, usize),
        sizes: impl Iterator<Item = (GroupId, usize)>,
    ) -> Self {
        let (start, mut left) = (
            Cursor::decode(call.1),
            call.2.clamp(KEYS_MIN, KEYS_MAX) as u128,
        );
        for (group, keys) in sizes.filter(|it| it.0 >= start.group) {
            let from = u128::from(if group == start.group { start.hash } else { 0 });
            let expected = (keys as u128 * ((1 << 64) - from)) >> 64;
            if expected > left {
                let hash = (from + (left << 64) / keys as u128) as u64;
                // A cursor has only the top bits of a hash. The odd ones are those of scripts.
                let end = Some(Cursor::decode(Cursor { group, hash }.encode() & !1));
                return Self { call, end };
            }
            left -= expected;
        }
        Self { call, end: None }
    }

    /// The positions in a group that it covers, as the top bits of hashes. `None` if there are none.
    pub fn range_in(&self, group: GroupId) -> Option<(u64, u64)> {
        let position = |cursor: Cursor| match cursor.group.cmp(&group) {
            std::cmp::Ordering::Less => 0,
            std::cmp::Ordering::Equal => cursor.hash >> (64 - HASH_BITS),
            std::cmp::Ordering::Greater => Self::WHOLE_GROUP.1,
        };
        let from = position(Cursor::decode(self.call.1));
        let end = self.end.map_or(Self::WHOLE_GROUP.1, position);
        (from < end).then_some((from, end))
    }

    /// The range of a group that is covered entirely.
    pub const WHOLE_GROUP: (u64, u64) = (0, 1 << HASH_BITS);
}

/// The pages that were listed for a transaction.
pub(crate) struct ListedPages {
    pub pages: Vec<Page>,
    pub map: GroupMap,
}

impl Pages for ListedPages {
    fn end(&self, database: u16, cursor: u64, count: usize) -> u64 {
        let is_it = |it: &&Page| it.call == (it.call.0.and(Some(database)), cursor, count);
        let page = self.pages.iter().find(is_it);
        (page.expect("each SCAN has its page").end).map_or(0, Cursor::encode)
    }

    fn cursor_of(&self, key: &[u8], hash: u64) -> u64 {
        let group = self.map.group_of_key(key);
        Cursor { group, hash }.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_pages_cover_each_group_once_and_have_about_count_keys() {
        let sizes = [(0, 1000), (3, 0), (4, 100), (20_000, 950)].map(|it| (GroupId(it.0), it.1));
        let (mut cursor, mut covered, mut pages) = (Some(0), [0; 4], 0);
        while let Some(start) = cursor {
            let page = Page::new((None, start, 100), sizes.into_iter());
            for (covered, (group, _)) in covered.iter_mut().zip(sizes) {
                if let Some((from, end)) = page.range_in(group) {
                    assert_eq!(std::mem::replace(covered, end), from);
                }
            }
            (cursor, pages) = (page.end.map(Cursor::encode), pages + 1);
        }
        assert_eq!((covered, pages), ([Page::WHOLE_GROUP.1; 4], 21));
    }
}
