//! The Sentinel ports: their replies, their login, and the choice of a master through failures.

use std::collections::BTreeMap;
use std::io::{BufRead, Write};

use rustix::process::{kill_process, Pid, Signal};

use crate::support::cluster::{until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

const ADDRESS: &str = "SENTINEL get-master-addr-by-name mymaster";

/// The next reply: the headers of its aggregates and its values, separated by spaces.
fn read(client: &mut TestConnection) -> String {
    let mut line = String::new();
    client.0.read_line(&mut line).expect("a reply");
    let line = line.trim_end();
    let count: usize = line.get(1..).and_then(|it| it.parse().ok()).unwrap_or(0);
    let elements = match line.chars().next() {
        Some('$') if line != "$-1" => {
            let mut text = String::new();
            while text.len() < count + 2 {
                assert!(client.0.read_line(&mut text).expect("its text") > 0);
            }
            return text.trim_end().into();
        }
        Some('*' | '>') => count,
        Some('%') => count * 2,
        _ => 0,
    };
    (0..elements).fold(line.into(), |all: String, _| all + " " + &read(client))
}

fn ask(client: &mut TestConnection, command: &str) -> String {
    let line = format!("{command}\r\n");
    let sent = client.0.get_mut().write_all(line.as_bytes());
    sent.expect("the node listens");
    read(client)
}

#[test]
fn a_sentinel_port_needs_a_login_and_replies_as_redis_does() {
    let port = free_port();
    let flags = format!(
        "--sentinel-port {port} --sentinel-master-name shop --requirepass secret \
         --announce-host db.example --announce-port 7000"
    );
    let node = NodeProcess::start(&flags.split(' ').collect::<Vec<_>>());
    let mut data = node.connect();
    assert_eq!(ask(&mut data, "AUTH secret"), "+OK");
    assert_eq!(ask(&mut data, "ACL SETUSER app on >pass"), "+OK");
    let mut client = connect_to(port);
    for command in ["SENTINEL masters", "SUBSCRIBE a", "INFO", "ROLE", "PING"] {
        assert!(
            ask(&mut client, command).starts_with("-NOAUTH"),
            "{command}"
        );
    }
    assert!(ask(&mut client, "AUTH wrong").starts_with("-WRONGPASS"));
    assert_eq!(ask(&mut client, "AUTH secret"), "+OK");
    until("it names itself", || {
        ask(&mut client, "SENTINEL get-master-addr-by-name shop") == "*2 db.example 7000"
    });
    for (command, start) in [
        (ADDRESS, "*-1"),
        ("ROLE", "*2 sentinel *1 shop"),
        ("CLIENT SETINFO lib-name test", "+OK"),
        ("CLIENT TRACKING ON OPTIN", "+OK"),
        ("CLIENT TRACKING MAYBE", "-ERR syntax"),
        ("CLIENT NO-EVICT ON", "+OK"),
        ("CLIENT KILL ID 1", "-ERR a Sentinel port supports only"),
        ("GET a", "-ERR unknown command 'GET'"),
        ("SHUTDOWN", "-ERR unknown command"),
        ("SENTINEL", "-ERR wrong number of arguments for 'sentinel' "),
        ("SENTINEL master", "-ERR wrong number of arguments"),
        ("SENTINEL master x", "-ERR No such master with that name"),
        ("SENTINEL x", "-ERR unknown subcommand 'x'."),
        (
            "SENTINEL masters",
            "*1 *40 name shop ip db.example port 7000",
        ),
        ("SENTINEL slaves shop", "*0"),
        ("SENTINEL failover shop", "-NOGOODSLAVE"),
        ("INFO sentinel", "# Sentinel\r\nsentinel_masters:1\r\n"),
        ("PSUBSCRIBE *", "*3 psubscribe * :1"),
        ("PING", "*2 pong "),
        ("ROLE", "-ERR Can't execute 'role'"),
        ("PUNSUBSCRIBE", "*3 punsubscribe * :0"),
        ("UNSUBSCRIBE", "*3 unsubscribe $-1 :0"),
        ("HELLO 3 AUTH app pass", "%6 server redis"),
        (ADDRESS, "_"),
        ("SENTINEL master shop", "%20 name shop"),
        ("SENTINEL failover shop", "-NOPERM"),
        ("SUBSCRIBE +switch-master", ">3 subscribe +switch-master :1"),
    ] {
        let reply = ask(&mut client, command);
        assert!(reply.starts_with(start), "{command}: {reply}");
    }
    assert_eq!(ask(&mut data, "ACL DELUSER app"), ":1");
    // The deletion itself wakes the subscriber's task, which closes the connection.
    assert_eq!(read(&mut client), "");
}

#[test]
fn without_sentinel_auth_anyone_may_ask_but_not_fail_over() {
    let port = free_port();
    let flags = format!("--sentinel-port {port} --requirepass secret --sentinel-auth no");
    let node = NodeProcess::start(&flags.split(' ').collect::<Vec<_>>());
    let (mut client, address) = (connect_to(port), format!("*2 127.0.0.1 {}", node.port));
    until("it names itself", || ask(&mut client, ADDRESS) == address);
    assert!(ask(&mut client, "HELLO 3").contains("mode sentinel"));
    assert!(ask(&mut client, "AUTH wrong").starts_with("-WRONGPASS"));
    assert!(ask(&mut client, "SENTINEL failover mymaster").starts_with("-NOPERM"));
    assert_eq!(ask(&mut client, "AUTH secret"), "+OK");
    assert!(ask(&mut client, "SENTINEL failover mymaster").starts_with("-NOGOODSLAVE"));
    assert!(ask(&mut node.connect(), "GET a").starts_with("-NOAUTH"));
}

struct Sentinels {
    cluster: TestCluster,
    ports: [u16; 3],
}

impl Sentinels {
    fn start_node(&mut self, at: usize) {
        let port = self.ports[at].to_string();
        (self.cluster).start_node_with(at, &[("--sentinel-port", &port)]);
    }

    fn ask(&self, at: usize, command: &str) -> String {
        ask(&mut connect_to(self.ports[at]), command)
    }

    fn signal(&self, at: usize, signal: Signal) {
        let node = self.cluster.members[at].node.as_ref().expect("it runs");
        kill_process(Pid::from_child(&node.process), signal).expect("it is our child");
    }

    /// The master, once these nodes agree that it is one of them, and have the matching roles.
    fn master_of(&self, nodes: &[usize]) -> usize {
        let port = |at: usize| self.cluster.members[at].port;
        let address = |at: &usize| (format!("*2 127.0.0.1 {}", port(*at)), *at);
        let by_address: BTreeMap<String, usize> = nodes.iter().map(address).collect();
        let mut master = None;
        until("the nodes agree on a master", || {
            let address = self.ask(nodes[0], ADDRESS);
            master = by_address.get(&address).copied();
            let agrees = |at: &usize, master: usize| {
                let role = match *at == master {
                    true => format!("*3 master :0 *{}", nodes.len() - 1),
                    false => format!("*5 slave 127.0.0.1 :{} connected :0", port(master)),
                };
                self.ask(*at, ADDRESS) == address
                    && ask(&mut connect_to(port(*at)), "ROLE").starts_with(&role)
            };
            master.is_some_and(|master| nodes.iter().all(|at| agrees(at, master)))
        });
        master.expect("they agree")
    }
}

fn all_but(node: usize) -> Vec<usize> {
    (0..3).filter(|at| *at != node).collect()
}

#[test]
fn the_nodes_name_one_live_master_through_a_stop_a_kill_and_a_loss_of_the_majority() {
    let mut all = Sentinels {
        cluster: TestCluster::stopped(),
        ports: [free_port(), free_port(), free_port()],
    };
    (0..3).for_each(|at| all.start_node(at));
    until("the cluster is whole", || all.cluster.is_whole());
    until("all nodes are listed", || {
        (0..3).all(|at| {
            let master = all.ask(at, "SENTINEL master mymaster");
            master.contains(" num-slaves 2 num-other-sentinels 2 quorum 2 ")
        })
    });
    let first = all.master_of(&[0, 1, 2]);
    let listed = all.ask(first, "SENTINEL sentinels mymaster");
    for at in all_but(first) {
        assert!(
            listed.contains(&format!(" port {} ", all.ports[at])),
            "{listed}"
        );
        assert_eq!(all.cluster.ask(at, &["SET", "a replica", "writes"]), "+OK");
    }

    let subscribe = |at: usize| {
        let mut subscriber = connect_to(all.ports[at]);
        ask(&mut subscriber, "SUBSCRIBE +switch-master");
        subscriber
    };
    let mut subscribers: Vec<_> = (0..3).map(subscribe).collect();
    // On a loaded machine, the master may have changed since.
    let first = all.master_of(&[0, 1, 2]);
    subscribers.remove(first);
    all.signal(first, Signal::TERM);
    let switch = "*3 message +switch-master mymaster 127.0.0.1 ";
    for mut subscriber in subscribers {
        let message = read(&mut subscriber);
        assert!(message.starts_with(switch), "{message}");
    }
    let mut stopped = all.cluster.members[first].node.take().expect("it ran");
    assert!(stopped.process.wait().expect("it ends").success());
    all.master_of(&all_but(first));
    all.start_node(first);
    until("the cluster is whole again", || all.cluster.is_whole());

    let killed = all.master_of(&[0, 1, 2]);
    all.cluster.members[killed].node = None;
    let last = all.master_of(&all_but(killed));
    until("the killed node is listed as down", || {
        (all.ask(last, "SENTINEL replicas mymaster")).contains("s_down,slave")
    });

    all.cluster.members[3 - killed - last].node = None;
    until("a node without a majority closes the connection", || {
        all.ask(last, ADDRESS).is_empty()
    });
}
