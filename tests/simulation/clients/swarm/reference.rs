//! The oracle for replies: runs the commands one at a time on one keyspace, without shards, a log,
//! transactions or compression.
//!
//! The cluster's clocks cannot be reproduced, so there are two keyspaces. The clock of one stands
//! still before the run begins, and that of the other advances by a day with each command. What
//! they agree on does not depend on time. A key whose state does is *uncertain* from then on, as is
//! one with a write of unknown outcome, and commands on it are not checked.

use std::collections::BTreeSet;

use ringfort::commands::testing::TestGroup;
use ringfort::commands::{registry, Call, CommandFamily, Registered, Run};
use ringfort::protocol::{self, OwnedArgs, Proto};
use ringfort::store::{Keyspace, Timestamp};

use super::corpus::{names, Sample};
use crate::clients::replies::{Outcome, Reply};

const DAY_MS: u64 = 86_400_000;

/// Their results are random, or depend on the encoding, on hash order or on accesses.
const UNPREDICTABLE: &str =
    "spop srandmember hrandfield zrandmember vrandmember vsim vlinks vinfo \
    hscan sscan zscan dump object memory json.debug pfdebug xinfo|stream xcfgset";

/// Together they show the whole value of a key of any type. `KEY` stands for the key.
const READS: &str = "TYPE KEY; PEXPIRETIME KEY; GET KEY; LRANGE KEY 0 -1; HGETALL KEY; \
    SMEMBERS KEY; ZRANGE KEY 0 -1 WITHSCORES; XRANGE KEY - +; JSON.GET KEY; BF.CARD KEY; \
    VRANGE KEY - +; ARCOUNT KEY; ARGETRANGE KEY 0 20";

pub struct Reference {
    early: TestGroup,
    late: TestGroup,
    /// The keys that were used, and those of them that are uncertain.
    keys: BTreeSet<String>,
    uncertain: BTreeSet<String>,
}

impl Reference {
    pub fn new() -> Self {
        let (mut early, mut late) = (TestGroup::new(), TestGroup::new());
        early.now.0 -= 30 * DAY_MS;
        late.advance(30 * DAY_MS);
        Self {
            early,
            late,
            keys: BTreeSet::new(),
            uncertain: BTreeSet::new(),
        }
    }

    pub fn is_uncertain(&self, key: &str) -> bool {
        self.uncertain.contains(key)
    }

    /// The reply that a call must have got, if that can be known. Pass the calls of a key in order.
    pub fn expect(&mut self, call: &Sample, proto: Proto, outcome: &Outcome) -> Option<Reply> {
        let keys = || call.keys.iter().map(|at| call.words[*at].clone());
        self.keys.extend(keys());
        let reply = match outcome {
            Outcome::Refused => return None,
            Outcome::Unknown => None,
            _ if is_unpredictable(call) || keys().any(|it| self.is_uncertain(&it)) => None,
            _ => self.run(call, proto),
        };
        let is_lost = reply.is_none() || sets_absolute_time(call);
        if call.command.is_write && (is_lost || keys().any(|it| self.differs(call, &it))) {
            self.uncertain.extend(keys());
        }
        reply
    }

    fn run(&mut self, call: &Sample, proto: Proto) -> Option<Reply> {
        (self.early.proto, self.late.proto) = (proto, proto);
        self.late.advance(DAY_MS);
        let args = OwnedArgs::new(&call.words);
        let [early, late] = [&mut self.early, &mut self.late].map(|it| it.raw(&args.as_args()));
        Reply::take(&mut &early[..]).filter(|_| early == late)
    }

    /// A stream records when it has delivered an entry. That shows in the replies where it matters.
    fn differs(&self, call: &Sample, key: &str) -> bool {
        let state = |it: &TestGroup| it.databases.keyspace(0).fingerprint(key.as_bytes(), it.now);
        call.command.command.family != CommandFamily::Stream
            && state(&self.early) != state(&self.late)
    }

    /// Compares the final data. `found` gives the [`contents`] of a key in each shard that has it.
    /// Returns the number of keys compared.
    pub fn compare(&self, found: impl Fn(&str) -> Vec<Vec<Reply>>) -> Result<u64, String> {
        for key in self.keys.difference(&self.uncertain) {
            let expected = contents(self.early.databases.keyspace(0), key, self.early.now);
            let (expected, found) = (Vec::from_iter(expected), found(key));
            if found != expected {
                return Err(format!("{key} ends as {found:?}, not as {expected:?}"));
            }
        }
        Ok(self.keys.difference(&self.uncertain).count() as u64)
    }
}

/// Such a TTL keeps its remaining time when a leader's wall clock jumps, so it does not stay absolute.
fn sets_absolute_time(call: &Sample) -> bool {
    call.command.command.name.ends_with("EXPIREAT")
        || ["EXAT", "PXAT", "ABSTTL"]
            .iter()
            .any(|it| call.has_option(it))
}

fn is_unpredictable(call: &Sample) -> bool {
    names(UNPREDICTABLE, call.command)
        // The result is undefined, and depends on the encoding, unless all scores are equal.
        || call.command.command.name.contains("LEX") || call.has_option("BYLEX")
        // Approximate trimming removes whole nodes.
        || call.has_option("~")
        // Without a sort key, the order is that of the encoding.
        || names("sort sort_ro", call.command) && call.has_option("BY")
        // It returns the entries of one stream even if the shard of another fails.
        || names("xreadgroup", call.command) && call.keys.len() > 1
}

/// What the [`READS`] return for a key; `None` if it is missing.
pub fn contents(keyspace: &Keyspace, key: &str, now: Timestamp) -> Option<Vec<Reply>> {
    let read = |line: &str| {
        let args = OwnedArgs::new(line.split(' ').map(|it| if it == "KEY" { key } else { it }));
        let command = registry().resolve(&args.as_args()).expect("a valid call");
        let Run::Read(handler) = command.command.run else {
            unreachable!("{line} only reads")
        };
        let call = Call {
            args: args.as_args(),
            now,
            seed: 0,
            database: 0,
            proto: Proto::Resp2,
            semantics: Call::SEMANTICS_NEWEST,
        };
        let mut out = Vec::new();
        handler(
            keyspace,
            &call,
            &mut protocol::Reply::new(&mut out, Proto::Resp2),
        )
        .ok()?;
        Reply::take(&mut &out[..]).map(|it| comparable(command, it))
    };
    let exists = keyspace.contains(key.as_bytes(), now);
    exists.then(|| READS.split("; ").filter_map(read).collect())
}

/// Removes what depends on the encoding: the order of sets and hashes, a HyperLogLog's bytes, and
/// the sign of a score of zero.
pub fn comparable(command: &Registered, reply: Reply) -> Reply {
    match reply {
        Reply::Array(mut all) if names("smembers sinter sunion sdiff hkeys hvals", command) => {
            all.sort();
            Reply::Array(all)
        }
        Reply::Array(all) if names("hgetall", command) => {
            let mut pairs: Vec<&[Reply]> = all.chunks(2).collect();
            pairs.sort();
            Reply::Array(pairs.concat())
        }
        Reply::Resp3(kind, inner) => Reply::Resp3(kind, Box::new(comparable(command, *inner))),
        Reply::Text(text) if text.starts_with("HYLL") => Reply::Text("HYLL".into()),
        Reply::Text(text) if text == "-0" => Reply::Text("0".into()),
        Reply::Array(all) => {
            Reply::Array(all.into_iter().map(|it| comparable(command, it)).collect())
        }
        reply => reply,
    }
}
