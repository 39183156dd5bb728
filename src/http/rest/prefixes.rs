//! Groups sampled keys by prefix. A prefix is extended by another segment where that segment names
//! a kind of key (`cache:user:`, `cache:page:`), and not where it is an identifier (`user:4711:`).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use ringfort_node::api::{shown, KeySample};

/// The second set applies only to keys that have none of the first.
const DELIMITERS: [&[u8]; 2] = [b":/|#", b"_-."];
const SEGMENTS_MAX: usize = 4;
/// A segment names a kind if it has at most this many values, with this many keys on average.
const KINDS_MAX: usize = 12;
const KEYS_OF_KIND_MIN: usize = 8;
/// This many prefixes with the most memory are listed, and this many with the most reads.
const LISTED_MAX: usize = 20;

/// Estimates for the keys with one prefix, apart from those with a longer prefix that is listed.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct PrefixView {
    /// Empty for keys without a delimiter; null for all unlisted prefixes together. Binary data
    /// and control characters are escaped, as in `\xff`.
    prefix: Option<String>,
    /// Null for the unlisted prefixes.
    database: Option<u16>,
    /// Each key counts once, not once per replica.
    keys: u64,
    memory_bytes: u64,
    reads_per_sec: f32,
    /// Null if `lookups_sampled` is 0.
    hit_ratio: Option<f32>,
    /// The size of the sample behind `hit_ratio`.
    lookups_sampled: usize,
}

struct Group<'a> {
    database: u16,
    prefix: &'a [u8],
    samples: Vec<&'a KeySample>,
}

pub(super) fn by_prefix<'a>(samples: impl Iterator<Item = &'a KeySample>) -> Vec<PrefixView> {
    let mut databases: BTreeMap<u16, Vec<&KeySample>> = BTreeMap::new();
    samples.for_each(|it| databases.entry(it.key.database).or_default().push(it));
    let mut groups = Vec::new();
    for (database, samples) in databases {
        let all = Group {
            database,
            prefix: b"",
            samples,
        };
        all.divide(0, &mut groups);
    }
    let mut views: Vec<_> = groups.iter().map(|it| (it.view(), it)).collect();
    views.sort_by_key(|it| Reverse(it.0.memory_bytes));
    let mut rest = views.split_off(LISTED_MAX.min(views.len()));
    rest.sort_by(|a, b| b.0.reads_per_sec.total_cmp(&a.0.reads_per_sec));
    let read = rest.iter().take_while(|it| it.0.reads_per_sec > 0.0);
    let read = read.take(LISTED_MAX).count();
    views.extend(rest.drain(..read));
    views.sort_by_key(|it| Reverse(it.0.memory_bytes));
    let rest: Vec<&KeySample> = rest.iter().flat_map(|it| it.1.samples.clone()).collect();
    let rest = (!rest.is_empty()).then(|| totals(&rest));
    views.into_iter().map(|it| it.0).chain(rest).collect()
}

impl<'a> Group<'a> {
    fn divide(self, segments: usize, groups: &mut Vec<Self>) {
        let mut parts: BTreeMap<&[u8], Vec<&KeySample>> = BTreeMap::new();
        for &sample in &self.samples {
            let prefix = extended(&sample.key.name.0, self.prefix.len());
            parts.entry(prefix).or_default().push(sample);
        }
        let mut names: Vec<&[u8]> = self.samples.iter().map(|it| &it.key.name.0[..]).collect();
        names.sort_unstable();
        names.dedup();
        let are_kinds = parts.len() <= KINDS_MAX && names.len() >= parts.len() * KEYS_OF_KIND_MIN;
        if segments > 0 && (!are_kinds || segments == SEGMENTS_MAX) {
            return groups.push(self);
        }
        for (prefix, samples) in parts {
            let part = Self {
                database: self.database,
                prefix,
                samples,
            };
            match prefix == self.prefix {
                true => groups.push(part),
                false => part.divide(segments + 1, groups),
            }
        }
    }

    fn view(&self) -> PrefixView {
        PrefixView {
            prefix: Some(shown(self.prefix)),
            database: Some(self.database),
            ..totals(&self.samples)
        }
    }
}

/// The first `length` bytes of a key, and its next segment if that ends with a delimiter.
fn extended(key: &[u8], length: usize) -> &[u8] {
    let occurs = |set: &&[u8]| key.iter().any(|byte| set.contains(byte));
    let delimiters = DELIMITERS.into_iter().find(occurs).unwrap_or_default();
    let end = key[length..].iter().position(|it| delimiters.contains(it));
    &key[..end.map_or(length, |end| length + end + 1)]
}

fn totals(samples: &[&KeySample]) -> PrefixView {
    let sum = |of: fn(&KeySample) -> f32| samples.iter().map(|it| f64::from(of(it))).sum::<f64>();
    let hits = sum(|it| it.reads_per_sec * f32::from(it.is_hit == Some(true)));
    let lookups = sum(|it| it.reads_per_sec * f32::from(it.is_hit.is_some()));
    PrefixView {
        keys: sum(|it| it.keys).round() as u64,
        memory_bytes: sum(|it| it.bytes).round() as u64,
        reads_per_sec: sum(|it| it.reads_per_sec) as f32,
        hit_ratio: (lookups > 0.0).then(|| (hits / lookups) as f32),
        lookups_sampled: samples.iter().filter(|it| it.is_hit.is_some()).count(),
        ..PrefixView::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(key: String, is_hit: Option<bool>) -> KeySample {
        let mut sample = KeySample::default();
        sample.key.name.0 = key.into();
        (sample.keys, sample.bytes, sample.reads_per_sec) = (1.0, 10.0, 1.0);
        KeySample { is_hit, ..sample }
    }

    #[test]
    fn prefixes_end_where_identifiers_begin() {
        let mut samples = vec![sample("plain".into(), None)];
        for n in 0..100 {
            samples.push(sample(format!("app:user:{n}:name"), Some(n < 25)));
            samples.push(sample(format!("app:page:{n}"), None));
            samples.push(sample(format!("sess_{n}"), Some(true)));
        }
        let views = by_prefix(samples.iter());
        let found: Vec<_> = (views.iter())
            .map(|it| (it.prefix.as_deref().unwrap(), it.keys, it.hit_ratio))
            .collect();
        let expected = [
            ("app:page:", 100, None),
            ("app:user:", 100, Some(0.25)),
            ("sess_", 100, Some(1.0)),
            ("", 1, None),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn many_prefixes_are_summed_up() {
        let samples: Vec<_> = (0..500).map(|n| sample(format!("{n}:a"), None)).collect();
        let views = by_prefix(samples.iter());
        assert_eq!(views.len(), 2 * LISTED_MAX + 1);
        assert_eq!(views.iter().map(|it| it.keys).sum::<u64>(), 500);
        assert_eq!(views.last().unwrap().prefix, None);
    }
}
