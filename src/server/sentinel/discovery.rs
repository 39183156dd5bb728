//! The replies of SENTINEL, ROLE and INFO on a Sentinel port, in the formats of Redis 8.8.

use std::time::Duration;

use ringfort_control_plane::service::DOWN_AFTER;
use ringfort_node::api::shown;
use ringfort_node::membership::sentinel::{Member, Roster};
use ringfort_node::metrics::report::{REDIS_VERSION, RINGFORT_VERSION};
use ringfort_node::os::tasks::poll_until;
use ringfort_node::Shared;
use ringfort_protocol::{Args, Reply};
use ringfort_settings::glob;

/// How long a query waits while the master is being replaced. Many clients give up when no sentinel
/// names one.
const MASTER_WAIT: Duration = Duration::from_secs(1);
const MASTER_POLL: Duration = Duration::from_millis(5);

const NO_SUCH_MASTER: &str = "ERR No such master with that name";

const HELP: &[&str] = &[
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "CKQUORUM <master-name>",
    "    Check that this sentinel can name a master.",
    "FAILOVER <master-name>",
    "    Name another node as the master.",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the host and port of the master.",
    "MASTER <master-name>",
    "    Describe the master.",
    "MASTERS",
    "    The same, as a list.",
    "MYID",
    "    Return the ID of this node.",
    "REPLICAS <master-name>",
    "    Describe the nodes that are not the master.",
    "RESET <pattern>",
    "    Return the number of matching masters. There is nothing to reset.",
    "SENTINELS <master-name>",
    "    Describe the other sentinels.",
    "HELP",
    "    Print this help.",
];

/// A call of SENTINEL.
pub(super) enum Subcommand {
    Query(Query),
    Failover,
}

/// A subcommand that changes nothing.
#[derive(Clone, Copy)]
pub(super) enum Query {
    Address,
    /// GET-MASTER-ADDR-BY-NAME with another name.
    UnknownAddress,
    Master,
    Masters,
    Replicas,
    Sentinels,
    Quorum,
    MyId,
    Reset {
        matches: bool,
    },
    Help,
}

impl Subcommand {
    /// `args` has at least two words. The error is the reply's text.
    pub fn parse(args: &Args, master_name: &str) -> Result<Self, String> {
        let word = String::from_utf8_lossy(args.at(1)).to_ascii_lowercase();
        let (master_name, named) = (master_name.as_bytes(), args.get(2).unwrap_or_default());
        let is_known = named == master_name;
        let if_known = |subcommand| (3, is_known.then_some(subcommand));
        let (arity, subcommand) = match &*word {
            "get-master-addr-by-name" if is_known => if_known(Self::Query(Query::Address)),
            "get-master-addr-by-name" => (3, Some(Self::Query(Query::UnknownAddress))),
            "master" => if_known(Self::Query(Query::Master)),
            "replicas" | "slaves" => if_known(Self::Query(Query::Replicas)),
            "sentinels" => if_known(Self::Query(Query::Sentinels)),
            "ckquorum" => if_known(Self::Query(Query::Quorum)),
            "failover" => if_known(Self::Failover),
            "reset" => {
                let matches = glob::matches(named, master_name);
                (3, Some(Self::Query(Query::Reset { matches })))
            }
            "masters" => (2, Some(Self::Query(Query::Masters))),
            "myid" => (2, Some(Self::Query(Query::MyId))),
            "help" => (2, Some(Self::Query(Query::Help))),
            "config"
            | "debug"
            | "flushconfig"
            | "info-cache"
            | "is-master-down-by-addr"
            | "monitor"
            | "pending-scripts"
            | "remove"
            | "set"
            | "simulate-failure" => {
                return Err(format!(
                    "ERR SENTINEL {} is not supported: ringfort monitors only its own cluster",
                    word.to_ascii_uppercase()
                ));
            }
            _ => {
                let word = shown(&args.at(1)[..args.at(1).len().min(128)]);
                return Err(format!(
                    "ERR unknown subcommand '{word}'. Try SENTINEL HELP."
                ));
            }
        };
        if args.len() != arity {
            return Err(format!(
                "ERR wrong number of arguments for 'sentinel|{word}' command"
            ));
        }
        subcommand.ok_or_else(|| NO_SUCH_MASTER.into())
    }
}

impl Query {
    pub fn names_master(self) -> bool {
        matches!(self, Self::Address | Self::Master | Self::Masters)
    }
}

/// Waits, up to a timeout, until there is a master that this node can vouch for, or it is cut off.
pub(super) async fn await_master(shared: &Shared) {
    let is_over =
        || (Discovery::now(shared, false).is_master_ready || shared.is_cut_off()).then_some(());
    poll_until(MASTER_WAIT, MASTER_POLL, is_over).await;
}

type Fields = Vec<(&'static str, String)>;

/// The cluster at one moment, for one client.
pub(super) struct Discovery<'a> {
    shared: &'a Shared,
    roster: Roster,
    /// Before the first choice this node stands in, and is shown as down.
    master: Option<Member>,
    pub is_master_ready: bool,
    is_tls: bool,
}

impl<'a> Discovery<'a> {
    pub fn now(shared: &'a Shared, is_tls: bool) -> Self {
        let roster = shared.roster();
        let chosen = roster.master();
        // The links of a killed node close before the next probe fails.
        let is_confirmed = |master: &Member| {
            shared.reaches(master.id) && shared.sentinel_master.is_confirmed(master.id)
        };
        Self {
            shared,
            is_master_ready: chosen.as_ref().is_some_and(is_confirmed),
            master: chosen.or_else(|| roster.own()),
            roster,
            is_tls,
        }
    }

    pub fn answer(&self, query: Query, reply: &mut Reply) {
        match query {
            Query::Address => match self.master.as_ref().map(|it| it.address(self.is_tls)) {
                Some((host, port)) => {
                    reply.array(2);
                    reply.bulk(host.as_bytes());
                    reply.bulk_int(port.into());
                }
                // This node was removed from its cluster.
                None => reply.null_array(),
            },
            Query::UnknownAddress => reply.null_array(),
            Query::Master => match &self.master {
                Some(master) => write_fields(&self.master_fields(master), reply),
                None => reply.error(NO_SUCH_MASTER),
            },
            Query::Masters => {
                write_list(self.master.iter().map(|it| self.master_fields(it)), reply)
            }
            Query::Replicas => {
                write_list(self.replicas().map(|it| self.replica_fields(&it)), reply)
            }
            Query::Sentinels => {
                write_list(self.sentinels().map(|it| self.sentinel_fields(&it)), reply)
            }
            Query::Quorum => self.write_quorum(reply),
            Query::MyId => reply.bulk(self.shared.node_id().to_string().as_bytes()),
            Query::Reset { matches } => reply.int(matches.into()),
            Query::Help => {
                reply.array(HELP.len());
                HELP.iter().for_each(|line| reply.simple(line));
            }
        }
    }

    pub fn write_role(&self, reply: &mut Reply) {
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(1);
        reply.bulk(self.name().as_bytes());
    }

    pub fn write_info(&self, args: &Args, reply: &mut Reply) {
        let is_wanted = |section: &str| {
            let names = [section, "all", "default", "everything"];
            let is_named = |arg: &[u8]| {
                names
                    .iter()
                    .any(|it| arg.eq_ignore_ascii_case(it.as_bytes()))
            };
            args.len() == 1 || args.from(1).any(is_named)
        };
        let mut sections = Vec::new();
        if is_wanted("server") {
            sections.push(format!(
                "# Server\r\nredis_version:{REDIS_VERSION}\r\nringfort_version:{RINGFORT_VERSION}\r\n\
                 redis_mode:sentinel\r\nprocess_id:{}\r\nrun_id:{}\r\ntcp_port:{}\r\n",
                self.shared.identity.process_id,
                self.shared.node_id(),
                self.shared.settings.startup().sentinel.port,
            ));
        }
        if is_wanted("sentinel") {
            sections.push(self.sentinel_section());
        }
        // Unlike a data node, a Redis sentinel sends no verbatim string in RESP3.
        reply.bulk(sections.join("\r\n").as_bytes());
    }

    fn sentinel_section(&self) -> String {
        let mut text = format!(
            "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\n\
             sentinel_total_tilt:0\r\nsentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\n\
             sentinel_simulate_failure_flags:0\r\n",
            u8::from(self.master.is_some())
        );
        if let Some((host, port)) = self.master.as_ref().map(|it| it.address(self.is_tls)) {
            text += &format!(
                "master0:name={},status={},address={host}:{port},slaves={},sentinels={}\r\n",
                self.name(),
                if self.is_master_ready { "ok" } else { "sdown" },
                self.replicas().count(),
                self.sentinels().count() + 1,
            );
        }
        text
    }

    fn write_quorum(&self, reply: &mut Reply) {
        let others = self
            .sentinels()
            .filter(|it| self.shared.is_up_for_sentinel(it.id));
        let usable = others.count() + 1;
        match self.is_master_ready {
            true => reply.simple(&format!(
                "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
            )),
            false => reply.error(&format!(
                "NOQUORUM {usable} usable Sentinels. This node knows no master that reaches a majority of the cluster"
            )),
        }
    }

    fn name(&self) -> &str {
        &self.shared.settings.startup().sentinel.master_name
    }

    fn replicas(&self) -> impl Iterator<Item = Member> + '_ {
        let master = self.master.as_ref().map(|master| master.id);
        self.roster
            .members()
            .filter(move |it| Some(it.id) != master)
    }

    /// The other nodes whose Sentinel port this client can use.
    fn sentinels(&self) -> impl Iterator<Item = Member> + '_ {
        let (me, is_tls) = (self.shared.node_id(), self.is_tls);
        let members = self.roster.members();
        members.filter(move |it| it.id != me && it.sentinel_port(is_tls).is_some())
    }

    fn master_fields(&self, master: &Member) -> Fields {
        let (name, (_, port)) = (self.name().into(), master.address(self.is_tls));
        let mut fields = instance(name, master, port, "master", self.is_master_ready);
        let others = self.sentinels().count();
        fields.extend([
            ("info-refresh", "0".into()),
            ("role-reported", "master".into()),
            ("role-reported-time", "0".into()),
            ("config-epoch", self.roster.config_epoch().to_string()),
            ("num-slaves", self.replicas().count().to_string()),
            ("num-other-sentinels", others.to_string()),
            ("quorum", (others.div_ceil(2) + 1).to_string()),
            ("failover-timeout", "180000".into()),
            ("parallel-syncs", "1".into()),
        ]);
        fields
    }

    fn replica_fields(&self, replica: &Member) -> Fields {
        let ((host, port), is_up) = (
            replica.address(self.is_tls),
            self.shared.is_up_for_sentinel(replica.id),
        );
        let name = replica_name(&host, port);
        let mut fields = instance(name, replica, port, "slave", is_up);
        let master = self.master.as_ref().map(|it| it.address(self.is_tls));
        let (master_host, master_port) = master.unwrap_or(("?".into(), 0));
        fields.extend([
            ("info-refresh", "0".into()),
            ("role-reported", "slave".into()),
            ("role-reported-time", "0".into()),
            ("master-link-down-time", "0".into()),
            (
                "master-link-status",
                if is_up { "ok" } else { "err" }.into(),
            ),
            ("master-host", master_host),
            ("master-port", master_port.to_string()),
            ("slave-priority", "100".into()),
            ("slave-repl-offset", "0".into()),
            ("replica-announced", "1".into()),
        ]);
        fields
    }

    fn sentinel_fields(&self, other: &Member) -> Fields {
        let port = other.sentinel_port(self.is_tls).unwrap_or_default();
        let is_up = self.shared.is_up_for_sentinel(other.id);
        let mut fields = instance(other.id.to_string(), other, port, "sentinel", is_up);
        fields.extend([
            ("last-hello-message", "0".into()),
            ("voted-leader", "?".into()),
            ("voted-leader-epoch", "0".into()),
        ]);
        fields
    }
}

pub(super) fn replica_name(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// The fields that masters, replicas and sentinels have in common.
fn instance(name: String, member: &Member, port: u16, role: &str, is_up: bool) -> Fields {
    let flags = match is_up {
        true => role.into(),
        false => format!("s_down,{role},disconnected"),
    };
    vec![
        ("name", name),
        ("ip", member.host.clone()),
        ("port", port.to_string()),
        ("runid", member.id.to_string()),
        ("flags", flags),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
        ("last-ping-sent", "0".into()),
        ("last-ok-ping-reply", "0".into()),
        ("last-ping-reply", "0".into()),
        (
            "down-after-milliseconds",
            DOWN_AFTER.as_millis().to_string(),
        ),
    ]
}

fn write_fields(fields: &Fields, reply: &mut Reply) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn write_list(instances: impl Iterator<Item = Fields>, reply: &mut Reply) {
    let instances: Vec<Fields> = instances.collect();
    reply.array(instances.len());
    instances.iter().for_each(|it| write_fields(it, reply));
}
