//! A join on a node that has a replica of only one of the two groups.

use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::{GroupId, GroupMap, Index, Regroup};

use super::support::{ask, sleep, until, with, with_separate_groups, TestCluster};
use crate::plan::SECOND;

const SOURCE: GroupId = GroupId(0);
const TARGET: GroupId = GroupId(1);

/// The last index of a machine's replica.
fn last_index(machine: usize, group: GroupId) -> Option<Index> {
    let all = with(|it| {
        let process = it.nodes[machine].process.as_ref()?;
        Some(process.map_replicas(|it| (it.id, it.replica.last_index())))
    });
    all?.into_iter().find(|it| it.0 == group).map(|it| it.1)
}

/// Regression: the node kept the source and its frozen keys for a replica of the target that it had no room to fill.
#[test]
fn an_empty_replica_of_the_target_does_not_keep_the_source() {
    with_separate_groups(|| {
        let flags = [
            ("--shards", "2"),
            ("--auto-split", "no"),
            ("--durability", "none"),
        ];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.has_all_votes(2));
        let (mut client, map, value) = (
            cluster.connect(0),
            GroupMap::new(2).unwrap(),
            "v".repeat(4000),
        );
        // 2 MB in the source, and 4 MB in the target.
        let keys = (0..2000).map(|it| (it, format!("key:{it}")));
        for (_, key) in keys.filter(|it| it.0 < 1000 || map.group_of_key(it.1.as_bytes()) == TARGET)
        {
            assert_eq!(ask(&mut client, &["SET", &key, &value]), "+OK");
        }
        cluster.kill(2);
        cluster.start_node_with(2, &[&flags[..], &[("--maxmemory", "3mb")]].concat());
        sleep(20 * SECOND);
        assert!(last_index(2, SOURCE) > Some(Index::ZERO));

        let topology = || with(|it| it.newest_topology()).unwrap();
        let allot = MetaCommand::Allot {
            group: TARGET,
            node: with(|it| it.nodes[2].id()),
            replica: topology().groups[TARGET].next_replica,
        };
        with(|it| [allot, MetaCommand::ShareGroups].map(|command| it.command(command)));
        until("the target has an empty replica", || {
            last_index(2, TARGET) == Some(Index::ZERO) && topology().sharing.is_some()
        });
        let join = MetaCommand::BeginRegroup {
            based_on: topology().map_version(),
            change: Regroup::Join {
                source: SOURCE,
                target: TARGET,
            },
            destination: None,
        };
        with(|it| it.command(join));
        sleep(10 * SECOND);
        assert!(topology().group_map().unwrap().has_joined(SOURCE));
        assert!(last_index(2, SOURCE).is_some() && last_index(2, TARGET) == Some(Index::ZERO));
        until("the source has made room for a piece of the target", || {
            last_index(2, SOURCE).is_none() && last_index(2, TARGET) > Some(Index::ZERO)
        });
    });
}
