//! Describes a hot or oversized shard, and names the key or hash tag behind it.

use std::collections::BTreeMap;

use ringfort_cluster::slot::hash_tag;
use ringfort_controller::{Finding, Measure, Remedy, SlotShare};
use ringfort_node::api::{shown, CauseKind, Packed, SampledKey, SkewCause, SkewKind, SkewedShard};

/// A slot with less of a shard is not called its cause.
const CAUSE_PER_MILLE_MIN: u16 = 250;
/// Longer names are cut.
const NAME_BYTES_MAX: usize = 128;

pub(crate) fn view(finding: &Finding, cause: Option<SkewCause>) -> SkewedShard {
    let (shard, is_hot) = (finding.shard, finding.measure == Measure::Load);
    let (split_at, advice) = match finding.remedy {
        Remedy::Split(at) if is_hot => (
            Some(at),
            "A split helps, and begins by itself if the load lasts.".into(),
        ),
        Remedy::Split(at) => (Some(at), "A split helps, and begins by itself.".into()),
        Remedy::ManualSplit(at) => (
            Some(at),
            format!("A split would help: run `ringfort shard split {shard} --at {at}`."),
        ),
        Remedy::Indivisible => (
            None,
            "A split cannot help, because a slot is never divided. Use more keys or hash tags."
                .into(),
        ),
        Remedy::NowhereToMove if is_hot => {
            (None, "A split would not help on a single node.".into())
        }
        Remedy::NowhereToMove => (
            None,
            "A split would not help, because every node holds every shard.".into(),
        ),
    };
    SkewedShard {
        shard: shard.0.into(),
        kind: match is_hot {
            true => SkewKind::Hot,
            false => SkewKind::Oversized,
        },
        amount: finding.amount,
        percent: percent(finding.amount.into(), finding.total.into()),
        cause,
        split_at: split_at.map(|slot| slot.0),
        advice,
    }
}

/// What a shard's heaviest slot consists of: mostly one key, mostly one hash tag, or neither.
pub(crate) fn cause(sample: &[SampledKey], heaviest: SlotShare) -> Option<SkewCause> {
    if heaviest.per_mille < CAUSE_PER_MILLE_MIN {
        return None;
    }
    let slot = heaviest.slot.0;
    let in_slot = || sample.iter().filter(|it| it.slot == slot);
    let of_slot: u128 = in_slot().map(|it| u128::from(it.weight)).sum();
    let share = |weight| percent(weight * u128::from(heaviest.per_mille), of_slot * 1000);
    let named = || in_slot().filter_map(|it| Some((&it.key.as_ref()?.0[..], it)));

    let tag = most(named().map(|(key, it)| (hash_tag(key), it.weight)));
    let tag = tag.filter(|(_, weight)| 2 * weight >= of_slot);
    let with_tag = named().filter(|(key, _)| tag.is_some_and(|(tag, _)| hash_tag(key) == tag));
    let key = most(with_tag.map(|(key, it)| ((key, it.database), it.weight)));
    let Some(((tag, of_tag), ((key, database), of_key))) = tag.zip(key) else {
        return Some(SkewCause {
            slot,
            percent: share(of_slot),
            ..SkewCause::default()
        });
    };
    let (kind, name, weight) = match key == tag || 4 * of_key >= 3 * of_tag {
        true => (CauseKind::Key, key, of_key),
        false => (CauseKind::HashTag, tag, of_tag),
    };
    let ellipsis = if name.len() > NAME_BYTES_MAX {
        "..."
    } else {
        ""
    };
    Some(SkewCause {
        kind,
        slot,
        percent: share(weight),
        name: Some(shown(&name[..name.len().min(NAME_BYTES_MAX)]) + ellipsis),
        database: Some(database),
        sampled_key: Some(Packed(key.to_vec())),
    })
}

/// The item with the highest sum of weights.
fn most<T: Ord>(items: impl Iterator<Item = (T, u64)>) -> Option<(T, u128)> {
    let mut sums: BTreeMap<T, u128> = BTreeMap::new();
    for (item, weight) in items {
        *sums.entry(item).or_default() += u128::from(weight);
    }
    sums.into_iter().max_by_key(|(_, weight)| *weight)
}

fn percent(part: u128, whole: u128) -> u8 {
    ((100 * part + whole / 2) / whole.max(1)).min(100) as u8
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::{slot_of, Slot};
    use ringfort_controller::Skew;

    use super::*;

    fn cause_of(keys: &[(&[u8], u64)]) -> Option<(CauseKind, Option<String>, u8)> {
        let sampled = |&(key, weight): &(&[u8], u64)| SampledKey {
            slot: slot_of(key).0,
            database: 0,
            key: (key.len() < 500).then(|| Packed(key.into())),
            weight,
        };
        let sample: Vec<_> = keys.iter().map(sampled).collect();
        let weights = sample.iter().map(|it| (Slot(it.slot), it.weight));
        let cause = cause(&sample, Skew::of(&(0..=u16::MAX), weights)?.heaviest)?;
        Some((cause.kind, cause.name, cause.percent))
    }

    #[test]
    fn the_cause_is_a_key_a_tag_a_slot_or_nothing() {
        let named = |kind, name: &str, percent| Some((kind, Some(name.to_string()), percent));
        let key = cause_of(&[(b"{t}\xff\n", 80), (b"{t}b", 10), (b"c", 10)]);
        assert_eq!(key, named(CauseKind::Key, "{t}\\xff\\n", 80));
        let tag = cause_of(&[(b"{t}a", 45), (b"{t}b", 45), (b"c", 10)]);
        assert_eq!(tag, named(CauseKind::HashTag, "t", 90));
        let cut = "k".repeat(NAME_BYTES_MAX) + "...";
        assert_eq!(
            cause_of(&[(&[b'k'; 300], 1)]),
            named(CauseKind::Key, &cut, 100)
        );
        let unnamed = cause_of(&[(&[b'k'; 600], 3), (b"c", 1)]);
        assert_eq!(unnamed, Some((CauseKind::Slot, None, 75)));
        let even: [(&[u8], u64); 5] = [(b"a", 1), (b"b", 1), (b"c", 1), (b"d", 1), (b"e", 1)];
        assert_eq!(cause_of(&even), None);
    }
}
