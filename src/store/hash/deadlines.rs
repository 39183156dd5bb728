//! Expiry times of hash fields. They are wall-clock times, so they stay valid wherever the hash is moved. Never reads a
//! clock itself.

use smallvec::SmallVec;

use super::{Element, Hash, Repr};
use crate::deferral::{has_passed, is_hiding};
use crate::listpack::Listpack;
use crate::memory::allocation_bytes;
use crate::Mover;
use crate::{Limits, ScoreBound, ScoreRange, Timestamp, ZSet};

/// The expiry times of a hash's fields; at least one field has one. Kept small, because millions of hashes may have
/// them.
#[derive(Clone)]
pub(super) enum HashDeadlines {
    /// For a listpack whose leading fields share one expiry time and whose other fields have none.
    Same {
        at_ms: u64,
        /// How far the expiry has been postponed since [`Hash::renew_deadline_bound`].
        put_off_ms: u32,
        fields: u16,
    },
    /// For any other listpack.
    Each(Box<EachDeadline>),
    /// For a table: each field's score is its expiry time in milliseconds.
    Table(Box<ZSet>),
}

const _: () = assert!(std::mem::size_of::<HashDeadlines>() <= 16);

/// Expiry times in field order.
#[derive(Clone)]
pub(super) struct EachDeadline {
    earliest_ms: u64,
    /// A lower bound on all expiry times since [`Hash::renew_deadline_bound`].
    bound_ms: u64,
    /// Per field: 0 if it has no expiry, otherwise its offset from `earliest_ms` plus 1. Fields past the last element
    /// have no expiry.
    behind: Listpack,
}

/// Decoded expiry times in field order, in milliseconds; 0 means no expiry.
type Plain = SmallVec<[u64; 16]>;

impl EachDeadline {
    fn of(plain: &Plain, earliest_ms: u64) -> Self {
        let behind_ms = |ms| if ms == 0 { 0 } else { ms - earliest_ms + 1 };
        let elements = plain.iter().map(|ms| Element::Int(behind_ms(*ms) as i64));
        let mut behind = Listpack::new();
        behind.push_elements_back(&elements.collect::<SmallVec<[_; 16]>>());
        Self {
            earliest_ms,
            bound_ms: earliest_ms,
            behind,
        }
    }

    fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.behind.iter().map(|element| match element {
            Element::Int(behind) if behind > 0 => self.earliest_ms + behind as u64 - 1,
            _ => 0,
        })
    }

    /// See [`HashDeadlines::change_in_place`].
    fn change_in_place(&mut self, place: usize, at: Timestamp) -> bool {
        let old = self.behind.seek(place as i64);
        // If this field has the earliest expiry, the minimum may change, so it cannot be updated in place.
        let old = old.filter(|&old| !matches!(self.behind.get(old), Element::Int(1)));
        let Some(old) = old.filter(|_| at.0 >= self.earliest_ms) else {
            return false;
        };
        let behind_ms = at.0 - self.earliest_ms + 1;
        self.behind
            .replace_element(old, Element::Int(behind_ms as i64));
        true
    }
}

impl HashDeadlines {
    /// Encodes the expiry times of a listpack. `None` if no field has one.
    fn of(mut plain: Plain) -> Option<Self> {
        while plain.last() == Some(&0) {
            plain.pop();
        }
        let at_ms = plain.iter().copied().filter(|ms| *ms > 0).min()?;
        let fields = u16::try_from(plain.len()).ok();
        let fields = fields.filter(|_| plain.iter().all(|ms| *ms == at_ms));
        Some(match fields {
            Some(fields) => Self::Same {
                at_ms,
                put_off_ms: 0,
                fields,
            },
            None => Self::Each(Box::new(EachDeadline::of(&plain, at_ms))),
        })
    }

    /// The expiry times of a listpack, in field order.
    fn packed(&self) -> impl Iterator<Item = u64> + '_ {
        let (at_ms, same, each) = match self {
            Self::Same { at_ms, fields, .. } => (*at_ms, *fields, None),
            Self::Each(each) => (0, 0, Some(each)),
            Self::Table(_) => (0, 0, None),
        };
        let each = each.into_iter().flat_map(|each| each.iter());
        std::iter::repeat_n(at_ms, same.into()).chain(each)
    }

    /// Updates one field's expiry in a listpack, provided that the earliest expiry is unaffected or this is the only
    /// field with one. Otherwise returns false and changes nothing.
    fn change_in_place(&mut self, place: usize, at: Timestamp) -> bool {
        match self {
            Self::Same {
                at_ms,
                put_off_ms,
                fields: 1,
            } if place == 0 => {
                let bound_ms = at.0.min(*at_ms - u64::from(*put_off_ms));
                let Ok(further_ms) = u32::try_from(at.0 - bound_ms) else {
                    return false;
                };
                (*at_ms, *put_off_ms) = (at.0, further_ms);
                true
            }
            Self::Same { at_ms, fields, .. } if *at_ms == at.0 => {
                let is_next = place == usize::from(*fields) && *fields < u16::MAX;
                *fields += u16::from(is_next);
                place < usize::from(*fields)
            }
            Self::Each(each) => each.change_in_place(place, at),
            _ => false,
        }
    }

    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        match self {
            Self::Same { .. } => {}
            Self::Each(each) => {
                mover.boxed(each);
                each.behind.defrag(mover);
            }
            Self::Table(table) => {
                mover.boxed(table);
                table.defrag(mover);
            }
        }
    }
}

impl Hash {
    /// The maximum expiry time of a field, as in Redis.
    pub const DEADLINE_MAX_MS: u64 = (1 << 46) - 1;

    /// The fields that have an expiry time, earliest first.
    pub fn deadlines(&self) -> Vec<(Element<'_>, Timestamp)> {
        self.first_deadlines(usize::MAX)
    }

    /// The `max` fields that expire first.
    fn first_deadlines(&self, max: usize) -> Vec<(Element<'_>, Timestamp)> {
        match self.deadlines.as_deref() {
            None => Vec::new(),
            Some(HashDeadlines::Table(deadlines)) => {
                let first = deadlines.iter().take(max);
                first
                    .map(|(field, ms)| (field, Timestamp(ms as u64)))
                    .collect()
            }
            Some(deadlines) => {
                let all = self.iter().zip(deadlines.packed());
                let all = all.filter(|(_, ms)| *ms > 0);
                let mut timed: Vec<_> =
                    all.map(|((field, _), ms)| (field, Timestamp(ms))).collect();
                // Break ties by field name, as a table does.
                timed.sort_by_cached_key(|(field, at)| (*at, field.to_box()));
                timed.truncate(max);
                timed
            }
        }
    }

    /// The earliest expiry time of any field.
    #[inline]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        match self.deadlines.as_deref()? {
            HashDeadlines::Same { at_ms, .. } => Some(Timestamp(*at_ms)),
            HashDeadlines::Each(each) => Some(Timestamp(each.earliest_ms)),
            HashDeadlines::Table(deadlines) => {
                let (_, ms) = deadlines.iter().next()?;
                Some(Timestamp(ms as u64))
            }
        }
    }

    /// A lower bound on the fields' expiry times. It stays put when an expiry is postponed repeatedly (typical for
    /// sessions), so an index of hashes by expiry need not be updated each time.
    #[inline]
    pub fn deadline_bound(&self) -> Option<Timestamp> {
        match self.deadlines.as_deref()? {
            HashDeadlines::Same {
                at_ms, put_off_ms, ..
            } => Some(Timestamp(at_ms - u64::from(*put_off_ms))),
            HashDeadlines::Each(each) => Some(Timestamp(each.bound_ms)),
            HashDeadlines::Table(_) => self.next_deadline(),
        }
    }

    /// Resets the bound to the earliest expiry time.
    pub fn renew_deadline_bound(&mut self) {
        match self.deadlines.as_deref_mut() {
            Some(HashDeadlines::Same { put_off_ms, .. }) => *put_off_ms = 0,
            Some(HashDeadlines::Each(each)) => each.bound_ms = each.earliest_ms,
            _ => {}
        }
    }

    pub fn deadline(&self, field: &[u8]) -> Option<Timestamp> {
        let ms = match self.deadlines.as_deref()? {
            HashDeadlines::Table(deadlines) => deadlines.score(field)? as u64,
            deadlines => deadlines.packed().nth(self.place_of(field)?)?,
        };
        (ms > 0).then_some(Timestamp(ms))
    }

    /// The index of the field in iteration order.
    fn place_of(&self, field: &[u8]) -> Option<usize> {
        self.iter()
            .position(|(other, _)| other.with_bytes(|other| other == field))
    }

    /// Decodes the expiry times of a listpack for editing.
    fn plain_deadlines(&self) -> Plain {
        let deadlines = self.deadlines.iter();
        deadlines.flat_map(|it| it.packed()).collect()
    }

    fn put_plain(&mut self, plain: Plain) {
        self.deadlines = HashDeadlines::of(plain).map(Box::new);
    }

    /// Sets or clears the expiry time of a field, which must exist.
    pub fn set_deadline(&mut self, field: &[u8], deadline: Option<Timestamp>, limits: &Limits) {
        let Some(at) = deadline else {
            return self.forget_deadline(field);
        };
        if let Repr::Table(_) = &self.repr {
            let deadlines = self
                .deadlines
                .get_or_insert_with(|| Box::new(HashDeadlines::Table(Box::default())));
            if let HashDeadlines::Table(deadlines) = &mut **deadlines {
                deadlines.insert(field, at.0 as f64, limits);
            }
            return;
        }
        let Some(place) = self.place_of(field) else {
            return;
        };
        let deadlines = self.deadlines.as_deref_mut();
        if deadlines.is_some_and(|deadlines| deadlines.change_in_place(place, at)) {
            return;
        }
        let mut plain = self.plain_deadlines();
        plain.resize(plain.len().max(place + 1), 0);
        plain[place] = at.0;
        self.put_plain(plain);
    }

    /// Makes the field persistent.
    #[inline]
    pub fn forget_deadline(&mut self, field: &[u8]) {
        if self.deadlines.is_some() {
            self.forget(field, false);
        }
    }

    /// Drops the expiry entry of a field that is about to be removed.
    #[inline]
    pub(super) fn forget_field(&mut self, field: &[u8]) {
        if self.deadlines.is_some() {
            self.forget(field, true);
        }
    }

    fn forget(&mut self, field: &[u8], is_removed: bool) {
        if let Some(HashDeadlines::Table(deadlines)) = self.deadlines.as_deref_mut() {
            deadlines.remove(field);
            if deadlines.is_empty() {
                self.deadlines = None;
            }
            return;
        }
        let mut plain = self.plain_deadlines();
        let place = self.place_of(field).filter(|place| *place < plain.len());
        let Some(place) = place else {
            return;
        };
        if is_removed {
            plain.remove(place);
        } else if std::mem::take(&mut plain[place]) == 0 {
            return;
        }
        self.put_plain(plain);
    }

    /// Converts the expiry times to table form. Call it before converting the listpack to a table.
    pub(super) fn unpack_deadlines(&mut self) {
        if self.deadlines.is_none() {
            return;
        }
        let mut table = ZSet::default();
        for (field, at) in self.deadlines() {
            field.with_bytes(|field| table.insert(field, at.0 as f64, &Limits::default()));
        }
        self.deadlines = Some(Box::new(HashDeadlines::Table(Box::new(table))));
    }

    /// The value of a field, unless it has expired.
    #[inline]
    pub fn get_live(&self, field: &[u8], now: Timestamp) -> Option<Element<'_>> {
        self.get(field).filter(|_| !self.is_due(field, now))
    }

    /// Whether the field has expired.
    #[inline]
    pub fn is_due(&self, field: &[u8], now: Timestamp) -> bool {
        self.has_due(now) && self.deadline(field).is_some_and(|at| has_passed(at, now))
    }

    /// Whether any field has expired.
    #[inline]
    pub fn has_due(&self, now: Timestamp) -> bool {
        (self.next_deadline()).is_some_and(|at| at < now || is_hiding() && self.due(now) > 0)
    }

    /// The number of unexpired fields.
    pub fn len_live(&self, now: Timestamp) -> usize {
        self.len() - self.due(now)
    }

    fn due(&self, now: Timestamp) -> usize {
        match self.deadlines.as_deref() {
            Some(HashDeadlines::Table(deadlines)) => {
                let count = |min, from_ms: u64| {
                    let max = ScoreBound::Exclusive((from_ms + now.0) as f64);
                    deadlines.ranks_by_score(&ScoreRange { min, max }).len()
                };
                let deferred = ScoreBound::Exclusive(Limits::DEFERRAL_MS as f64);
                let hidden = is_hiding().then(|| count(deferred, Limits::DEFERRAL_MS));
                count(ScoreBound::Inclusive(0.0), 0) + hidden.unwrap_or(0)
            }
            Some(deadlines) if is_hiding() || self.has_due(now) => {
                let all = deadlines.packed();
                all.filter(|ms| *ms > 0 && has_passed(Timestamp(*ms), now))
                    .count()
            }
            _ => 0,
        }
    }

    /// The unexpired fields and their values, in order.
    pub fn iter_live(&self, now: Timestamp) -> impl Iterator<Item = (Element<'_>, Element<'_>)> {
        let has_due = self.has_due(now);
        let is_due = move |field: &Element<'_>| field.with_bytes(|field| self.is_due(field, now));
        self.iter()
            .filter(move |(field, _)| !has_due || !is_due(field))
    }

    /// Removes a field if it has expired.
    #[inline]
    pub fn remove_if_due(&mut self, field: &[u8], now: Timestamp) -> bool {
        self.is_due(field, now) && self.remove(field)
    }

    /// Removes up to `max` expired fields, earliest first. Returns how many were removed.
    pub fn remove_due(&mut self, now: Timestamp, max: usize) -> usize {
        let due = self.due_fields(now, max);
        due.iter().filter(|field| self.remove(field)).count()
    }

    /// The fields that [`Hash::remove_due`] would remove.
    pub fn due_fields(&self, now: Timestamp, max: usize) -> Vec<Box<[u8]>> {
        if !self.has_due(now) {
            return Vec::new();
        }
        let first = self.first_deadlines(max).into_iter();
        let due = first.take_while(|(_, at)| *at < now);
        due.map(|(field, _)| field.to_box()).collect()
    }

    pub(super) fn deadlines_bytes(&self) -> usize {
        let held = match self.deadlines.as_deref() {
            None => return 0,
            Some(HashDeadlines::Same { .. }) => 0,
            Some(HashDeadlines::Each(each)) => {
                allocation_bytes(std::mem::size_of::<EachDeadline>()) + each.behind.heap_bytes()
            }
            Some(HashDeadlines::Table(deadlines)) => {
                allocation_bytes(std::mem::size_of::<ZSet>()) + deadlines.heap_bytes()
            }
        };
        allocation_bytes(std::mem::size_of::<HashDeadlines>()) + held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(fields: u64) -> Hash {
        let (mut hash, limits) = (Hash::new(), Limits::default());
        for number in 0..fields {
            let field = number.to_string();
            hash.set(field.as_bytes(), b"v", &limits);
            if number % 2 == 0 {
                let at = Timestamp(1_000 + number);
                hash.set_deadline(field.as_bytes(), Some(at), &limits);
            }
        }
        hash
    }

    #[test]
    fn fields_that_are_due_are_unseen_and_then_removed() {
        for fields in [10, 1_000] {
            let mut hash = hash_of(fields);
            let now = Timestamp(1_005);
            assert!(hash.get_live(b"4", now).is_none());
            assert!(hash.get_live(b"6", now).is_some());
            assert_eq!(hash.len_live(now) as u64, fields - 3);
            assert_eq!(hash.iter_live(now).count() as u64, fields - 3);
            assert_eq!(hash.remove_due(now, 2), 2);
            assert_eq!(hash.next_deadline(), Some(Timestamp(1_004)));
            assert_eq!(hash.remove_due(now, 10), 1);
            assert!(!hash.has_due(now));
            assert_eq!(hash.len() as u64, fields - 3);
        }
    }

    /// Each field's name was kept twice.
    #[test]
    fn a_small_hash_keeps_deadlines_in_the_order_of_its_fields() {
        let (mut hash, limits) = (Hash::new(), Limits::default());
        let mut expected: Vec<(Vec<u8>, Option<Timestamp>)> = Vec::new();
        let mut rng = crate::Rng::new(1);
        for _ in 0..3_000 {
            let field = rng.below(20).to_string().into_bytes();
            let at = Some(Timestamp(1_000 + rng.below(5) as u64 * 100_000));
            let place = expected.iter().position(|(other, _)| *other == field);
            match rng.below(5) {
                0 => {
                    hash.remove(&field);
                    place.map(|place| expected.remove(place));
                }
                1 => {
                    hash.set(&field, b"v", &limits);
                    match place {
                        Some(place) => expected[place].1 = None,
                        None => expected.push((field, None)),
                    }
                }
                2 if place.is_some() => {
                    hash.forget_deadline(&field);
                    expected[place.unwrap()].1 = None;
                }
                _ if place.is_some() => {
                    hash.set_deadline(&field, at, &limits);
                    expected[place.unwrap()].1 = at;
                }
                _ => {}
            }
            for (field, at) in &expected {
                assert_eq!(hash.deadline(field), *at);
            }
            let earliest = expected.iter().filter_map(|(_, at)| *at).min();
            assert_eq!(hash.next_deadline(), earliest);
        }
        let before = hash.clone();
        hash.set(b"long", &[b'x'; 100], &limits);
        assert_eq!(hash.encoding(), "hashtable");
        hash.remove(b"long");
        let sorted = |hash: &Hash| {
            let mut deadlines = hash
                .deadlines()
                .into_iter()
                .map(|(field, at)| (at, field.to_box()))
                .collect::<Vec<_>>();
            deadlines.sort();
            deadlines
        };
        assert_eq!(sorted(&hash), sorted(&before));
        assert!(!sorted(&hash).is_empty());
    }

    #[test]
    fn a_field_that_is_set_or_removed_has_no_deadline() {
        let (mut hash, limits) = (hash_of(4), Limits::default());
        assert_eq!(hash.encoding(), "listpackex");
        hash.change(b"0", b"w", &limits);
        assert_eq!(hash.deadline(b"0"), Some(Timestamp(1_000)));
        hash.set(b"0", b"w", &limits);
        assert_eq!(hash.deadline(b"0"), None);
        hash.remove(b"2");
        assert_eq!(hash.next_deadline(), None);
        assert_eq!((hash.encoding(), hash.deadlines_bytes()), ("listpack", 0));
    }
}
