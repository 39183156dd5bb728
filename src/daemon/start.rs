//! Starts and stops a node, in order: ports, directory, cluster, data, workers, clients.

use std::cell::Cell;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use ringfort_cli::banner::{banner, memory_notice, ListenAddresses};
use ringfort_cli::logging::LogControl;
use ringfort_cluster::topology::{Node as Described, Topology};
use ringfort_control_plane::lifecycle::bootstrap::{
    form, node_at, setup, Announcing, Formation, FormationError, Formed,
};
use ringfort_control_plane::lifecycle::old_data;
use ringfort_control_plane::{
    announce, await_links, await_safe_stop, catch_up, configured_login, configured_users,
    hand_over, load_initial_users, report_lost_replicas, serve_status, sync_with_leader,
    watch_health, MetaService,
};
use ringfort_controller::bootstrap::{BootstrapError, Setup, Stored};
use ringfort_node::auth::users::StoredUsers;
use ringfort_node::handle::password_gate::PasswordGate;
use ringfort_node::handle::starting_node::StartingNode;
use ringfort_node::membership::own_address::{announced_host, is_kept, Announced};
use ringfort_node::metrics::report::{Identity, ServingState};
use ringfort_node::os::socket::listen;
use ringfort_node::os::{open_files, process};
use ringfort_node::peer::{accept_loop, follow_credentials, LocalNode, PeerTiming};
use ringfort_node::tls::ClientCertificates;
use ringfort_node::NodeHandle;
use ringfort_node::{described_node, peers_of, recovery, removal, steady_clock};
use ringfort_node::{LoadedNode, Shared, Shutdown};
use ringfort_server::{
    await_successor, drain_clients, serve_http, Arrival, ArrivalSender, HandshakeThread, Listener,
    PeerSetup, Port, SentinelThread, StartupServer, Workers,
};
use ringfort_settings::{Settings, Startup};

use crate::first_load::FirstLoad;
use crate::founder::Founder;
use crate::ports::{addresses_of, security, ReservedPorts};
use crate::service_manager::{self, ExtendedTimeout, STARTED, STOPS};
use crate::{
    continuous_backup, delayed_flush, durability_change, replicaof, standalone, AnyError,
    StopSignals,
};

/// The cluster rejects this node, and a restart will not change that.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Rejected(pub(crate) String);

/// How long a script may run on a node that is stopping.
const SCRIPT_GRACE: std::time::Duration = std::time::Duration::from_secs(10);
const SECOND_SIGNAL: &str = "second signal received; stopping immediately";

/// Whether [`serve`] has failed because the cluster rejects this node.
pub fn is_rejection(error: &AnyError) -> bool {
    error.is::<Rejected>() || (error.downcast_ref()).is_some_and(FormationError::is_rejection)
}

struct Membership {
    topology: Topology,
    home: Arc<LocalNode>,
    setup: Setup,
    announcing: Option<Box<Announcing>>,
}

/// Runs a node until a stop signal or SHUTDOWN. `signals` replaces those of the process.
pub fn serve(
    settings: &Arc<Settings>,
    logs: Option<LogControl>,
    signals: Option<StopSignals>,
) -> Result<(), AnyError> {
    let startup = settings.startup().clone();
    for remark in settings.remarks() {
        tracing::warn!("{remark}");
    }
    fit_clients(settings)?;
    let certificates = match startup.tls.is_wanted() {
        true => Some(ClientCertificates::load(&startup.tls)?),
        false => None,
    };
    if let Some(certificates) = certificates.clone() {
        settings.load_tls_with(certificates.loader());
    }
    let configured = configured_users(settings)?;
    let mut ports = ReservedPorts::bind(&startup)?;
    let cluster_addresses = addresses_of(ports.cluster.as_ref());
    let replica_addresses =
        [&ports.replica, &ports.tls.replica].map(|it| addresses_of(it.as_ref()));
    let memcached_addresses = addresses_of(ports.memcached.as_ref());
    let tls_memcached_addresses = addresses_of(ports.tls.memcached.as_ref());
    let sentinel_addresses =
        [&ports.sentinel, &ports.tls.sentinel].map(|it| addresses_of(it.as_ref()));
    let http_addresses = addresses_of(ports.http.as_ref());
    let tls_addresses = [&ports.tls.clients, &ports.tls.cluster, &ports.tls.http]
        .map(|listener| addresses_of(listener.as_ref()));
    let identity = identity(
        settings,
        addresses_of(ports.clients.as_ref()),
        cluster_addresses.clone(),
    )?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(check_for_old_peers(&startup, &ports))?;
    durability_change::check_standalone(&startup)?;
    let mut directory = recovery::open_directory(&startup)?;
    // After the data directory, which may contain it.
    let unix = crate::ports::unix_socket(&startup)?;
    let mut signals = runtime.block_on(async { signals.map_or_else(StopSignals::catch, Ok) })?;
    let known = directory.topology()?;
    let stored = known.as_ref().map(StoredUsers::of).unwrap_or_default();
    let early = StartingNode::new(settings.clone(), identity.clone(), stored.or(&configured));
    if let Some(known) = &known {
        early.provisional().topology.lease.follow(known);
    }
    let http = ports.http.take().map(Listener::into_sockets);
    let https = ports.tls.http.take().map(Listener::into_sockets);
    let admin = match http.is_some() || https.is_some() {
        true => Some(ringfort_http::AdminServer::start_with(
            http.unwrap_or_default(),
            https.zip(certificates.clone()),
            early.clone(),
        )?),
        false => None,
    };
    let plain = ports.clients.iter().map(|port| (Port::Plain, port));
    let cluster = ports.cluster.iter().map(|port| (Port::Cluster, port));
    let replica = ports
        .replica
        .iter()
        .map(|port| (Port::ClusterReplica, port));
    let listeners: Vec<_> = plain.chain(cluster).chain(replica).collect();
    let startup_server = StartupServer::open(early.clone(), &listeners)?;
    let has_peers = known.is_some_and(|it| it.nodes.len() > 1);
    let restart = (has_peers && !directory.is_new_founder()).then(ExtendedTimeout::begin);
    if restart.is_none() {
        // Before bootstrap: a script that starts nodes one by one would otherwise hang at the first.
        service_manager::notify(STARTED);
    }
    if let Some(alone) =
        standalone::alone_with_join(&directory, &startup)?.filter(|_| !ports.peers.is_empty())
    {
        let security = security(&startup.cluster, &ports.peer_addresses()?)?;
        directory = runtime.block_on(standalone::prepare_to_join(
            directory, &alone, &startup, security,
        ))?;
    }
    let directory = Arc::new(directory);
    let found = signals.unless_caught(FirstLoad::find_in_background(&directory, &startup));
    let Some(first_load) = runtime.block_on(found).transpose()? else {
        return Ok(());
    };
    let membership = join_cluster(&directory, &startup, &identity, &ports, &early);
    let Some(membership) = runtime
        .block_on(signals.unless_caught(membership))
        .transpose()?
    else {
        return Ok(());
    };
    let shared = Shared::new(settings.clone(), identity);
    if restart.is_some() {
        shared.health.begin_catch_up();
    }
    startup_server.share_client_ids(&shared);
    shared.topology.offer(Arc::new(membership.topology.clone()));
    if membership.topology.nodes.len() > 1 {
        shared.clients.use_own_range(&shared.identity.run_id);
    }
    let keeper = directory.state.clone();
    shared.topology.set_keeper(Box::new(move |topology| {
        let kept = keeper.keep_topology(topology);
        kept.map_err(|error| error.to_string())
    }));
    if let Some(certificates) = &certificates {
        let _ = shared.certificates.set(certificates.clone());
    }
    if let Some(certificate) = membership.home.certificate() {
        let _ = shared.peer_certificate.set(certificate.clone());
    }
    shared.users.assume(configured);
    early.hand_to(shared.clone());
    let directory = Arc::into_inner(directory).ok_or("the data directory is still in use")?;
    let founder = Founder::of(&directory, &startup, &membership.topology);
    let has_voters = founder.as_ref().is_some_and(|it| it.has_voters(&shared));
    shared.topology.set_founding(has_voters);
    let awaits_members =
        !ports.peers.is_empty() && standalone::has_yet_to_join(&membership.topology, &startup);
    let mut node = LoadedNode::load(shared.clone(), directory, &membership.topology)?;
    let home = membership.home;
    let _ = shared.home.set(home.clone());
    runtime.spawn(follow_credentials(
        home.clone(),
        membership.setup.node.peer_address(),
    ));
    let meta_service = MetaService::new(home.clone(), membership.setup, membership.announcing);
    let peer_setup = PeerSetup {
        home: home.clone(),
        peers: peers_of(&membership.topology, shared.node_id()),
        meta_service: Some(meta_service),
    };
    // Ends with the runtime: `status` is answered while the node hands its shards over.
    runtime.spawn(serve_status(&shared));
    let workers = Workers::start(node.take_parts(), &shared, Some(peer_setup))?;
    runtime.block_on(async {
        let sockets = std::mem::take(&mut ports.peers);
        let peer_tasks = accept_peers(
            sockets,
            startup.tcp_backlog,
            home,
            &workers.accepted[..startup.workers],
        );
        if let Some(timeout) = restart {
            let shared = shared.clone();
            tokio::spawn(async move {
                let started = || {
                    service_manager::notify(STARTED);
                    drop(timeout);
                };
                catch_up(&shared, started).await;
            });
        }
        match signals.unless_caught(old_data::await_raise(&shared)).await {
            Some(raised) => raised.map_err(|error| Rejected(error.to_string()))?,
            None => return Ok(()),
        }
        if shared.topology.current().is_too_old() {
            return Ok(());
        }
        if let Some(founder) = founder {
            if signals.unless_caught(founder.wait_for_cluster(&shared)).await != Some(true) {
                return Ok(());
            }
        }
        if awaits_members {
            let joined = standalone::await_members(&shared, &startup.cluster.join);
            if signals.unless_caught(joined).await != Some(true) {
                return Ok(());
            }
        }
        tokio::select! {
            (is_newest, ()) = async { tokio::join!(sync_with_leader(&shared), await_links(&shared)) } => if is_newest {
                report_lost_replicas(&shared).await;
            } else {
                tracing::warn!("no cluster leader reachable; commands on data are refused until it or a majority of the nodes confirms the stored users and functions");
                log_kubernetes_hint();
            },
            () = signals.caught() => shared.lifecycle.shut_down(Shutdown::default()),
        }
        if let Some(first_load) = first_load {
            tokio::select! {
                loaded = first_load.run(&shared, workers.entrances()) => loaded?,
                // Clients must not see partial data. The next start loads it again.
                () = signals.caught() => return Ok(()),
            }
        }
        // Not earlier: the cluster may have a value for it.
        tracing::info!("{}", memory_notice(settings));
        load_initial_users(&shared).await?;
        shared.functions_known.begin(&shared.topology.current());
        // HTTP commands must work as soon as the node reports ready.
        serve_http(&shared, workers.entrances());
        tokio::spawn(watch_health(shared.clone()));
        // A client that has seen the node ready on another port must not be refused on this one.
        for memcached in ports.memcached.iter().chain(&ports.tls.memcached) {
            memcached.listen(startup.tcp_backlog)?;
        }
        let _sentinel = SentinelThread::open(ports.sentinel.take(), ports.tls.sentinel.take(), &shared)?;
        // The first client may send REPLICAOF.
        match signals.unless_caught(replicaof::start(&shared, workers.entrances())).await {
            Some(started) => started?,
            None => return Ok(()),
        }
        startup_server.hand_off(&shared, workers.entrances()).await?;
        let mut accepting = Vec::new();
        let plaintext = [(Port::Plain, ports.clients.take()), (Port::Cluster, ports.cluster.take()), (Port::ClusterReplica, ports.replica.take())];
        for (port, listener) in plaintext {
            if let Some(listener) = listener {
                accepting.extend(listener.accept(port, &shared, workers.entrances())?);
            }
        }
        let mut unix_socket = None;
        if let Some(socket) = unix {
            accepting.push(socket.accept(&shared, workers.entrances())?);
            unix_socket = startup.unix_socket.as_deref();
        }
        if let Some(memcached) = ports.memcached.take() {
            accepting.extend(memcached.accept(Port::Memcached, &shared, workers.entrances())?);
        }
        let secured = [(Port::Plain, ports.tls.clients.take()), (Port::Cluster, ports.tls.cluster.take()), (Port::ClusterReplica, ports.tls.replica.take()), (Port::Memcached, ports.tls.memcached.take())];
        let secured = secured.into_iter().filter_map(|(port, listener)| Some((port, listener?)));
        let open = |certificates| HandshakeThread::open(secured.collect(), certificates, &shared, workers.entrances());
        let handshake_thread = certificates.map(open).transpose()?;
        shared.topology.set_founding(false);
        accepting.push(tokio::spawn(announce(shared.clone())));
        accepting.push(tokio::spawn(delayed_flush::run(shared.clone(), workers.entrances().to_vec())));
        continuous_backup::start(&shared)?;
        let places = ListenAddresses {
            clients: &shared.identity.listeners,
            unix_socket,
            cluster: &cluster_addresses,
            replica: &replica_addresses,
            memcached: &memcached_addresses,
            tls_memcached: &tls_memcached_addresses,
            sentinel: &sentinel_addresses,
            http: &http_addresses,
            tls: &tls_addresses,
        };
        let _ = ringfort_cli::print::print(&banner(settings, places));
        wait_for_stop(&shared, &mut signals, logs.as_ref()).await;
        // First, so that load balancers stop sending clients here.
        shared.lifecycle.set_state(ServingState::Stopping);
        let mut is_orderly = !shared.lifecycle.shutdown_requested().is_some_and(|how| how.now);
        if is_orderly {
            is_orderly = signals.unless_caught(await_successor(&shared)).await.is_some();
        }
        end(accepting).await;
        drop(handshake_thread);
        if is_orderly {
            tokio::select! {
                () = async {
                    hand_over(&shared).await;
                    drain_clients(&workers).await;
                } => {}
                () = signals.caught() => tracing::info!("{SECOND_SIGNAL}"),
            }
        }
        end(peer_tasks).await;
        Ok::<(), AnyError>(())
    })?;
    workers.stop();
    node.close();
    drop(admin);
    tracing::info!("stopped");
    match shared.lifecycle.failure() {
        None => Ok(()),
        Some(failure) if failure.is_rejection => Err(Rejected(failure.reason).into()),
        Some(failure) => Err(failure.reason.into()),
    }
}

/// Fails, before the data directory is changed, if its cluster still has a node of a release that cannot run beside this one.
async fn check_for_old_peers(startup: &Startup, ports: &ReservedPorts) -> Result<(), AnyError> {
    let stored = recovery::peek(startup).filter(|it| it.1.is_too_old());
    let Some((me, topology)) = stored.filter(|_| !ports.peers.is_empty()) else {
        return Ok(());
    };
    let security = security(&startup.cluster, &ports.peer_addresses()?)?;
    let home = Arc::new(LocalNode::new(me, security, PeerTiming::default()));
    home.set_cluster(topology.cluster_id);
    let checked = old_data::check_peers(&home, me, &topology).await;
    checked.map_err(|error| Rejected(error.to_string()).into())
}

/// Caps `maxclients` by the open-file limit, so that the log always gets a descriptor.
pub fn fit_clients(settings: &Settings) -> Result<(), AnyError> {
    let room = open_files::room_for_clients(settings.startup().workers);
    let limit = open_files::limit_now();
    if room == 0 {
        let error = format!("the open-file limit of {limit} is too low for this node: raise the limit ('ulimit -n'), or lower workers");
        return Err(error.into());
    }
    let room = u32::try_from(room).unwrap_or(u32::MAX);
    let wanted = settings.bound_clients(room);
    if room < wanted {
        tracing::warn!("maxclients is {room}, not {wanted}, because the open-file limit is {limit}; raise the limit ('ulimit -n', or LimitNOFILE in systemd)");
    }
    Ok(())
}

async fn end(tasks: Vec<tokio::task::JoinHandle<()>>) {
    for task in tasks {
        task.abort();
        let _ = task.await;
    }
}

/// Finds or forms the node's cluster.
async fn join_cluster(
    directory: &Arc<recovery::Directory>,
    startup: &Startup,
    identity: &Identity,
    ports: &ReservedPorts,
    early: &Arc<StartingNode>,
) -> Result<Membership, AnyError> {
    let mut described = described_node(directory.node_id, startup, identity, ports.peer_port());
    let mut announced = announced_host(&startup.cluster, identity).1;
    let known = directory.topology()?;
    // An address at which peers have reached this node before is no longer a guess.
    let others_know = known.as_ref().filter(|known| known.nodes.len() > 1);
    let before = others_know.and_then(|known| known.nodes.get(&directory.node_id));
    if let (Announced::Guessed, Some(node)) = (announced, before) {
        if is_kept(&node.host) {
            described.host.clone_from(&node.host);
            announced = Announced::Settled;
        }
    }
    let removed = known
        .as_ref()
        .and_then(|known| removal(known, directory.node_id));
    if let Some(why) = removed {
        return Err(Rejected(why).into());
    }
    let security = security(&startup.cluster, &ports.peer_addresses()?)?;
    let gate = PasswordGate::new(early, known.clone(), configured_login(early.settings()));
    let home = LocalNode::new(directory.node_id, security, PeerTiming::default());
    let home = Arc::new(home.with_gate(gate));
    home.announces(announced);
    if ports.peers.is_empty() {
        // Without a peer port, the node forms and manages a cluster of one.
        let setup = setup(described.clone(), &startup.cluster, Vec::new())?;
        let topology = match known {
            Some(topology) => topology,
            None => recovery::found_alone(directory, described, startup)?,
        };
        return Ok(Membership {
            topology,
            home,
            setup,
            announcing: None,
        });
    }
    // Before this process acts as a member, or becomes one.
    if let Some(member) = before {
        if node_at(&home, &member.peer_address())
            .await
            .is_ok_and(|it| it == member.id)
        {
            return Err(Rejected(BootstrapError::Twin(member.id).to_string()).into());
        }
    } else if known.is_none() && !startup.cluster.join.is_empty() && announced == Announced::Settled
    {
        let address = described.peer_address();
        if let Ok(other) = node_at(&home, &address).await {
            return Err(format!("node {other} already runs at {address}, which this node would announce: correct --announce-host").into());
        }
    }
    let mut stored = match &directory.state.state().bootstrap[..] {
        [] => Stored::default(),
        bytes => Stored::decode(bytes)?,
    };
    let mut others = Vec::new();
    if let Some(topology) = &known {
        stored.cluster_id = Some(topology.cluster_id);
        others = peers_of(topology, directory.node_id);
    }
    let others = others.into_iter().map(|(_, address)| address).collect();
    let setup = setup(described.clone(), &startup.cluster, others)?;
    let keeper = directory.state.clone();
    let (founder, at) = (directory.clone(), startup.clone());
    let found_by = home.clone();
    let checks_change = directory.changes_durability()
        && !durability_change::is_forced(startup)
        && !ringfort_node::planted!(DurabilityChangeUnchecked);
    if checks_change {
        early.waits("checking that the cluster can do without this node's replicas, because its durability changes");
    }
    let early = early.clone();
    let hinted = Cell::new(false);
    let formation = Formation {
        home: home.clone(),
        setup: setup.clone(),
        stored,
        store: Box::new(move |stored| {
            let bytes = stored.encode().map_err(|error| error.to_string())?;
            let kept = keeper.change(|state| state.bootstrap = bytes);
            kept.map_err(|error| error.to_string())
        }),
        found: Box::new(move |founding| {
            let host = found_by.found_host().unwrap_or(described.host);
            let described = Described { host, ..described };
            let founded = recovery::found(&founder, described, founding, &at);
            founded
                .map(|topology| topology.cluster_id)
                .map_err(|error| error.to_string())
        }),
        waits: Box::new(move |why| {
            early.waits(why);
            if !hinted.replace(true) {
                log_kubernetes_hint();
            }
        }),
    };
    let formed = form(formation, &ports.peers, startup.tcp_backlog).await?;
    let (topology, announcing) = match formed {
        Formed::Founded(_) => (directory.topology()?, None),
        Formed::Joined(topology) => (Some(*topology), None),
        Formed::Member(announcing) if checks_change => {
            let checked = durability_change::check(*announcing, &home, directory.node_id, startup);
            (Some(checked.await?), None)
        }
        Formed::Member(announcing) => match known {
            Some(topology) => (Some(topology), Some(announcing)),
            // It was admitted, but stopped before it stored the topology.
            None => (await_topology(*announcing).await?, None),
        },
    };
    let topology = topology.ok_or("the cluster has no topology")?;
    Ok(Membership {
        topology,
        home,
        setup,
        announcing,
    })
}

/// Logs the two usual reasons why the pods of a StatefulSet do not find each other.
fn log_kubernetes_hint() {
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        tracing::warn!(
            "in Kubernetes, set `podManagementPolicy: Parallel` on the StatefulSet and `publishNotReadyAddresses: true` \
             on its headless Service; otherwise the other pods do not start or resolve until this one is ready"
        );
    }
}

async fn await_topology(announcing: Announcing) -> Result<Option<Topology>, AnyError> {
    let tasks = tokio::task::LocalSet::new();
    let topology = tasks.run_until(announcing.announce()).await?;
    Ok(topology.map(|topology| *topology))
}

/// Starts accepting peer connections.
fn accept_peers(
    sockets: Vec<TcpListener>,
    backlog: u32,
    home: Arc<LocalNode>,
    workers: &[ArrivalSender],
) -> Vec<tokio::task::JoinHandle<()>> {
    let count = workers.len() as u16;
    let accept = |socket: TcpListener| {
        let (home, workers) = (home.clone(), workers.to_vec());
        tokio::spawn(async move {
            let hand_over = move |worker: u16, node| {
                // If the worker's queue is full, the dialer retries.
                let _ = workers[usize::from(worker)].try_send(Arrival::Node(Box::new(node)));
            };
            let peer_tasks = async {
                listen(&socket, backlog)?;
                accept_loop(socket, home, count, hand_over).await
            };
            if let Err(error) = peer_tasks.await {
                tracing::error!(%error, "cannot accept connections on the peer port");
            }
        })
    };
    sockets.into_iter().map(accept).collect()
}

fn identity(
    settings: &Settings,
    listeners: Vec<SocketAddr>,
    cluster_listeners: Vec<SocketAddr>,
) -> Result<Identity, AnyError> {
    Ok(Identity {
        run_id: process::random_id()?,
        replication_id: process::random_id()?,
        process_id: std::process::id(),
        started: steady_clock(),
        os: process::os(),
        executable: process::executable(),
        config_file: settings
            .file()
            .map(|path| path.display().to_string())
            .unwrap_or_default(),
        listeners,
        cluster_listeners,
    })
}

async fn wait_for_stop(shared: &Shared, signals: &mut StopSignals, logs: Option<&LogControl>) {
    let mut level = tokio::time::interval(std::time::Duration::from_secs(1));
    loop {
        tokio::select! {
            () = signals.caught() => {
                shared.busy_scripts.stop_after(SCRIPT_GRACE);
                stop_when_safe(shared, signals).await;
            }
            () = shared.lifecycle.stop.notified() => shared.busy_scripts.stop_after(SCRIPT_GRACE),
            _ = level.tick() => if let Some(logs) = logs {
                logs.set_level(shared.settings.live().log_level);
            },
        }
        if shared.lifecycle.shutdown_requested().is_some() {
            tracing::info!("stopping");
            service_manager::notify(STOPS);
            return;
        }
    }
}

/// Requests the shutdown once no quorum depends on this node, or at the next signal or SHUTDOWN NOW.
async fn stop_when_safe(shared: &Shared, signals: &mut StopSignals) {
    let _timeout = ExtendedTimeout::begin();
    let now = tokio::select! {
        () = await_safe_stop(shared) => false,
        () = signals.caught() => {
            tracing::info!("{SECOND_SIGNAL}");
            true
        }
        () = shared.lifecycle.stop.notified() => return,
    };
    shared.lifecycle.shut_down(Shutdown {
        now,
        ..Shutdown::default()
    });
}
