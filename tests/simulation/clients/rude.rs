//! A client that opens connections on every port, puts them in every state, and ignores the replies.
//! Each has a mishap (`mishaps.rs`). Its keys and channels are its own, so the checks of the other
//! workloads must hold.

use std::net::SocketAddrV4;

use ringfort_cluster::sim::SimRng;

use super::{encode, words};
use crate::cluster::{
    host_of, CLUSTER_PORT, CLUSTER_REPLICA_PORT, HTTP_PORT, MEMCACHED_PORT, PLAIN_PORT,
    SENTINEL_PORT,
};
use crate::context::Context;
use crate::kernel;
use crate::network::Owner;

/// What a connection sends. `;` separates commands, and `READS` is a pipeline of GETs. `@a` and `@b` are
/// hash tags of two shards, and `VALUE` has up to 4 KiB.
const RESP_SESSIONS: &[&str] = &[
    "READS;PING;READS",
    "SET rude@a VALUE PX 3000",
    "SET rude@a VALUE PX 3000;READS",
    "MGET rude@a rude@b rude@a;EXISTS rude@a rude@b",
    "INCR rude-count@a;GET rude-count@a;INCR rude-count@b;QUIT",
    "MSET rude-count@a 1 rude-count@b 1;READS;DEL rude-count@a rude-count@b",
    "MULTI;INCR rude-count@a;GET rude@a",
    "MULTI;INCR rude-count@a;INCR rude-count@b;EXEC;READS;PUBLISH rude 1",
    "WATCH rude-count@a rude-count@b;MULTI;COPY rude-count@a rude-count@b REPLACE;EXEC",
    "EVAL return{redis.call('GET',KEYS[1]),redis.call('INCR',ARGV[1])} 1 rude@a rude-count@b",
    "BLPOP rude-list@a 0;READS",
    "BLPOP rude-list@a rude-list@b 0",
    "BLMOVE rude-list@a rude-list@b LEFT RIGHT 0.1",
    "XREAD BLOCK 0 STREAMS rude-stream@a rude-stream@b $ $",
    "RPUSH rude-list@a 1;LTRIM rude-list@a 0 0",
    "INCR rude-count@a;WAIT 9 0",
    "SUBSCRIBE rude;PSUBSCRIBE __key*;PING",
    "SSUBSCRIBE rude@a;PING",
    "PUBLISH rude VALUE;SPUBLISH rude@a VALUE",
    "CLIENT TRACKING ON;GET rude-count@a;INCR rude-count@a",
    "CLIENT TRACKING ON BCAST PREFIX rude",
    "MONITOR",
    "SCAN 0;DBSIZE;INFO clients",
    "CLIENT KILL ADDR PREVIOUS",
];
/// These take the path without the worker's lock.
const READ_SESSIONS: &[&str] = &["GET rude@a", "READS"];
const SENTINEL_SESSIONS: &[&str] = &[
    "SENTINEL get-master-addr-by-name mymaster;SENTINEL masters",
    "SUBSCRIBE +switch-master;PING",
];
/// `;` ends a line, and `LENGTH` is that of `VALUE`.
const MEMCACHED_SESSIONS: &[&str] = &[
    "get rude@a;",
    "gets rude@a rude@b rude@a rude@b;get rude@a;",
    "set rude@a 0 3 LENGTH;VALUE;get rude@a;",
    "incr rude-count@a 1 noreply;delete rude@b;quit;",
];
const HTTP_SESSIONS: &[&str] = &[
    "GET /readyz HTTP/1.1;Host: HOST;;GET /v1/nodes HTTP/1.1;Host: HOST;;",
    "GET /v1/keys/rude/value HTTP/1.1;Host: HOST;;",
    "PUT /v1/keys/rude/value HTTP/1.1;Host: HOST;Content-Length: LENGTH;;VALUE",
];

/// With the largest value, the replies exceed the sizes from which a node sends them at once.
const READS_MAX: usize = 40;
const VALUE_BITS_MAX: u64 = 12;

#[derive(Default)]
pub struct RudeClient {
    /// The machine of its last connection, and the address from which that came.
    previous: Option<(usize, SocketAddrV4)>,
}

impl RudeClient {
    pub fn visit(&mut self, tags: &[String], rng: &mut SimRng, context: &mut Context) {
        let (port, sessions) = match (rng.below(16), context.plan.has_sentinel_and_http) {
            (0, true) => (SENTINEL_PORT, SENTINEL_SESSIONS),
            (1 | 2, true) => (HTTP_PORT, HTTP_SESSIONS),
            (3 | 4, _) => (MEMCACHED_PORT, MEMCACHED_SESSIONS),
            (5, _) => (CLUSTER_PORT, RESP_SESSIONS),
            (6..=8, _) => (PLAIN_PORT, READ_SESSIONS),
            (9, _) => (CLUSTER_REPLICA_PORT, RESP_SESSIONS),
            _ => (PLAIN_PORT, RESP_SESSIONS),
        };
        let mut session = sessions[rng.index(sessions.len())].to_string();
        let mut machine = rng.index(context.plan.machines());
        if let Some((there, address)) = self.previous.filter(|_| session.contains("PREVIOUS")) {
            (machine, session) = (there, session.replace("PREVIOUS", &address.to_string()));
        }
        if sessions == RESP_SESSIONS && (session.contains("TRACKING") || rng.one_in(4)) {
            session.insert_str(0, "HELLO 3;");
        }
        let socket = context.connect(machine, port, Some(Owner::Rude));
        context.log(|| format!("{socket:?} to machine {machine}, port {port}: {session}"));
        self.previous = Some((machine, kernel::with(|it| it.address_of(socket))));
        let text = fill_in(&session, machine, tags, rng);
        let mut bytes = Vec::new();
        match port {
            MEMCACHED_PORT | HTTP_PORT => bytes = text.replace(';', "\r\n").into_bytes(),
            _ => (text.split(';')).for_each(|line| encode(&words(line), &mut bytes)),
        }
        context.write(socket, bytes);
    }
}

fn fill_in(session: &str, machine: usize, tags: &[String], rng: &mut SimRng) -> String {
    let first = rng.index(2);
    let [a, b] = [first, 1 - first].map(|at| format!("{{{}}}", tags[at % tags.len()]));
    let reads = vec!["GET rude@a"; 1 + rng.index(READS_MAX)].join(";");
    let bits = rng.between(6, VALUE_BITS_MAX);
    let length = 1 + rng.index(1 << bits);
    session
        .replace("READS", &reads)
        .replace("@a", &a)
        .replace("@b", &b)
        .replace("HOST", &host_of(machine).to_string())
        .replace("LENGTH", &length.to_string())
        .replace("VALUE", &"v".repeat(length))
}
