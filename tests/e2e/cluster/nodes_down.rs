//! What three nodes tell cluster-aware clients, load balancers and Prometheus: while all are there, while one is down, full, paused or
//! blocked by a script, and without a majority.

use std::io::{BufRead, Write};
use std::time::Duration;

use crate::support::cluster::{ask, page, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;
use rustix::process::{kill_process, Pid, Signal};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
/// A message on its way from another node has come by then.
const ON_ITS_WAY: Duration = Duration::from_millis(500);

#[test]
fn clients_load_balancers_and_metrics_are_told_how_the_cluster_is() {
    let mut cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    a_change_of_functions_may_be_sent_to_every_node(&cluster);
    an_event_reaches_one_subscriber_by_the_cluster_port(&cluster);
    bulk_writes_cost_no_leader(&cluster);
    for at in 0..3 {
        assert_eq!(
            page_of(&cluster, at, "/readyz").map(|page| page.0),
            Some(200)
        );
    }

    until("no copy is behind", || {
        (0..3).all(|at| metric_of(&cluster, at, "ringfort_copies_behind") == "0")
    });
    let disk = |name| metric(&cluster, name).parse().unwrap_or(0.0);
    let (size, free): (f64, f64) = (
        disk("ringfort_disk_size_bytes"),
        disk("ringfort_disk_free_bytes"),
    );
    assert!(0.0 < free && free < size, "{free} of {size} bytes are free");

    cluster.members[2].node = None; // SIGKILL
    until("clients see that one node is down", || {
        let nodes = ask(&mut by_cluster_port(&cluster, 0), &["CLUSTER", "NODES"]);
        nodes.contains(" master,fail - ")
    });
    until("the metrics tell of it", || {
        metric(&cluster, "ringfort_nodes_down") == "1"
    });
    until("the two others lead all shards", || {
        metric(&cluster, "ringfort_shards_without_leader") == "0"
    });
    until("they miss its copies", || {
        (0..2).any(|at| metric_of(&cluster, at, "ringfort_copies_behind") != "0")
    });
    assert_eq!(
        page_of(&cluster, 0, "/readyz").map(|page| page.0),
        Some(200)
    );

    cluster.members[1].node = None;
    until("a load balancer takes the last one out", || {
        let page = page_of(&cluster, 0, "/readyz");
        page.is_some_and(|(status, why)| status == 503 && why.contains("8 of 8 shards"))
    });
    assert_eq!(metric(&cluster, "ringfort_ready"), "0");
    cluster.start_node_with(1, &[]);
    until("it is taken in again", || {
        page_of(&cluster, 0, "/readyz").map(|page| page.0) == Some(200)
    });
}

/// `status --check`, the log and `/readyz` said that all was well while writes got OOM, and `status` hung during a script.
#[test]
fn what_clients_suffer_from_is_named_and_clears() {
    let cluster = TestCluster::start_with(&[("--script-instructions-max", "100000000000")]);
    until("the cluster is whole", || cluster.is_whole());
    full_nodes_are_named(&cluster);
    a_paused_node_is_named(&cluster);
    a_writing_script_is_named(&cluster);
}

fn full_nodes_are_named(cluster: &TestCluster) {
    let limit =
        |at, bytes| cluster.ask(at, &["CONFIG", "SET", "SCOPE", "NODE", "maxmemory", bytes]);
    let named = |at: usize| format!(":{}) refuses writes with OOM", cluster.members[at].port);
    assert_eq!(limit(0, "1"), "+OK");
    assert!(cluster.ask(0, &["SET", "k", "v"]).starts_with("-OOM"));
    until("the full node is out of the balancer", || {
        readiness(cluster) == [503, 200, 200]
    });
    until("another node names it", || {
        let (code, text) = status(cluster, &[1]);
        code == Some(1) && text.contains(&named(0)) && text.contains("Raise maxmemory")
    });
    until("the dashboard shows it", || {
        let dashboard = page_of(cluster, 0, "/v1/dashboard").unwrap_or_default();
        dashboard.1.contains("refuses writes with OOM")
    });
    assert_eq!(metric(cluster, "ringfort_problem{kind=\"maxmemory\"}"), "1");
    assert_eq!(
        page_of(cluster, 0, "/healthz").map(|page| page.0),
        Some(200)
    );

    assert_eq!([limit(1, "1"), limit(2, "1")], ["+OK"; 2]);
    until("all are full, and all stay in the balancer", || {
        let problems = cluster.view(0)["problems"].to_string();
        (0..3).all(|at| problems.contains(&named(at))) && readiness(cluster) == [200; 3]
    });
    assert_eq!([0, 1, 2].map(|at| limit(at, "0")), ["+OK"; 3]);
    until("the problem has cleared", || cluster.is_whole());
}

fn a_paused_node_is_named(cluster: &TestCluster) {
    let node = |at: usize| cluster.members[at].node.as_ref().expect("it runs");
    let paused = Pid::from_child(&node(2).process);
    let named = format!(":{})", cluster.members[2].port);
    kill_process(paused, Signal::STOP).expect("it is there");
    until("status names it, though it is asked first", || {
        let (code, text) = status(cluster, &[2, 0]);
        code == Some(1) && text.contains(&format!("{named} is down: its machine accepts"))
    });
    until("the log warns of it", || {
        logged(node(0), "WARN", &format!("{named} as down")) > 0
    });
    kill_process(paused, Signal::CONT).expect("it is there");
    until("the cluster is whole again", || cluster.is_whole());
    until(
        "the log says that the memory is no problem any more",
        || logged(node(0), "INFO", "resolved: this node refuses writes") == 1,
    );
    assert_eq!(logged(node(0), "WARN", "this node refuses writes"), 1);
}

/// The script outlives the test.
fn a_writing_script_is_named(cluster: &TestCluster) {
    let script = "redis.call('set', KEYS[1], 1) while true do end";
    let sha = cluster.ask(0, &["SCRIPT", "LOAD", script]);
    let mut client = connect_to(cluster.members[0].port);
    write!(client.0.get_mut(), "EVALSHA {sha} 1 a\r\n").expect("the node listens");
    // The script never ends, so an answer that waited for a worker would never come.
    for at in 0..3 {
        until("every node names the script", || {
            let (code, text) = status(cluster, &[at]);
            code == Some(1) && text.contains(&format!("running the script {sha}"))
        });
        assert_eq!(
            page_of(cluster, at, "/healthz").map(|page| page.0),
            Some(200)
        );
    }
}

/// The exit code and the output of `status --check`, given these nodes.
fn status(cluster: &TestCluster, nodes: &[usize]) -> (Option<i32>, String) {
    let address = |at: &usize| format!("127.0.0.1:{}", cluster.members[*at].http_port);
    let addresses: Vec<String> = nodes.iter().map(address).collect();
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_ringfort"))
        .args(["status", "--check", "--http", &addresses.join(",")])
        .output()
        .expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), text)
}

fn readiness(cluster: &TestCluster) -> [u16; 3] {
    [0, 1, 2].map(|at| page_of(cluster, at, "/readyz").unwrap_or_default().0)
}

fn logged(node: &NodeProcess, level: &str, text: &str) -> usize {
    let log = node.log();
    let is_it = |line: &&str| line.contains(level) && line.contains(text);
    log.lines().filter(is_it).count()
}

#[test]
fn a_node_alone_is_ready_as_soon_as_it_answers() {
    let port = free_port();
    let node = NodeProcess::start(&["--http-port", &port.to_string()]);
    assert_eq!(ask(&mut node.connect(), &["PING"]), "+PONG");
    assert_eq!(page(port, "/readyz"), Some((200, "ready\n".into())));
}

/// Balancers went on sending clients to it.
#[test]
fn a_node_that_was_told_to_stop_is_not_ready_while_it_ends_what_it_has_begun() {
    let port = free_port();
    let node = NodeProcess::start(&["--http-port", &port.to_string()]);
    let mut client = node.connect();
    let script =
        "local n = redis.call('INCR', KEYS[1]) for i = 1, 1e8 do n = n + 1 end return 'done'";
    let asked = format!("EVAL \"{script}\" 1 k\r\n");
    client.0.get_mut().write_all(asked.as_bytes()).unwrap();
    std::thread::sleep(Duration::from_millis(100));
    let id = Pid::from_child(&node.process);
    kill_process(id, Signal::TERM).expect("it is there");
    until("a load balancer takes it out", || {
        page(port, "/readyz").is_some_and(|(status, _)| status == 503)
    });
    let mut reply = String::new();
    client.0.read_line(&mut reply).unwrap();
    assert_eq!(reply, "$4\r\n");
}

fn page_of(cluster: &TestCluster, at: usize, path: &str) -> Option<(u16, String)> {
    page(cluster.members[at].http_port, path)
}

fn by_cluster_port(cluster: &TestCluster, at: usize) -> TestConnection {
    connect_to(cluster.members[at].cluster_port)
}

/// A figure of the first node.
fn metric(cluster: &TestCluster, name: &str) -> String {
    metric_of(cluster, 0, name)
}

fn metric_of(cluster: &TestCluster, at: usize, name: &str) -> String {
    let page = page_of(cluster, at, "/metrics").unwrap_or_default().1;
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value
        .unwrap_or("not there")
        .trim_end_matches(".0")
        .to_string()
}

/// redis-py and Jedis send them to all masters.
fn a_change_of_functions_may_be_sent_to_every_node(cluster: &TestCluster) {
    for (words, reply) in [
        (&["FUNCTION", "LOAD", LIBRARY], "lib"),
        (&["FUNCTION", "DELETE", "lib"], "+OK"),
    ] {
        for at in 0..3 {
            let told = ask(&mut by_cluster_port(cluster, at), words);
            assert_eq!(told, reply, "{words:?} by node {at}");
        }
        let again = ask(&mut by_cluster_port(cluster, 0), words);
        assert!(
            again.starts_with("-ERR"),
            "{words:?} twice by one node: {again}"
        );
    }
}

/// Cluster-aware clients subscribe to events at every node, and would hear each as often as there are nodes.
fn an_event_reaches_one_subscriber_by_the_cluster_port(cluster: &TestCluster) {
    let told = cluster.ask(0, &["CONFIG", "SET", "notify-keyspace-events", "KA"]);
    assert_eq!(told, "+OK");
    let ports = cluster.members.iter();
    let ports = ports.flat_map(|member| [member.cluster_port, member.port]);
    let mut subscribers: Vec<TestConnection> = ports.map(connect_to).collect();
    for subscriber in &mut subscribers {
        let stream = subscriber.0.get_mut();
        stream
            .write_all(b"SUBSCRIBE __keyspace@0__:k\r\n")
            .expect("the node reads");
        stream.set_read_timeout(Some(ON_ITS_WAY)).expect("a socket");
        lines_of(subscriber);
    }
    assert_eq!(cluster.ask(1, &["SET", "k", "v"]), "+OK");
    let heard = subscribers.iter_mut().map(|subscriber| {
        let lines = lines_of(subscriber);
        lines.iter().filter(|line| *line == "set").count()
    });
    let heard: Vec<usize> = heard.collect();
    let (by_cluster, by_plain): (Vec<_>, Vec<_>) =
        heard.chunks(2).map(|pair| (pair[0], pair[1])).unzip();
    assert_eq!(by_plain, [1, 1, 1], "a plain client subscribes at one node");
    assert_eq!(by_cluster.iter().sum::<usize>(), 1, "{by_cluster:?}");
}

/// Heartbeats stood behind megabytes: leaders were replaced, and commands ended with UNKNOWN though no node was lost.
fn bulk_writes_cost_no_leader(cluster: &TestCluster) {
    let node = cluster.members[0].node.as_ref();
    let mut client = node.expect("it runs").connect();
    let mut commands = 0;
    for (count, bytes) in [(1_000, 20_000), (60, 512 << 10)] {
        let value = "v".repeat(bytes);
        for number in 0..count {
            let request = format!("INCR n{number}\r\n*3\r\n$3\r\nSET\r\n$5\r\nk{number:04}\r\n${bytes}\r\n{value}\r\n");
            let sent = client.0.get_mut().write_all(request.as_bytes());
            sent.expect("the node reads on");
            commands += 2;
        }
    }
    for number in 0..commands {
        let mut line = String::new();
        client.0.read_line(&mut line).expect("a reply");
        assert!(!line.starts_with('-'), "reply {number}: {line}");
    }
}

/// All lines that arrive before the read times out.
fn lines_of(connection: &mut TestConnection) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    while connection
        .0
        .read_line(&mut line)
        .is_ok_and(|bytes| bytes > 0)
    {
        lines.push(std::mem::take(&mut line).trim_end().to_string());
    }
    lines
}
