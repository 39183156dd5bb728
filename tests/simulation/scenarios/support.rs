//! The cluster of a scenario, and blocking connections to it. The simulation runs whenever the
//! scenario reads or sleeps.

#[path = "../../e2e/support/requests.rs"]
mod requests;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, BufReader, Read, Write};

use ringfort_cluster::sim::Micros;
use ringfort_cluster::topology::GroupPlacement;
use serde_json::{from_value, json, Value};

use crate::clients::Reply;
use crate::cluster::network_flags;
use crate::isolation::Isolated;
use crate::kernel::{Exit, SocketId};
use crate::plan::{Plan, Sharing, MILLISECOND, SECOND};
use crate::simulation::Simulation;
pub use requests::{ask, has_all_votes, next_reply, page, split_shard, view};

const WAIT_US_MAX: Micros = 120 * SECOND;
const POLL_US: Micros = 100 * MILLISECOND;

thread_local! {
    static SIMULATION: RefCell<Option<&'static mut Simulation>> = const { RefCell::new(None) };
}

/// Runs a scenario with default settings, so three nodes have one group. Like the next two, it must be the
/// whole body of a test. `RINGFORT_SCENARIO_SEED` varies the timing, and prints all events.
pub fn simulated(scenario: fn()) {
    run_each(&[Sharing::Default], 1, scenario);
}

/// For a scenario that needs groups with different leaders: each shard has its own.
pub fn with_separate_groups(scenario: fn()) {
    run_each(&[Sharing::Never], 1, scenario);
}

pub fn both_ways(scenario: fn()) {
    run_each(&[Sharing::Default, Sharing::Never], 1, scenario);
}

/// Like [`simulated`], with six machines instead of four.
pub fn with_six_machines(scenario: fn()) {
    run_each(&[Sharing::Default], 3, scenario);
}

fn run_each(ways: &'static [Sharing], spares: usize, scenario: fn()) {
    let isolated = Isolated::new(move |input| {
        let (way, seed): (usize, Option<u64>) = from_value(input).expect("a run");
        let plan = Plan {
            spares,
            ..Plan::scripted(seed.unwrap_or(1), ways[way])
        };
        SIMULATION.set(Some(Simulation::boot(plan, seed.is_some())));
        scenario();
        Value::Null
    });
    let seed = crate::number("RINGFORT_SCENARIO_SEED");
    for (way, sharing) in ways.iter().enumerate() {
        if let Err(failure) = isolated.run(json!((way, seed)), None) {
            panic!("Sharing::{sharing:?}: {failure}");
        }
    }
}

pub fn shares_groups() -> bool {
    with(|it| it.context.plan.sharing != Sharing::Never)
}

pub fn with<T>(act: impl FnOnce(&mut Simulation) -> T) -> T {
    SIMULATION.with_borrow_mut(|simulation| {
        let simulation = simulation.as_mut().expect("inside `simulated`");
        let result = act(simulation);
        assert_eq!(simulation.context.violation, None);
        result
    })
}

pub fn sleep(duration_us: Micros) {
    with(|it| it.run_for(duration_us));
}

#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = with(|it| it.context.now()) + WAIT_US_MAX;
    while !holds() {
        if with(|it| it.context.now()) >= deadline {
            with(|it| it.log_replicas());
            panic!("timed out waiting until {what}");
        }
        sleep(POLL_US);
    }
}

/// The last digit of a port is the number of its machine.
fn machine_with(port: u16) -> usize {
    usize::from(port % 10)
}

/// Sends a request such as `POST /path`. Returns the status and the body.
pub fn exchange(port: u16, request: &str, body: &str) -> Option<(u16, String)> {
    with(|it| it.http(machine_with(port), port, request, body))
}

pub struct TestConnection(pub BufReader<Stream>);

pub struct Stream {
    socket: SocketId,
    input: VecDeque<u8>,
}

/// Waits until the port is open.
pub fn connect_to(port: u16) -> TestConnection {
    let machine = machine_with(port);
    until("the port is open", || {
        with(|it| it.call(machine, port, &["QUIT"])).is_some()
    });
    connect_now(port)
}

/// For a port that is known to be open, and need not speak RESP.
pub fn connect_now(port: u16) -> TestConnection {
    let socket = with(|it| it.context.connect(machine_with(port), port, None));
    TestConnection(BufReader::new(Stream {
        socket,
        input: VecDeque::new(),
    }))
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            self.input = with(|it| it.wait_for_bytes(self.socket))
                .unwrap_or_default()
                .into();
        }
        self.input.read(into)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        with(|it| it.context.write(self.socket, bytes.into()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        with(|it| it.context.close(self.socket));
    }
}

pub struct ClusterNode {
    pub port: u16,
    pub cluster_port: u16,
    pub http_port: u16,
}

impl ClusterNode {
    pub fn on(machine: usize) -> Self {
        let last_digit = machine as u16;
        Self {
            port: 6380 + last_digit,
            cluster_port: 7380 + last_digit,
            http_port: 8380 + last_digit,
        }
    }
}

pub struct TestCluster {
    pub members: [ClusterNode; 3],
}

/// Flags as on a command line. They replace those that the cluster would choose.
pub type MoreFlags<'a> = &'a [(&'static str, &'a str)];

impl TestCluster {
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    pub fn start_with(flags: MoreFlags) -> Self {
        let cluster = Self::stopped();
        (0..3).for_each(|at| cluster.start_node_with(at, flags));
        cluster
    }

    /// Adds a node on machine 3, and waits until the shards have moved. Also returns the machine that
    /// has no vote in the meta group.
    pub fn start_four(flags: MoreFlags) -> (Self, usize) {
        let cluster = Self::start_with(flags);
        until("the cluster is whole", || cluster.is_whole());
        cluster.start_node_with(3, flags);
        let topology = || with(|it| it.newest_topology()).expect("nodes run");
        let id = |at: usize| with(|it| it.nodes[at].id());
        until("the fourth node has its shards", || {
            topology().holds_data(id(3)) && cluster.is_settled()
        });
        let is_learner = |&at: &usize| !topology().meta.desired.voters.contains(&id(at));
        let learner = (0..4).find(is_learner).expect("three of four vote");
        (cluster, learner)
    }

    /// Every group is on the nodes where it belongs, and there is no problem.
    pub fn is_settled(&self) -> bool {
        let is_settled = |place: &GroupPlacement| {
            let mut desired = place.desired.voters.iter();
            place.is_retired()
                || place.replicas.len() == desired.len()
                    && desired.all(|it| place.replica_on(*it).is_some())
        };
        let topology = with(|it| it.newest_topology());
        topology.is_some_and(|it| it.groups.iter().all(is_settled))
            && self.view(0)["problems"] == json!([])
    }

    pub fn start_in_zones(zones: [&str; 3], flags: MoreFlags) -> Self {
        let cluster = Self::stopped();
        for (at, zone) in zones.into_iter().enumerate() {
            cluster.start_node_with(at, &[flags, &[("--zone", zone)]].concat());
        }
        cluster
    }

    pub fn stopped() -> Self {
        let members = [0, 1, 2].map(ClusterNode::on);
        Self { members }
    }

    /// Starts a node on the disk that it had.
    pub fn start_node_with(&self, at: usize, more: MoreFlags) {
        let (member, mut flags) = (ClusterNode::on(at), network_flags(3, at));
        let numbers = [
            ("port", member.port),
            ("cluster-port", member.cluster_port),
            ("http-port", member.http_port),
            ("shards", 8),
            ("threads", 1),
        ];
        flags.extend(numbers.map(|(name, number)| (name, number.to_string())));
        flags.extend((!shares_groups()).then(|| ("share-groups", "no".into())));
        flags.extend(
            more.iter()
                .map(|(name, value)| (&name[2..], value.to_string())),
        );
        with(|it| it.nodes[at].start_with(flags, &mut it.context));
    }

    pub fn kill(&self, at: usize) {
        with(|it| it.nodes[at].crash(false, &mut it.context));
    }

    pub fn terminate(&self, at: usize) {
        with(|it| it.nodes[at].process.as_mut().expect("it runs").terminate());
    }

    pub fn pause(&self, at: usize) {
        with(|it| it.nodes[at].paused_until = Micros::MAX);
    }

    /// What was sent to the node has arrived by then.
    pub fn resume(&self, at: usize) {
        sleep(MILLISECOND);
        with(|it| it.nodes[at].paused_until = 0);
    }

    pub fn wait_for_exit(&self, at: usize) -> Exit {
        until("the node exits", || {
            with(|it| it.nodes[at].process.is_none())
        });
        with(|it| it.nodes[at].exit.take()).expect("it was not killed")
    }

    /// The log of the machine's current process.
    pub fn log(&self, at: usize) -> String {
        with(|it| it.context.probe.state().logs.get(&at).cloned()).unwrap_or_default()
    }

    /// Waits until the node serves.
    pub fn connect(&self, at: usize) -> TestConnection {
        let port = ClusterNode::on(at).port;
        until("the node serves", || {
            let reply = with(|it| it.call(at, port, &["PING"]));
            reply.as_ref().and_then(Reply::answered).is_some()
        });
        connect_to(port)
    }

    pub fn ask(&self, at: usize, words: &[&str]) -> String {
        ask(&mut self.connect(at), words)
    }

    pub fn view(&self, at: usize) -> Value {
        view(ClusterNode::on(at).http_port)
    }

    /// The value of a series without labels.
    pub fn metric(&self, at: usize, name: &str) -> f64 {
        let (_, text) = page(ClusterNode::on(at).http_port, "/metrics").expect("a page");
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        text.lines().find_map(value).expect(name)
    }

    /// How many shards a node leads, as the next one sees it.
    pub fn leads(&self, at: usize) -> u64 {
        let view = self.view((at + 1) % 3);
        let mut nodes = view["nodes"].as_array().into_iter().flatten();
        let node = nodes.find(|it| it["port"] == self.members[at].port);
        node.and_then(|it| it["leads"].as_u64()).expect("a member")
    }

    /// Waits until a node leads several shards. A sole group has no reason to move, so it is transferred.
    pub fn until_leads(&self, at: usize) {
        let body = json!({ "to": with(|it| it.nodes[at].id()).to_string() }).to_string();
        until("the node leads", || {
            if shares_groups() {
                exchange(
                    self.members[(at + 1) % 3].http_port,
                    "POST /v1/shards/0/transfer",
                    &body,
                );
            }
            self.leads(at) > 1
        });
    }

    /// Every node votes in all 8 shards, and there is no problem.
    pub fn is_whole(&self) -> bool {
        self.has_all_votes(8)
    }

    pub fn has_all_votes(&self, shards: u64) -> bool {
        has_all_votes(&self.view(0), shards)
    }

    /// All replicas must be equal.
    pub fn verify(&self) {
        let (_, body) = exchange(self.members[0].http_port, "POST /v1/verify", "{}").unwrap();
        let result: Value = serde_json::from_str(&body).expect("JSON");
        assert!(result["differ"] == 0 && result["incomplete"] == 0, "{body}");
    }
}

/// Sends inline commands that are separated by semicolons.
pub fn send(client: &mut TestConnection, lines: &str) {
    let lines = lines.replace("; ", "\r\n") + "\r\n";
    client.0.get_mut().write_all(lines.as_bytes()).unwrap();
}

/// Sends a command, and returns the lines and strings of its whole reply, separated by spaces.
pub fn whole(connection: &mut TestConnection, words: &[&str]) -> String {
    let (mut all, mut left) = (vec![ask(connection, words)], 0);
    loop {
        let count = all[all.len() - 1]
            .strip_prefix('*')
            .and_then(|it| it.parse().ok());
        left += count.unwrap_or(0usize);
        if left == 0 {
            return all.join(" ");
        }
        all.push(next_reply(connection));
        left -= 1;
    }
}
