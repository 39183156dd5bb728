//! Arrays against a sorted map as their model.

use std::collections::BTreeMap;

use super::*;
use crate::Rng;

fn index(rng: &mut Rng) -> u64 {
    match rng.below(8) {
        0 => Array::INDEX_MAX - rng.below(100) as u64,
        1 => (rng.below(1_000) as u64) << 40,
        _ => rng.below(600) as u64,
    }
}

#[test]
fn behaves_as_a_sorted_map_and_clones_stay_unchanged() {
    let mut rng = Rng::new(3);
    let (mut array, mut model) = (Array::default(), BTreeMap::new());
    let mut clones = Vec::new();
    for round in 0..6_000 {
        let at = index(&mut rng);
        if rng.below(5) > 0 {
            let value = vec![round as u8; [0, 3, 64, 65, 300][rng.below(5)]];
            assert_eq!(array.set(at, &value), model.insert(at, value).is_none());
        } else {
            let high = at.saturating_add([0, 0, 0, 3, 70][rng.below(5)]);
            let before = model.len();
            model.retain(|index, _| !(at..=high).contains(index));
            assert_eq!(array.remove_range(at, high), before - model.len());
        }
        assert_eq!(array.get(at), model.get(&at).map(Vec::as_slice));
        assert_eq!(array.end(), model.keys().last().map_or(0, |last| last + 1));
        if round % 200 == 0 {
            clones.push((array.clone(), model.clone()));
        }
    }
    for (mut array, model) in clones {
        let (one, other) = (index(&mut rng), index(&mut rng));
        let (low, high) = (one.min(other), one.max(other));
        let wanted = model.range(low..=high).map(|(at, it)| (*at, &it[..]));
        assert!(array.range(low, high).eq(wanted.clone()));
        assert!(array.range(high, low).eq(wanted.rev()));
        assert_eq!(array.remove_range(0, Array::INDEX_MAX), model.len());
        assert_eq!((array.len(), array.0.bytes), (0, 0));
    }
}
