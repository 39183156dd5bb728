//! Passes SCRIPT KILL and FUNCTION KILL on to the other nodes. Their accepting threads answer, because a script may occupy all workers.

use std::time::Duration;

use ringfort_cluster::topology::Node;
use ringfort_node::os::tasks::join_all;
use ringfort_node::peer::{kill_scripts, DialTarget};
use ringfort_node::scripting::sharing::kill_reply;
use ringfort_node::Shared;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the command's reply. A node that does not answer counts as running no script.
pub async fn kill_elsewhere(shared: &Shared, functions: bool) -> Vec<u8> {
    let kill = async |node: &Node| {
        let home = shared.home.get()?;
        let target = DialTarget {
            address: &home.address_book.last_address(node.id, node.peer_address()),
            node: node.id,
            worker: 0,
        };
        let answer = kill_scripts(home, target, functions, CONNECT_TIMEOUT).await;
        answer.ok()
    };
    let topology = shared.topology.current();
    let others = topology
        .nodes
        .values()
        .filter(|it| it.id != shared.node_id());
    let answers = join_all(others.map(kill)).await;
    kill_reply(answers.iter().flatten().map(Vec::as_slice))
}
