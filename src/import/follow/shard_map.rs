//! Reads the cluster's shard map. The import groups its commands by it to keep transactions within one
//! shard. With an outdated map it is slower, but still correct.

use std::collections::BTreeMap;

use ringfort_cluster::{ShardId, ShardMap, Slot, Split};

use super::state::FollowError;
use crate::evictions::info_field;
use crate::link::{Answer, LinkError, ServerLink};

/// The map after the splits that the node knows of. The inner error is the cluster's refusal.
pub fn read(link: &mut ServerLink) -> Result<Result<ShardMap, FollowError>, LinkError> {
    if let Some(map) = read_info(link)? {
        return Ok(Ok(map));
    }
    // The node's version does not support splits, or the user may not run INFO.
    let answer = link.ask_for_list(&[b"CONFIG", b"GET", b"shards"])?;
    let number = match &answer[..] {
        [_, _, Answer::Text(number)] => std::str::from_utf8(number).ok(),
        [Answer::Error(error)] => {
            let why = format!("cannot get the cluster's shard count: {error}");
            return Ok(Err(FollowError::Refused(why)));
        }
        _ => None,
    };
    let map = number.and_then(|number| ShardMap::new(number.parse().ok()?).ok());
    Ok(map.ok_or_else(|| FollowError::Refused("the target is not a ringfort server".into())))
}

/// `None` if INFO does not show it.
pub fn read_info(link: &mut ServerLink) -> Result<Option<ShardMap>, LinkError> {
    Ok(match link.ask(&[b"INFO", b"shardmap"])? {
        Answer::Text(info) => parse(&String::from_utf8_lossy(&info)),
        _ => None,
    })
}

fn parse(info: &str) -> Option<ShardMap> {
    let founding = ShardMap::new(info_field(info, "founding_shards")?.parse().ok()?).ok()?;
    // The first slot and the id of each shard. Building a map for each split would be slow.
    let firsts = founding
        .iter()
        .filter_map(|id| Some((*founding.range(id)?.start(), id)));
    let (mut shards, mut splits): (BTreeMap<u16, ShardId>, _) = (firsts.collect(), Vec::new());
    for slot in info_field(info, "split_slots")?.split_terminator(',') {
        let at = Slot(slot.parse().ok()?);
        let parent = *shards.range(..=at.0).next_back()?.1;
        splits.push(Split { parent, at });
        shards.insert(at.0, ShardId(u16::try_from(shards.len()).ok()?));
    }
    founding.with_splits(&splits).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_is_rebuilt_from_the_slots_of_its_splits() {
        let info = |slots| format!("# Shardmap\r\nfounding_shards:2\r\nsplit_slots:{slots}\r\n");
        assert_eq!(parse(&info("")), ShardMap::new(2).ok());
        let map = parse(&info("100,5000")).unwrap();
        assert_eq!(map.range(ShardId(2)), Some(100..=4999));
        for invalid in ["0", "100,100", "16384", "x"] {
            assert_eq!(parse(&info(invalid)), None, "{invalid}");
        }
    }
}
