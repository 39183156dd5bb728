//! Hash tags that put keys into chosen shards.

use ringfort_cluster::{GroupId, GroupMap};

/// A hash tag that belongs to shard `number` modulo the number of shards.
pub fn tag_in_shard(shards: u16, number: usize) -> String {
    prefixed_tag_in_shard("t", shards, number)
}

/// Tags with different prefixes are in different slots, and so do not order a pipeline.
pub fn prefixed_tag_in_shard(prefix: &str, shards: u16, number: usize) -> String {
    let map = GroupMap::new(shards.into()).expect("a few shards");
    let wanted = GroupId((number % usize::from(shards)) as u32);
    let tags = (0..).map(|tag| format!("{prefix}{tag}"));
    let mut tags = tags.filter(|tag| map.group_of_key(tag.as_bytes()) == wanted);
    // A single shard stands in for all, with another slot for each.
    let tag = tags.nth(if shards == 1 { number } else { 0 });
    tag.expect("some tag fits")
}
