//! Gives every shard a master among its voters, and changes no more masters than the balance needs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ringfort_cluster::topology::DesiredPlacement;
use ringfort_cluster::NodeId;

use crate::placement::Candidate;

/// A node may be the master of this much of its share of the slots. Outside it, the node is brought back to its share.
pub(super) const MASTER_SHARE: RangeInclusive<f64> = 0.7..=1.24;

/// The slots of which a node is the master, and its share.
#[derive(Clone, Copy, Default)]
struct Account {
    slots: f64,
    share: f64,
}

impl Account {
    fn level(self, more: f64) -> f64 {
        (self.slots + more) / self.share.max(1.0)
    }
}

/// `masters` are the present ones, which need not be voters. All lists are by shard.
pub(super) fn balance(
    masters: &mut [NodeId],
    desired: &[DesiredPlacement],
    widths: &[u64],
    candidates: &[Candidate],
) {
    let mut votes = BTreeMap::<NodeId, Vec<usize>>::new();
    for (shard, it) in desired.iter().enumerate() {
        it.voters
            .iter()
            .for_each(|node| votes.entry(*node).or_default().push(shard));
    }
    let voting = candidates.iter().filter(|it| votes.contains_key(&it.id));
    let per_weight = widths.iter().sum::<u64>() as f64
        / voting.clone().map(|it| f64::from(it.weight)).sum::<f64>();
    let mut accounts = BTreeMap::from_iter(votes.keys().map(|it| (*it, Account::default())));
    voting.for_each(|it| {
        accounts.entry(it.id).or_default().share = per_weight * f64::from(it.weight)
    });
    let (kept, orphans): (Vec<_>, Vec<_>) =
        (0..masters.len()).partition(|it| desired[*it].voters.contains(&masters[*it]));
    for shard in kept {
        accounts.entry(masters[shard]).or_default().slots += widths[shard] as f64;
    }
    let emptiest = |accounts: &BTreeMap<NodeId, Account>, shard: usize| {
        let voters = desired[shard].voters.iter().copied();
        voters
            .min_by_key(|it| accounts[it].level(widths[shard] as f64).to_bits())
            .expect("a shard has a voter")
    };
    for shard in orphans {
        masters[shard] = emptiest(&accounts, shard);
        accounts.entry(masters[shard]).or_default().slots += widths[shard] as f64;
    }
    // Each move lowers the higher of two levels, so this ends.
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for (&node, shards) in &votes {
            let level = accounts[&node].level(0.0);
            while !MASTER_SHARE.contains(&level)
                && (accounts[&node].level(0.0) > 1.0) == (level > 1.0)
            {
                let own = shards
                    .iter()
                    .copied()
                    .filter(|it| (masters[*it] == node) == (level > 1.0));
                let moves = own.map(|shard| {
                    (
                        shard,
                        if level > 1.0 {
                            emptiest(&accounts, shard)
                        } else {
                            node
                        },
                    )
                });
                let gain = |(shard, to): &(usize, NodeId)| {
                    accounts[&masters[*shard]].level(0.0)
                        - accounts[to].level(widths[*shard] as f64)
                };
                let Some((shard, to)) = moves
                    .filter(|it| gain(it) > 0.0)
                    .max_by_key(|it| gain(it).to_bits())
                else {
                    break;
                };
                accounts
                    .entry(std::mem::replace(&mut masters[shard], to))
                    .or_default()
                    .slots -= widths[shard] as f64;
                accounts.entry(to).or_default().slots += widths[shard] as f64;
                has_moved = true;
            }
        }
    }
}
