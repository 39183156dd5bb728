//! Finds the tracked prefixes and the subscribed patterns that match a name, without visiting the
//! others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use ringfort_settings::glob::matches;

/// The entries whose keys are prefixes of `name`, longest first.
pub fn prefixes_of<'a, V>(
    map: &'a BTreeMap<Box<[u8]>, V>,
    name: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], &'a V)> {
    let mut rest = Some(name);
    std::iter::from_fn(move || loop {
        // Any other prefix of `name` sorts before this key, so it is a prefix of the key too.
        let name = rest?;
        let (key, value) = map
            .range::<[u8], _>((Unbounded, Included(name)))
            .next_back()?;
        let common = key.iter().zip(name).take_while(|(a, b)| a == b).count();
        if common == key.len() {
            rest = common.checked_sub(1).map(|len| &name[..len]);
            return Some((&key[..], value));
        }
        rest = Some(&name[..common]);
    })
}

/// Glob patterns, by the literal text that they begin with.
#[derive(Default)]
pub struct Patterns(BTreeMap<Box<[u8]>, BTreeSet<Arc<[u8]>>>);

impl Patterns {
    pub fn insert(&mut self, pattern: &Arc<[u8]>) {
        self.0
            .entry(literal_start(pattern).into())
            .or_default()
            .insert(pattern.clone());
    }

    pub fn remove(&mut self, pattern: &[u8]) {
        let start = literal_start(pattern);
        if self
            .0
            .get_mut(start)
            .is_some_and(|all| all.remove(pattern) && all.is_empty())
        {
            self.0.remove(start);
        }
    }

    pub fn matching<'a>(&'a self, name: &'a [u8]) -> impl Iterator<Item = &'a Arc<[u8]>> {
        let candidates = prefixes_of(&self.0, name).flat_map(|(_, patterns)| patterns);
        candidates.filter(move |pattern| matches(pattern, name))
    }
}

fn literal_start(pattern: &[u8]) -> &[u8] {
    let len = pattern
        .iter()
        .take_while(|byte| !b"*?[\\".contains(byte))
        .count();
    &pattern[..len]
}

#[cfg(test)]
mod tests {
    use ringfort_store::Rng;

    use super::*;

    fn word(rng: &mut Rng, letters: &[u8]) -> Vec<u8> {
        (0..rng.below(6))
            .map(|_| letters[rng.below(letters.len())])
            .collect()
    }

    #[test]
    fn the_index_finds_what_a_scan_finds() {
        let mut rng = Rng::new(1);
        let (mut patterns, mut all) = (Patterns::default(), BTreeSet::new());
        let mut matched = 0;
        for _ in 0..3000 {
            let pattern: Arc<[u8]> = word(&mut rng, b"aabbc*?[]\\").into();
            if all.remove(&pattern) {
                patterns.remove(&pattern);
            } else if all.len() < 200 {
                patterns.insert(&pattern);
                all.insert(pattern);
            }
            let name = word(&mut rng, b"aabbc*");
            let mut found: Vec<_> = patterns.matching(&name).collect();
            found.sort();
            assert_eq!(
                found,
                all.iter()
                    .filter(|it| matches(it, &name))
                    .collect::<Vec<_>>()
            );
            matched += found.len();
        }
        assert!(matched > 3000);
        all.iter().for_each(|pattern| patterns.remove(pattern));
        assert!(patterns.0.is_empty());
    }
}
