//! CLIENT LIST, KILL, PAUSE, UNPAUSE and UNBLOCK in a cluster: every node in the scope runs the command on its own clients, and the replies are
//! merged here. Asking the other nodes, and waiting for commands in flight, is the server's job.

use crate::state::orders::ClusterClientCall;
use ringfort_protocol::{parse_i64, OwnedArgs, Proto, Reply};
use ringfort_settings::AdminScope;

use super::super::{Call, CommandResult, Host, Pending, Session};
use super::client::{self, NO_SUCH_CLIENT};

type Handler = fn(&mut Session, &dyn Host, &Call, &mut Reply) -> CommandResult;

/// The full names of the commands that one node may forward to another.
pub const CLUSTER_CLIENT_COMMANDS: [&str; 5] = [
    "client|kill",
    "client|list",
    "client|pause",
    "client|unblock",
    "client|unpause",
];

/// The id of the session in which a node runs such a command for another. No client has it.
pub(super) const OF_OTHER_NODE: u64 = 0;

pub(super) fn list(s: &mut Session, h: &dyn Host, c: &Call, r: &mut Reply) -> CommandResult {
    in_scope(client::list, s, h, c, r)
}

pub(super) fn kill(s: &mut Session, h: &dyn Host, c: &Call, r: &mut Reply) -> CommandResult {
    in_scope(client::kill, s, h, c, r)
}

pub(super) fn pause(s: &mut Session, h: &dyn Host, c: &Call, r: &mut Reply) -> CommandResult {
    in_scope(client::pause, s, h, c, r)
}

pub(super) fn unpause(s: &mut Session, h: &dyn Host, c: &Call, r: &mut Reply) -> CommandResult {
    in_scope(client::unpause, s, h, c, r)
}

pub(super) fn unblock(s: &mut Session, h: &dyn Host, c: &Call, r: &mut Reply) -> CommandResult {
    in_scope(client::unblock, s, h, c, r)
}

/// Runs the command here, which also validates it, and leaves the rest to the server.
fn in_scope(
    run: Handler,
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let settings = host.settings();
    if !settings.has_others() || session.id == OF_OTHER_NODE {
        return run(session, host, call, reply);
    }
    let mut own = Vec::new();
    let mut own_reply = Reply::new(&mut own, Proto::Resp2);
    match run(session, host, call, &mut own_reply) {
        Err(error) if error.text() == NO_SUCH_CLIENT => error.write(&mut own_reply),
        result => result?,
    }
    session.pending = Some(Pending::Clients(Box::new(ClusterClientCall {
        args: OwnedArgs::copy_of(&call.args),
        own: String::from_utf8_lossy(&own).into_owned(),
        proto: session.proto,
        scope: session.admin_scope(settings),
    })));
    Ok(())
}

impl ClusterClientCall {
    /// The session in which a node runs the command for a client of another.
    pub fn remote_session() -> Session {
        Session::new(OF_OTHER_NODE, String::new(), String::new(), true)
    }

    /// Whether no other node has to run it: they are not in its scope, or it names a single client that this node had.
    pub fn is_complete(&self) -> bool {
        self.scope == AdminScope::Node || self.names_one_client() && has_found(&self.own)
    }

    /// The client's reply. `others` has the RESP2 reply of each other node by its name, or why there is none. If a node is missing that could
    /// have changed the outcome, the reply is an error.
    pub fn merge(&self, others: &[(String, Result<String, String>)]) -> Vec<u8> {
        let mut replies = vec![self.own.as_str()];
        let mut missing = Vec::new();
        for (node, reply) in others {
            match reply.as_deref().map(|reply| (reply, error_of(reply))) {
                Ok((reply, None | Some(NO_SUCH_CLIENT))) => replies.push(reply),
                Ok((_, Some(why))) => missing.push(format!("node {node}: {why}")),
                Err(why) => missing.push(format!("node {node}: {why}")),
            }
        }
        let found = replies.iter().find(|reply| has_found(reply));
        if let Some(found) = found.filter(|_| self.names_one_client()) {
            return found.as_bytes().to_vec();
        }
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.proto);
        if !missing.is_empty() {
            let name = String::from_utf8_lossy(self.args.as_args().at(1)).to_uppercase();
            let (ran, all, missing) = (replies.len(), others.len() + 1, missing.join("; "));
            let text = format!("ERR CLIENT {name} ran on only {ran} of {all} nodes; {missing}");
            reply.error(&text.replace(['\r', '\n'], " "));
        } else if self.own.starts_with('$') {
            let lines: String = replies.into_iter().map(text_of).collect();
            reply.verbatim("txt", lines.as_bytes());
        } else if self.own.starts_with(':') {
            reply.int(replies.into_iter().filter_map(number_of).sum());
        } else {
            return self.own.as_bytes().to_vec();
        }
        out
    }

    /// Client ids are unique in a cluster, and a TCP connection has one peer address.
    fn names_one_client(&self) -> bool {
        let args = self.args.as_args();
        let is = |at, word: &[u8]| args.at(at).eq_ignore_ascii_case(word);
        // Several ids may follow, which also shifts the names of the later filters.
        let is_number = |at| parse_i64(args.at(at)).is_some();
        let has_pairs =
            || args.len().is_multiple_of(2) && !(2..args.len()).step_by(2).any(is_number);
        let has_id = || has_pairs() && (2..args.len()).step_by(2).any(|at| is(at, b"ID"));
        is(1, b"UNBLOCK") || is(1, b"KILL") && (args.len() == 3 || has_id())
    }
}

fn has_found(reply: &str) -> bool {
    matches!(reply, "+OK\r\n" | ":1\r\n")
}

fn error_of(reply: &str) -> Option<&str> {
    reply.strip_prefix('-').map(str::trim_end)
}

fn number_of(reply: &str) -> Option<i64> {
    reply.strip_prefix(':')?.trim_end().parse().ok()
}

/// The content of a bulk string.
fn text_of(reply: &str) -> &str {
    let text = reply.split_once("\r\n").map(|(_, text)| text);
    text.and_then(|text| text.strip_suffix("\r\n"))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: &str = "-ERR No such client\r\n";

    /// `None` stands for a node that cannot be reached.
    fn merged(line: &str, own: &str, others: [Option<&str>; 2]) -> String {
        let call = ClusterClientCall {
            args: OwnedArgs::new(line.split(' ')),
            own: own.into(),
            proto: Proto::Resp3,
            scope: AdminScope::Cluster,
        };
        let reply = |reply: Option<&str>| reply.map(String::from).ok_or("timed out".to_string());
        let [b, c] = others.map(reply);
        String::from_utf8(call.merge(&[("b".into(), b), ("c".into(), c)])).unwrap()
    }

    #[test]
    fn replies_of_all_nodes_become_one() {
        let lists = [Some("$0\r\n\r\n"), Some("$2\r\nc\n\r\n")];
        let list = merged("CLIENT LIST", "$2\r\na\n\r\n", lists);
        assert_eq!(list, "=8\r\ntxt:a\nc\n\r\n");
        let counts = [Some(":2\r\n"), Some(":0\r\n")];
        let killed = merged("CLIENT KILL TYPE normal", ":1\r\n", counts);
        assert_eq!(killed, ":3\r\n");
        assert_eq!(merged("CLIENT KILL h:1", NONE, [Some(NONE); 2]), NONE);
        let ok = "+OK\r\n";
        assert_eq!(merged("CLIENT PAUSE 5", ok, [Some(ok); 2]), ok);
    }

    #[test]
    fn a_missing_node_is_an_error_unless_the_one_client_was_found() {
        let ok = "+OK\r\n";
        assert_eq!(
            merged("client pause 5", ok, [Some(ok), None]),
            "-ERR CLIENT PAUSE ran on only 2 of 3 nodes; node c: timed out\r\n"
        );
        let (zero, one) = (":0\r\n", ":1\r\n");
        for (line, own, other) in [
            ("CLIENT LIST", "$0\r\n\r\n", "$0\r\n\r\n"),
            ("CLIENT KILL USER id", zero, one),
            ("CLIENT KILL ID 7", zero, zero),
            ("CLIENT KILL ID 7 8", zero, one),
            ("CLIENT KILL ID 7 8 9", one, zero),
            ("CLIENT KILL h:1", NONE, NONE),
        ] {
            let reply = merged(line, own, [Some(other), None]);
            assert!(reply.contains("only 2 of 3 nodes"), "{line}: {reply}");
        }
        assert_eq!(merged("CLIENT KILL ID 7", zero, [Some(one), None]), one);
        assert_eq!(merged("CLIENT UNBLOCK 7", zero, [Some(one), None]), one);
        assert_eq!(merged("CLIENT KILL h:1", NONE, [Some(ok), None]), ok);
        let refused = [Some(zero), Some("-ERR No such user 'u'\r\n")];
        assert!(merged("CLIENT KILL USER u", one, refused).contains("node c: ERR No such user"));
    }
}
