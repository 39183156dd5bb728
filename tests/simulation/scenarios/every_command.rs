//! Each command that MULTI accepts, in a transaction that commits, and each that has an effect also in one that aborts.
//! The seeds draw them at random, so a short campaign could miss one.

use super::support::{
    simulated, until, with, with_six_machines, ClusterNode, MoreFlags, TestCluster,
};
use crate::every_command::EveryCommand;

const FLAGS: MoreFlags = &[("--enable-debug-command", "yes")];

fn run_each_once() {
    with(|it| {
        let mut client =
            EveryCommand::new(&it.context.plan).on_ports(|at| ClusterNode::on(at).port);
        assert_eq!(client.run_each_once(it), Ok(()));
    });
}

#[test]
fn a_transaction_is_one_step_on_three_nodes() {
    simulated(|| {
        let cluster = TestCluster::start_with(FLAGS);
        until("the cluster is whole", || cluster.is_whole());
        run_each_once();
    });
}

#[test]
fn a_transaction_is_one_step_on_five_nodes() {
    with_six_machines(|| {
        let (cluster, _) = TestCluster::start_four(FLAGS);
        cluster.start_node_with(4, FLAGS);
        until("the fifth node has its shards", || {
            let has_data = with(|it| {
                it.newest_topology()
                    .is_some_and(|all| all.holds_data(it.nodes[4].id()))
            });
            has_data && cluster.view(4)["problems"] == serde_json::json!([])
        });
        run_each_once();
    });
}
