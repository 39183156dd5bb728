//! Changes cluster-wide functions, indexes, users and settings, on the meta leader. A change is acknowledged
//! once the live nodes have it, so that the client sees it on whichever node it uses next. A change with an
//! identity is stored together with its reply, which answers all further attempts.

use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::{ChangeState, Topology};
use ringfort_cluster::{Epoch, NodeId};
use ringfort_node::api::{Changed, FlushStep, OperatorAnswer, OperatorError, Packed, Refusal};
use ringfort_node::auth::cluster_password::newly_agreed;
use ringfort_node::auth::logins::hashing;
use ringfort_node::auth::users;
use ringfort_node::capability::Capability;
use ringfort_node::membership::attributes::{forget_gone, memcached_liveness};
use ringfort_node::membership::cluster_key::create_key;
use ringfort_node::membership::delayed_flush;
use ringfort_node::membership::script_generation::flush_scripts;
use ringfort_node::membership::shared_settings::{configure, keep};
use ringfort_node::os::tasks::join_all;
use ringfort_node::raft::meta::Proposed;
use ringfort_node::scripting::functions;
use ringfort_node::{search, wall_clock};
use ringfort_protocol::OwnedArgs;
use ringfort_settings::Named;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, Instant};

use super::names::display_name;
use super::{conflict, done, invalid, unavailable, unknown_outcome, OperatorResult};
use crate::service::leader::{Leadership, PUSH_TIMEOUT};
use crate::service::{ControlPlane, NO_SUCCESSOR};
use crate::wire::{Attempt, ControlRequest, Response};

/// How often a change is recomputed after losing a race with another topology change.
const ATTEMPTS_MAX: usize = 64;
/// How long to wait for other nodes that are busy. A node that is down or cut off gets the change on its return.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for `ringfort config`. Longer than it takes to detect that a node is down.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(6);
const PROPAGATION_POLL: Duration = Duration::from_millis(2);

fn changed(epoch: Epoch, reply: Vec<u8>) -> OperatorResult {
    let (epoch, reply) = (epoch.0, Packed(reply));
    Ok(OperatorAnswer::Changed(Changed { epoch, reply }))
}

/// Turns a change of metadata, or none, into the command that also stores its reply.
fn with_receipt(
    command: Option<MetaCommand>,
    based_on: Epoch,
    number: u64,
    reply: Vec<u8>,
) -> MetaCommand {
    let (map, items) = match command {
        Some(MetaCommand::SetItems { map, items, .. }) => (map, items),
        Some(MetaCommand::SetItem { map, name, value }) => (map, vec![(name, value)]),
        Some(_) => unreachable!("clients change only metadata"),
        None => (MetadataKey::Settings, Vec::new()),
    };
    MetaCommand::SetItemsWithReceipt {
        map,
        based_on,
        items,
        number,
        reply,
    }
}

impl ControlPlane {
    pub(super) async fn change_functions(
        &self,
        command: &[Packed],
        attempt: Option<Attempt>,
    ) -> OperatorResult {
        // An empty command asks for the current epoch.
        if command.len() < 2 {
            return changed(self.topology().epoch, Vec::new());
        }
        let change = self
            .run_command(command, attempt, functions::change)
            .await?;
        self.acknowledge_leased(change, "functions").await
    }

    /// Success means that no node acts on the earlier users or functions any more.
    async fn acknowledge_leased(
        &self,
        (epoch, reply): (Epoch, Vec<u8>),
        what: &str,
    ) -> OperatorResult {
        let is_confirmed = match Capability::METADATA_LEASES.is_in(self.topology().semantics) {
            _ if reply.starts_with(b"-") => true,
            true => self.outlast_leases().await,
            false => self.await_propagation(epoch).await,
        };
        match is_confirmed {
            true => changed(epoch, reply),
            false => Err(OperatorError::new(Refusal::Unknown, format!(
                "the {what} were changed, but too many nodes have not confirmed it, and may still use the old ones; repeat the command to be sure"
            ))),
        }
    }

    pub(super) async fn change_indexes(
        &self,
        command: &[Packed],
        attempt: Option<Attempt>,
    ) -> OperatorResult {
        let (epoch, reply) = self
            .run_command(command, attempt, search::change_definitions)
            .await?;
        if !reply.starts_with(b"-") {
            self.await_propagation(epoch).await;
        }
        changed(epoch, reply)
    }

    pub(super) async fn flush_scripts(&self, attempt: Option<Attempt>) -> OperatorResult {
        let compute = async |topology: Arc<Topology>| {
            Ok((Some(flush_scripts(&topology)), b"+OK\r\n".to_vec()))
        };
        let (epoch, reply) = self.commit_with_retry(attempt, compute).await?;
        self.await_propagation(epoch).await;
        changed(epoch, reply)
    }

    pub(super) async fn take_flush_step(
        &self,
        step: FlushStep,
        attempt: Option<Attempt>,
    ) -> OperatorResult {
        let compute = async |topology: Arc<Topology>| {
            let command = delayed_flush::command_for(&topology, step, wall_clock().0);
            Ok((command, b"+OK\r\n".to_vec()))
        };
        let (epoch, reply) = self.commit_with_retry(attempt, compute).await?;
        match step {
            FlushStep::Order { .. } => _ = self.await_propagation(epoch).await,
            // Commands wait for these steps, so they must not wait for a hung node.
            FlushStep::Begin | FlushStep::End { .. } => self.control_now.notify_one(),
        }
        changed(epoch, reply)
    }

    pub(super) async fn switch_master(&self, attempt: Option<Attempt>) -> OperatorResult {
        let compute = async |_: Arc<Topology>| {
            let roster = self.shared.roster();
            Ok(match self.successor(&roster, false).await {
                Some(successor) => (Some(roster.choose(successor)), b"+OK\r\n".to_vec()),
                None => (None, NO_SUCCESSOR.to_vec()),
            })
        };
        let (epoch, reply) = self.commit_with_retry(attempt, compute).await?;
        if !reply.starts_with(b"-") {
            self.await_propagation(epoch).await;
        }
        changed(epoch, reply)
    }

    pub(super) async fn change_users(
        &self,
        command: &[Packed],
        attempt: Option<Attempt>,
    ) -> OperatorResult {
        let settings = &self.shared.settings;
        let (password, hashing) = (settings.live().requirepass.clone(), hashing(settings));
        let change = move |topology: &Topology, args: &OwnedArgs| {
            users::change(topology, &password, &hashing, args)
        };
        // Loading the first users, as a starting node does, revokes nothing.
        let is_load = (command.get(1)).is_some_and(|word| word.0.eq_ignore_ascii_case(b"load"));
        let is_first = is_load && self.topology().users.is_empty();
        match self.run_command(command, attempt, change).await? {
            (epoch, reply) if is_first => {
                self.await_propagation(epoch).await;
                changed(epoch, reply)
            }
            change => self.acknowledge_leased(change, "users").await,
        }
    }

    /// Runs a client's command. `change` maps it to a meta command, if any, and the client's reply.
    /// Returns the epoch and the reply.
    async fn run_command(
        &self,
        command: &[Packed],
        attempt: Option<Attempt>,
        change: impl Fn(&Topology, &OwnedArgs) -> (Option<MetaCommand>, Vec<u8>)
            + Clone
            + Send
            + 'static,
    ) -> OperatorResult<(Epoch, Vec<u8>)> {
        let args = Arc::new(OwnedArgs::new(command.iter().map(|word| &word.0)));
        let compute = async |topology: Arc<Topology>| {
            let (args, change) = (args.clone(), change.clone());
            // It may run library code, which must not block this thread.
            let computed = spawn_blocking(move || change(&topology, &args)).await;
            computed.map_err(|error| unknown_outcome(&error.to_string()))
        };
        self.commit_with_retry(attempt, compute).await
    }

    /// Commits the command that `compute` derives from the current topology, unless an earlier
    /// attempt has. Starts over if it conflicts with a concurrent change. Returns the epoch and the reply.
    async fn commit_with_retry(
        &self,
        attempt: Option<Attempt>,
        compute: impl AsyncFn(Arc<Topology>) -> OperatorResult<(Option<MetaCommand>, Vec<u8>)>,
    ) -> OperatorResult<(Epoch, Vec<u8>)> {
        for _ in 0..ATTEMPTS_MAX {
            let topology = self.topology();
            let base = topology.epoch;
            match attempt.map(|it| topology.receipts.state_of(it.id)) {
                Some(ChangeState::Applied(it)) => return Ok((it.epoch, it.reply.clone())),
                Some(ChangeState::TooOld) => {
                    return Err(unavailable("too many other changes were made meanwhile"))
                }
                Some(ChangeState::NotApplied) | None => {}
            }
            let (command, reply) = compute(topology).await?;
            let command = match (command, attempt) {
                // A repeat is recorded even if it changes nothing, or the first attempt could still be applied.
                (command, Some(it)) if command.is_some() || it.is_repeat => {
                    with_receipt(command, base, it.id.number, reply.clone())
                }
                (Some(command), _) => command,
                (None, _) => return Ok((base, reply)),
            };
            match self.commit(&command).await {
                Err(error) if error.kind == Refusal::Conflict && self.topology().epoch != base => {}
                result => return Ok((result?.epoch, reply)),
            }
        }
        Err(conflict("the cluster topology keeps changing; try again"))
    }

    /// Stores shared settings or node attributes, one entry each.
    pub(super) async fn change_settings(&self, set: &[Named]) -> OperatorResult {
        let mut epoch = self.topology().epoch;
        for named in set {
            let unknown = || invalid(format!("'{}' is not a cluster-wide setting", named.0));
            epoch = self.commit(&keep(named).ok_or_else(unknown)?).await?.epoch;
        }
        self.await_propagation(epoch).await;
        changed(epoch, b"+OK\r\n".to_vec())
    }

    /// Stores cluster values in one entry, and answers once every live node has applied them.
    pub(super) async fn store_settings(
        &self,
        set: &[Named],
        unset: &[String],
        attempt: Option<Attempt>,
    ) -> OperatorResult {
        let compute = async |topology: Arc<Topology>| {
            let (command, is_changed) = configure(&topology, set, unset).map_err(invalid)?;
            Ok((Some(command), vec![is_changed.into()]))
        };
        let (epoch, reply) = self.commit_with_retry(attempt, compute).await?;
        let is_changed = reply == [1];
        let down = self.await_confirmation(epoch).await?;
        // The message omits the values: they may be secret.
        let set = set.iter().map(|(name, _)| format!("{name} is set"));
        let unset = unset.iter().map(|name| format!("{name} is unset"));
        let changes = set.chain(unset).collect::<Vec<_>>().join(", ");
        let nodes = self.topology().nodes.len();
        let applied = nodes.saturating_sub(down.len());
        let mut message = format!("{changes}: applied on {applied} of {nodes} nodes");
        for node in down {
            message += &format!("; node {node} is down and will apply it when it returns");
        }
        done(epoch, is_changed, message)
    }

    /// Keeps the stored settings consistent with the current set of nodes.
    pub(crate) fn reconcile_settings(&self) {
        let topology = self.topology();
        let added = [create_key(&topology), newly_agreed(&topology)];
        for command in added.into_iter().flatten().chain(forget_gone(&topology)) {
            self.propose_detached(&command);
        }
        let unaware = self.as_leader(|state, _| {
            let lacks =
                |id: &&NodeId| self.acked_epoch(state, &topology, **id) < Some(topology.epoch);
            topology.nodes.keys().filter(lacks).count()
        });
        if let Some(command) = unaware.and_then(|it| topology.confirm_joins(it)) {
            self.propose_detached(&command);
        }
        if Capability::MEMCACHED_LIVENESS.is_in(topology.semantics) {
            let down = self.down.borrow().clone();
            let changes = self.as_leader(|state, now| {
                memcached_liveness(&topology, |node| match down.contains(&node) {
                    true => Some(true),
                    false => state.controller.is_up(node, now).then_some(false),
                })
            });
            for command in changes.iter().flatten().filter_map(keep) {
                self.propose_detached(&command);
            }
        }
        // What CONFIG SET changed while this node was alone also applies to nodes that join.
        let set = self.shared.settings.set_alone();
        if topology.nodes.len() > 1 && !set.is_empty() {
            if let Ok((command, _)) = configure(&topology, &set, &[]) {
                self.propose_detached(&command);
            }
        }
    }

    fn acked_epoch(&self, state: &Leadership, topology: &Topology, id: NodeId) -> Option<Epoch> {
        match id == self.me() {
            true => Some(topology.epoch),
            false => state.acked.get(&id).copied(),
        }
    }

    /// Waits, up to a timeout, until the live nodes have `epoch`. Returns false if this node loses
    /// the leadership meanwhile, and cannot confirm that all have it.
    async fn await_propagation(&self, epoch: Epoch) -> bool {
        let began = Instant::now();
        self.control_now.notify_one();
        while began.elapsed() < PROPAGATION_TIMEOUT {
            let topology = self.topology();
            let spread = self.as_leader(|state, now| {
                let lacks = |id: &NodeId| self.acked_epoch(state, &topology, *id) < Some(epoch);
                let behind = || topology.nodes.keys().copied().filter(lacks);
                // A new leader has not had a report from every live node yet.
                let is_live = |id| state.controller.is_up(id, now) || self.has_raft_link(id);
                let is_awaited =
                    |id| is_live(id) && self.shared.may_yet_answer(id, began.elapsed());
                (!behind().any(is_live), !behind().any(is_awaited))
            });
            match spread {
                Some((true, _)) => return true,
                Some((false, true)) => return self.reaches_quorum().await,
                Some((false, false)) => sleep(PROPAGATION_POLL).await,
                None => return self.is_confirmed_by_all(epoch).await,
            }
        }
        true
    }

    /// Commits an entry without effect. A leader does that before it gives up on nodes that do not
    /// answer, because it may be the one that is cut off.
    async fn reaches_quorum(&self) -> bool {
        let nothing = MetaCommand::SetItems {
            map: MetadataKey::Settings,
            based_on: self.topology().epoch,
            items: Vec::new(),
        };
        let outcome = self.propose(&nothing).await;
        matches!(outcome, Proposed::Done(_) | Proposed::Refused(_))
    }

    /// Sends the topology to all nodes, and returns whether each has `epoch`. For a node that has
    /// handed over its leadership, and so no longer gets acknowledgements or knows who is down.
    async fn is_confirmed_by_all(&self, epoch: Epoch) -> bool {
        let topology = self.topology();
        let offer = &ControlRequest::Offer(Box::new(Topology::clone(&topology)));
        let confirms = async |node: &NodeId| {
            let response = self.call(*node, offer, PUSH_TIMEOUT).await;
            matches!(response, Ok(Response::Offer(known)) if known >= epoch)
        };
        let others = topology.nodes.keys().filter(|node| **node != self.me());
        !join_all(others.map(confirms)).await.contains(&false)
    }

    /// Waits until every node has `epoch` or is down. Returns the names of those that are down.
    async fn await_confirmation(&self, epoch: Epoch) -> OperatorResult<Vec<String>> {
        let (began, limits) = (Instant::now(), self.limits());
        self.control_now.notify_one();
        let why = loop {
            let topology = self.topology();
            let stale = self.as_leader(|state, now| {
                let nodes = topology.nodes.values();
                let stale =
                    nodes.filter(|it| self.acked_epoch(state, &topology, it.id) < Some(epoch));
                let is_new = state.is_new(now, &limits);
                stale.partition::<Vec<_>, _>(|node| {
                    (is_new || state.controller.is_up(node.id, now))
                        && self.shared.may_yet_answer(node.id, began.elapsed())
                })
            });
            let Some((live, down)) = stale else {
                if self.is_confirmed_by_all(epoch).await {
                    return Ok(Vec::new());
                }
                break "the leader changed before all nodes had confirmed it".into();
            };
            match live.first() {
                None if !down.is_empty() && !self.reaches_quorum().await => {
                    break "the leader was lost before all nodes had confirmed it".into();
                }
                None => return Ok(down.into_iter().map(display_name).collect()),
                Some(node) if began.elapsed() >= CONFIRM_TIMEOUT => {
                    break format!("node {} has not confirmed it", display_name(node));
                }
                Some(_) => sleep(PROPAGATION_POLL).await,
            }
        };
        let reason = format!("the change is stored, but {why}; check with `ringfort config get`");
        Err(OperatorError::new(Refusal::Unknown, reason))
    }
}
