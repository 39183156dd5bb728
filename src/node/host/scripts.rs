//! Answers the commands about the node that a script calls, on any thread.

use std::sync::{Arc, Weak};

use ringfort_cluster::NodeId;
use ringfort_commands::report::{DatabaseSize, GatheredInfo};
use ringfort_commands::scripting::supervised::answers::{set_answering_node, AnsweringNode};
use ringfort_commands::scripting::ClusterPort;
use ringfort_commands::{
    Acknowledged, Call, CommandError, CommandResult, Host, Pending, Registered, Run, Session, Topic,
};
use ringfort_protocol::Reply;
use ringfort_settings::Durability;

use super::NodeHost;
use crate::capability::Capability;
use crate::shared::Shared;

/// Makes this node answer the scripts that run on the current thread.
pub(crate) fn answer_scripts(shared: &Arc<Shared>) {
    set_answering_node(Arc::new(ForScripts(Arc::downgrade(shared))));
}

/// A thread may outlive its node.
struct ForScripts(Weak<Shared>);

impl AnsweringNode for ForScripts {
    fn receivers(&self, port: Option<ClusterPort>, topic: Topic, channel: &[u8]) -> u64 {
        let Some(shared) = self.0.upgrade() else {
            return 0;
        };
        // SPUBLISH counts all receivers on every port.
        let port = port.filter(|_| topic == Topic::Channel);
        let node = port.map(|it| other_node(&shared, it));
        shared.interests.receivers(node, topic, channel)
    }

    fn require_upgrade(&self, command: &Registered) -> CommandResult {
        match self.0.upgrade().map_or(0, |it| it.topology.semantics()) {
            // With 0, no group has started yet.
            known @ 1.. if !Capability::SCRIPT_ANSWERS.is_in(known) => {
                Err(CommandError::new(format!(
                    "ERR scripts cannot call '{}' until all nodes are upgraded",
                    command.full_name
                )))
            }
            _ => Ok(()),
        }
    }

    fn run(
        &self,
        port: Option<ClusterPort>,
        (command, call): (&Registered, &Call),
        databases: Vec<DatabaseSize>,
        reply: &mut Reply,
    ) -> CommandResult {
        // Until then, the terms of a script lack its port.
        self.require_upgrade(command)?;
        let shared = self.0.upgrade();
        let shared = shared.ok_or(CommandError::new("ERR the node is shutting down"))?;
        let mut host = NodeHost::new(shared.clone(), 0);
        host.shown_node = port.and_then(|it| other_node(&shared, it));
        host.gathered_info.set(GatheredInfo {
            databases: Some(databases),
            ..GatheredInfo::default()
        });
        let mut session = Session {
            database: call.database,
            proto: call.proto,
            is_cluster: port.is_some(),
            is_on_replica_port: port.is_some_and(|it| it.is_replica_port),
            is_tls: port.is_some_and(|it| it.is_tls),
            ..Session::new(0, String::new(), String::new(), true)
        };
        match command.command.run {
            Run::Session(run) => run(&mut session, &host, call, reply)?,
            Run::Admin(run) => run(&host, call, reply)?,
            _ => unreachable!("{} runs on groups", command.full_name),
        }
        match session.pending {
            None => {}
            Some(Pending::Links(proto)) => reply.raw(&shared.links.reply(&[], proto)),
            Some(Pending::Acknowledged(asked)) => write_replicas(&host, asked, reply),
            Some(_) => {
                let text = format!("ERR scripts cannot call '{}'", command.full_name);
                return Err(CommandError::new(text));
            }
        }
        Ok(())
    }
}

fn other_node(shared: &Shared, port: ClusterPort) -> Option<NodeId> {
    Some(NodeId(port.node)).filter(|it| *it != shared.node_id())
}

/// As in Redis, WAIT and WAITAOF do not wait in a script, and count the replicas that are up.
fn write_replicas(host: &NodeHost, asked: Acknowledged, reply: &mut Reply) {
    let up = host
        .cluster_view()
        .nodes()
        .iter()
        .filter(|it| it.is_up)
        .count();
    let replicas = up
        .min(host.replicas().unwrap_or(1).into())
        .saturating_sub(1) as i64;
    if asked.synced.is_none() {
        return reply.int(replicas);
    }
    let has_disk = i64::from(host.settings().startup().durability != Durability::None);
    reply.array(2);
    reply.int(has_disk);
    reply.int(has_disk * replicas);
}
