//! Adds commands without keys to the transactions of all workloads, and takes their replies out again. The workloads' checks then
//! show that a MULTI is one step whatever it contains.
//!
//! The connection's name shows whether the added commands have had an effect: it must change only if EXEC has run them.

use std::collections::{BTreeSet, VecDeque};

use ringfort::commands::{registry, Arity, Flags, Registered, Run};
use ringfort_cluster::sim::SimRng;

use super::replies::{Reply, UNEXPECTED};
use super::words;
use crate::context::Context;

/// Calls that succeed. Every other command without keys is drawn with arguments that mean nothing.
const CALLS: [&str; 10] = [
    "PUBLISH nobody hears",
    "TIME",
    "INFO server",
    "CONFIG GET maxmemory",
    "CONFIG SET slowlog-max-len 100",
    "SCRIPT LOAD return(1)",
    "CLIENT GETNAME",
    "WAIT 0 0",
    "UNWATCH",
    "SORT_RO nothing BY weight:*",
];

/// These see the same keys, because they are in one transaction.
const LISTINGS: [&str; 3] = ["KEYS *", "SCAN 0 COUNT 1000000", "RANDOMKEY"];

/// These wait for the meta leader or for all nodes, so the failure of any machine delays them, as it does outside a transaction.
const CLUSTER_WIDE: [&str; 7] = [
    "CONFIG SET",
    "SCRIPT",
    "FUNCTION",
    "ACL",
    "FT.",
    "CLIENT LIST",
    "CLIENT KILL",
];

/// These run before the commit if they stand before its commands.
const CONFIGURING: [&str; 3] = ["CONFIG SET", "CLIENT NO-TOUCH", "FT.DROPINDEX"];

/// The reason, and the commands that are not added for it. `every_command.rs` draws those that are queued.
const NOT_ADDED: [(&str, &str); 5] = [
    ("it is not queued", "multi exec discard quit reset"),
    (
        "another workload checks it",
        "flushall flushdb swapdb dbsize keys scan randomkey",
    ),
    (
        "it changes what the connection receives",
        "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe client|setname",
    ),
    (
        "it undoes what other clients rely on",
        "function|flush function|kill script|flush script|kill config|resetstat client|unpause acl|load bgsave bgrewriteaof",
    ),
    ("it is refused when it is queued", "debug module"),
];

/// What to do with the next reply.
enum Expected {
    Other,
    /// That of an added command while it is queued.
    Queued,
    /// That of EXEC, with the added command at each place.
    Exec(Vec<Option<Vec<String>>>),
}

/// The state of one connection.
#[derive(Default)]
pub struct Asides {
    expected: VecDeque<Expected>,
    name: Option<String>,
}

impl Asides {
    /// The commands to send for a request. Without `rng`, nothing is added.
    pub fn mix(
        &mut self,
        commands: &[Vec<String>],
        mut rng: Option<&mut SimRng>,
        may_need_all: bool,
    ) -> Vec<Vec<String>> {
        let (mut sent, mut queued) = (Vec::new(), None::<Vec<Option<Vec<String>>>>);
        for command in commands {
            let is_last = command[0] == "EXEC";
            if let Some((queued, rng)) = queued.as_mut().zip(rng.as_deref_mut()) {
                for added in draw(rng, may_need_all) {
                    self.expected.push_back(Expected::Queued);
                    queued.push(Some(added.clone()));
                    sent.push(added);
                }
            }
            let exec = queued.take_if(|_| is_last).map(Expected::Exec);
            self.expected.push_back(exec.unwrap_or(Expected::Other));
            queued.iter_mut().for_each(|it| it.push(None));
            if command[0] == "MULTI" {
                queued = Some(Vec::new());
            }
            sent.push(command.clone());
        }
        sent
    }

    /// The reply as the workload expects it, or `None` if it does not expect one.
    pub fn unmix(&mut self, reply: Reply, context: &mut Context) -> Option<Reply> {
        match (self.expected.pop_front(), reply) {
            (Some(Expected::Queued), _) => None,
            (Some(Expected::Exec(places)), Reply::Array(all)) => {
                let own = self.check(&places, all, context);
                Some(own.unwrap_or_else(|problem| {
                    context.check(Err(format!("{problem}, in an EXEC of {places:.400?}")));
                    Reply::Error("UNKNOWN".into())
                }))
            }
            (_, reply) => Some(reply),
        }
    }

    fn check(
        &mut self,
        places: &[Option<Vec<String>>],
        all: Vec<Reply>,
        context: &mut Context,
    ) -> Result<Reply, String> {
        if all.len() != places.len() {
            return Err(format!("{} replies", all.len()));
        }
        let (mut own, mut listed) = (Vec::new(), Vec::new());
        for (added, reply) in places.iter().zip(all) {
            let Some(added) = added else {
                own.push(reply);
                continue;
            };
            context.count("commands without keys in MULTI", 1);
            match (&*added.join(" "), reply) {
                (line, reply @ Reply::Error(_)) if succeeds(line) && reply.answered().is_some() => {
                    return Err(format!("{line} returns {reply:?}"));
                }
                (_, Reply::Error(_)) => {}
                ("CLIENT GETNAME", Reply::Text(name)) if self.name.as_ref() == Some(&name) => {}
                ("CLIENT GETNAME", Reply::Text(_)) => {
                    return Err("CLIENT SETNAME has run without its transaction".into());
                }
                ("CLIENT GETNAME", _) if self.name.is_some() => {
                    return Err("CLIENT SETNAME has not run with its transaction".into());
                }
                (line, _) if line.starts_with("CLIENT SETNAME") => {
                    self.name = added.last().cloned()
                }
                (line, reply) if LISTINGS.contains(&line) => listed.push(reply),
                _ => {}
            }
        }
        for replies in listed.chunks(LISTINGS.len()) {
            context.count("listings in MULTI compared", 1);
            check_listings(replies)?;
        }
        // A change of the settings or indexes may run first. If the commit then fails, each of its commands has the error.
        let has_failed =
            |it: &&Reply| it.answered().is_none() && own.iter().all(|other| other == *it);
        let mut leading = places.iter().map_while(Option::as_ref);
        let has_begun = leading.any(|it| starts_with_any(&it.join(" "), &CONFIGURING));
        let failure = own
            .first()
            .filter(has_failed)
            .filter(|_| has_begun)
            .cloned();
        Ok(failure.unwrap_or(Reply::Array(own)))
    }
}

fn check_listings(replies: &[Reply]) -> Result<(), String> {
    let [Reply::Array(keys), Reply::Array(page), random] = replies else {
        return Err(UNEXPECTED.into());
    };
    let [Reply::Text(cursor), Reply::Array(scanned)] = &page[..] else {
        return Err(UNEXPECTED.into());
    };
    let [keys, scanned] = [keys, scanned].map(BTreeSet::from_iter);
    if cursor != "0" || keys != scanned {
        let differing = Vec::from_iter(keys.symmetric_difference(&scanned));
        return Err(format!("KEYS and SCAN disagree about {differing:?}"));
    }
    match keys.contains(random) || keys.is_empty() && !matches!(random, Reply::Text(_)) {
        true => Ok(()),
        false => Err(format!("RANDOMKEY returns {random:?}, and KEYS does not")),
    }
}

/// The commands to add before a queued command, or before EXEC.
fn draw(rng: &mut SimRng, may_need_all: bool) -> Vec<Vec<String>> {
    let lines = match rng.below(60) {
        0 if may_need_all => LISTINGS.map(String::from).into(),
        1..=3 => vec![format!("CLIENT SETNAME n{}", rng.next_u64())],
        4..=6 => vec!["CLIENT GETNAME".into()],
        7..=12 => vec![CALLS[rng.index(CALLS.len())].into()],
        13..=16 => {
            let all = registry().by_id.iter().filter(|it| is_added(it));
            let all: Vec<_> = all
                .filter(|it| may_need_all || !it.full_name.starts_with("ft."))
                .collect();
            vec![meaningless_call(all[rng.index(all.len())])]
        }
        _ => Vec::new(),
    };
    let lines = lines
        .iter()
        .filter(|it| may_need_all || !starts_with_any(it, &CLUSTER_WIDE));
    lines.map(|it| words(it)).collect()
}

fn starts_with_any(line: &str, names: &[&str]) -> bool {
    names.iter().any(|it| line.to_uppercase().starts_with(it))
}

/// Whether only a fault can make a call fail.
fn succeeds(line: &str) -> bool {
    CALLS.contains(&line) || LISTINGS.contains(&line) || line.starts_with("CLIENT SETNAME")
}

fn is_added(command: &Registered) -> bool {
    let spec = command.command;
    let is_listed = |it: &(&str, &str)| super::swarm::names(it.1, command);
    spec.keys.is_empty()
        && !matches!(spec.run, Run::Container)
        && !spec.flags.has(Flags::INTERNAL)
        && !spec.flags.has(Flags::NO_MULTI)
        // Full memory would refuse the whole transaction for its sake.
        && !command.takes_memory
        && !NOT_ADDED.iter().any(is_listed)
}

pub fn meaningless_call(command: &Registered) -> String {
    let (Arity::Exact(count) | Arity::AtLeast(count)) = command.command.arity;
    let name = command.full_name.split('|');
    let words: Vec<&str> = (name.chain(std::iter::repeat("nothing")).take(count)).collect();
    words.join(" ")
}
