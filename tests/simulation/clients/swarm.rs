//! Swarm testing of commands. Each seed draws a few families, a subset of their commands, and the
//! size of long values. Clients send these commands alone, in pipelines, in MULTI and in scripts,
//! over RESP2 or RESP3.
//! Every client has its own keys, so its replies must be those of the [`Reference`].

mod corpus;
mod loops;
mod reference;

use ringfort::commands::scripting::sha1_hex;
use ringfort::commands::CommandFamily;
use ringfort::protocol::Proto;
use ringfort_cluster::sim::SimRng;

use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;
use corpus::{corpus, Sample, Samples};
pub use corpus::{is_in_swarm, names};
pub use reference::contents;
use reference::{comparable, Reference};

/// Around the limits of listpacks and of compression, and above what leaders send to a coordinator
/// that has a replica. The last three are stored in two parts.
const LARGE_BYTES: [usize; 7] = [63, 64, 65, 200, 1023, 1024, 2100];
const KEYS_PER_FAMILY: usize = 4;
const STEPS_MAX: u64 = 6;
/// A client changes to new keys after about this many requests, so that values stay small.
const REQUESTS_PER_KEY: u64 = 40;

/// Runs the calls in `ARGV`, each preceded by its number of words.
const SCRIPT: &str = "local replies, at = {}, 1 \
    while at <= #ARGV do \
        local last = at + tonumber(ARGV[at]) \
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last)) \
        at = last + 1 \
    end \
    return replies";

/// The name of the library and of its function.
const LIBRARY: &str = "swarm";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Plain,
    Multi,
    /// By this command.
    Script(&'static str),
    ScriptInMulti(&'static str),
}

/// A command, a transaction or a script.
pub struct SwarmStep {
    /// The position of its reply in the pipeline.
    reply_at: usize,
    route: Route,
    calls: Vec<Sample>,
}

/// The samples of the commands that were drawn from a family. Some commands are in it repeatedly.
struct Family {
    family: CommandFamily,
    commands: Vec<&'static Samples>,
}

#[derive(Default)]
struct Keys {
    /// [`KEYS_PER_FAMILY`] for each family.
    names: Vec<String>,
    /// A request is in flight. If its client has given up, it may still run.
    are_in_use: bool,
}

pub struct Swarm {
    families: Vec<Family>,
    large_bytes: usize,
    /// Decides which words are made long.
    salt: u64,
    /// By client.
    keys: Vec<Keys>,
    last_key: u64,
    /// The cluster has confirmed [`SCRIPT`] as a function.
    has_library: bool,
    pub reference: Reference,
}

impl Family {
    fn draw_some(rng: &mut SimRng) -> Vec<Self> {
        use CommandFamily::{Generic, Server};
        // A family is drawn as often as it has commands. Strings come more often, as in a cache.
        let all = corpus().values().map(|it| it.command.command.family);
        let all: Vec<_> = all.filter(|it| ![Generic, Server].contains(it)).collect();
        let families = (0..rng.between(1, 3)).map(|_| match rng.one_in(4) {
            true => Family::new(CommandFamily::String, rng),
            false => Family::new(all[rng.index(all.len())], rng),
        });
        families.collect()
    }

    fn new(family: CommandFamily, rng: &mut SimRng) -> Self {
        let of = |family| {
            let all = corpus().values();
            all.filter(move |it| it.command.command.family == family)
        };
        let mut commands: Vec<_> = of(family).filter(|_| rng.one_in(2)).collect();
        let generic = of(CommandFamily::Generic).chain(of(CommandFamily::Server));
        // A command that finds further keys while it runs takes more paths than the others.
        let rarity = |it: &Samples| it.command.command.more_keys.map_or(10, |_| 2);
        commands.extend(generic.filter(|it| rng.one_in(rarity(it))));
        // Without these, most commands would find no key.
        let adding: Vec<_> = of(family).filter(|it| it.command.takes_memory).collect();
        for _ in 0..=commands.len() / 2 {
            commands.push(adding[rng.index(adding.len())]);
        }
        Self { family, commands }
    }
}

impl Swarm {
    pub fn new(clients: usize, rng: &mut SimRng) -> Self {
        Self {
            families: match clients {
                0 => Vec::new(),
                _ => Family::draw_some(rng),
            },
            large_bytes: LARGE_BYTES[rng.index(LARGE_BYTES.len())],
            salt: rng.next_u64(),
            keys: (0..clients).map(|_| Keys::default()).collect(),
            last_key: 0,
            has_library: false,
            reference: Reference::new(),
        }
    }

    pub fn uses_resp3(&self, client: usize) -> bool {
        (self.salt >> client) & 1 == 1
    }

    pub(super) fn next(&mut self, client: usize, may_load: bool, rng: &mut SimRng) -> Request {
        let (mut commands, mut steps) = (self.renew_keys(client, rng), Vec::new());
        if may_load && !self.has_library && rng.one_in(4) {
            let code = format!("#!lua name={LIBRARY}\nredis.register_function('{LIBRARY}', function(_, ARGV) {SCRIPT} end)");
            commands.insert(0, [words("FUNCTION LOAD REPLACE"), vec![code]].concat());
        }
        let runners = &["EVAL", "EVALSHA", "FCALL"][..2 + usize::from(self.has_library)];
        let draw = |swarm: &Self, rng: &mut SimRng| {
            let family = rng.index(swarm.families.len());
            let commands = &swarm.families[family].commands;
            (family, commands[rng.index(commands.len())].get())
        };
        // A bulk load repeats one command, after a first step that it may have to wait for.
        let repeated = rng.one_in(4).then(|| draw(self, rng));
        let length = rng.between(1, STEPS_MAX) as usize;
        while steps.len() < length {
            let repeated = repeated.filter(|_| !steps.is_empty());
            let mut route = match rng.below(6) {
                0 if repeated.is_none() => Route::Multi,
                1 if repeated.is_none() => match (runners[rng.index(runners.len())], rng.one_in(4))
                {
                    (runner, true) => Route::ScriptInMulti(runner),
                    (runner, false) => Route::Script(runner),
                },
                _ => Route::Plain,
            };
            let count = if route == Route::Plain {
                1
            } else {
                rng.between(1, 3)
            };
            let calls = (0..count).map(|_| {
                let (family, samples) = repeated.unwrap_or_else(|| draw(self, rng));
                let drawn = [0; 3].map(|_| &samples[rng.index(samples.len())]);
                let valid = drawn.iter().find(|it| !it.is_invalid);
                self.call(client, family, valid.unwrap_or(&drawn[0]), rng)
            });
            let calls: Vec<Sample> = calls.collect();
            // No other client would wake this one if it blocked.
            if calls.iter().any(Sample::may_block) {
                route = Route::Multi;
            }
            commands.extend(encode(route, &calls, rng));
            let reply_at = commands.len() - 1;
            steps.push(SwarmStep {
                reply_at,
                route,
                calls,
            });
        }
        let call = Call::Swarm(client, steps);
        Request { commands, call }
    }

    /// Replaces the keys whose replies could not be checked. Returns the commands that delete them.
    fn renew_keys(&mut self, client: usize, rng: &mut SimRng) -> Vec<Vec<String>> {
        let (keys, mut deletions) = (&mut self.keys[client], Vec::new());
        let renews_all =
            std::mem::replace(&mut keys.are_in_use, true) || rng.one_in(REQUESTS_PER_KEY);
        (keys.names).resize(self.families.len() * KEYS_PER_FAMILY, String::new());
        for key in &mut keys.names {
            let is_uncertain = self.reference.is_uncertain(key);
            if is_uncertain {
                deletions.push(words(&format!("DEL {key}")));
            }
            if is_uncertain || renews_all || key.is_empty() {
                self.last_key += 1;
                *key = match rng.one_in(3) {
                    true => format!("swarm{}{{{client}}}", self.last_key),
                    false => format!("swarm{}", self.last_key),
                };
            }
        }
        deletions
    }

    /// A sample on this client's keys, with some of its values made long.
    fn call(&self, client: usize, family: usize, sample: &Sample, rng: &mut SimRng) -> Sample {
        // Sometimes the type is wrong. The bytes of a HyperLogLog depend on the settings.
        let other = rng.index(self.families.len());
        let is_hll = |at: usize| self.families[at].family == CommandFamily::HyperLogLog;
        let family = match rng.one_in(12) && !is_hll(other) && !is_hll(family) {
            true => other,
            false => family,
        };
        let keys = &self.keys[client].names[family * KEYS_PER_FAMILY..][..KEYS_PER_FAMILY];
        let mut call = sample.clone();
        let is_string = call.command.command.family == CommandFamily::String;
        for (at, word) in call.words.iter_mut().enumerate().skip(1) {
            let is_text = word.starts_with(|it: char| it.is_ascii_lowercase());
            // A member must stay the same from call to call. The value of a string need not.
            let is_long =
                match is_string && sample.command.takes_memory && sample.keys.contains(&(at - 1)) {
                    true => rng.one_in(2),
                    false => is_text && self.is_long_member(word),
                };
            if sample.keys.contains(&at) {
                word.clone_from(&keys[rng.index(keys.len())]);
            } else if is_long && at > sample.keys[0] {
                let missing = self.large_bytes.saturating_sub(word.len());
                word.extend("-long-text".chars().cycle().take(missing));
            }
        }
        call
    }

    /// True for a third of all words, which differs from seed to seed.
    fn is_long_member(&self, word: &str) -> bool {
        (crate::oracle::hash(word.as_bytes()) ^ self.salt).is_multiple_of(3)
    }

    /// `replies` ends early if the connection was lost.
    pub fn record(
        &mut self,
        client: usize,
        steps: &[SwarmStep],
        replies: &[Reply],
        context: &mut Context,
    ) -> Result<(), String> {
        let keys = &mut self.keys[client];
        let first = &steps[0].calls[0];
        // Otherwise this is a late reply, and the client has changed its keys.
        keys.are_in_use &= !keys.names.contains(&first.words[first.keys[0]]);
        self.has_library |=
            steps[0].reply_at > 0 && replies.first() == Some(&Reply::Text(LIBRARY.into()));
        let uses_resp3 = self.uses_resp3(client);
        for step in steps {
            let outcome = step.outcome(replies.get(step.reply_at).cloned(), context);
            let is_script = !matches!(step.route, Route::Plain | Route::Multi);
            // A script gets its own replies in RESP2.
            let proto = if uses_resp3 && !is_script {
                Proto::Resp3
            } else {
                Proto::Resp2
            };
            let outcomes = match outcome {
                Outcome::Answered(Reply::Array(all)) if step.route != Route::Plain => {
                    all.into_iter().map(Outcome::Answered).collect()
                }
                Outcome::Answered(_) if step.route != Route::Plain => Vec::new(),
                outcome => vec![outcome; step.calls.len()],
            };
            if outcomes.len() != step.calls.len() {
                return Err(format!("{UNEXPECTED} {:?}", replies[step.reply_at]));
            }
            for (call, outcome) in step.calls.iter().zip(outcomes) {
                let expected = self.reference.expect(call, proto, &outcome);
                let (Some(expected), Outcome::Answered(found)) = (expected, outcome) else {
                    context.count("swarm calls unchecked", 1);
                    continue;
                };
                let is_error = matches!(found, Reply::Error(_));
                context.count(
                    if is_error {
                        "swarm errors compared"
                    } else {
                        "swarm replies compared"
                    },
                    1,
                );
                context.count("RESP3 replies compared", uses_resp3.into());
                let expected = match is_script {
                    true => through_lua(expected, uses_resp3),
                    false => expected,
                };
                let [expected, found] = [expected, found].map(|it| comparable(call.command, it));
                if found != expected {
                    let [found, expected] = [found, expected].map(|it| format!("{it:?}"));
                    let call = call.words.join(" ");
                    return Err(format!(
                        "{call:.200} returns {found:.300}, not {expected:.300}"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl SwarmStep {
    /// The outcome of the whole step. That of a script in MULTI is the only element of EXEC's reply.
    fn outcome(&self, reply: Option<Reply>, context: &mut Context) -> Outcome {
        let (runner, reply) = match (self.route, reply) {
            (_, None) => return Outcome::Unknown,
            (Route::Plain | Route::Multi, Some(reply)) => return reply.into(),
            (Route::ScriptInMulti(runner), Some(Reply::Array(mut all))) if all.len() == 1 => {
                context.count("scripts in MULTI answered", 1);
                (runner, all.remove(0))
            }
            (Route::Script(runner) | Route::ScriptInMulti(runner), Some(reply)) => (runner, reply),
        };
        match (runner, &reply) {
            // Scripts are cached, and not logged.
            ("EVALSHA", Reply::Error(text)) if text.starts_with("NOSCRIPT") => {
                return Outcome::Refused
            }
            ("EVALSHA", Reply::Array(_)) => context.count("EVALSHA answered", 1),
            ("FCALL", Reply::Array(_)) => context.count("FCALL answered", 1),
            _ => {}
        }
        reply.into()
    }
}

/// The commands that send calls by a route. Half of the scripts do not declare their keys.
fn encode(route: Route, calls: &[Sample], rng: &mut SimRng) -> Vec<Vec<String>> {
    let plain = calls.iter().map(|it| it.words.clone());
    let mut commands: Vec<_> = match route {
        Route::Plain | Route::Multi => plain.collect(),
        Route::Script(runner) | Route::ScriptInMulti(runner) => {
            let declares = rng.one_in(2);
            let keys = calls
                .iter()
                .flat_map(|it| it.keys.iter().map(|at| it.words[*at].clone()));
            let keys: Vec<String> = keys.filter(|_| declares).collect();
            let args = plain.flat_map(|words| [words.len().to_string()].into_iter().chain(words));
            let script = match runner {
                "EVAL" => SCRIPT.into(),
                "EVALSHA" => String::from_utf8_lossy(&sha1_hex(SCRIPT.as_bytes())).into(),
                _ => LIBRARY.into(),
            };
            // A read-only script may run on any node's replicas. The function does not declare that it only reads.
            let only_reads = runner != "FCALL" && calls.iter().all(|it| !it.command.is_write);
            let name = format!("{runner}{}", if only_reads { "_RO" } else { "" });
            let head = [name, script, keys.len().to_string()];
            vec![head.into_iter().chain(keys).chain(args).collect()]
        }
    };
    if matches!(route, Route::Multi | Route::ScriptInMulti(_)) {
        commands.insert(0, words("MULTI"));
        commands.push(words("EXEC"));
    }
    commands
}

/// Lua's numbers are doubles. One that is rounded up to 2^63 overflows, as in Redis.
fn through_lua(reply: Reply, is_resp3: bool) -> Reply {
    match reply {
        Reply::Int(number) if number as f64 == i64::MAX as f64 => Reply::Int(i64::MIN),
        Reply::Int(number) => Reply::Int(number as f64 as i64),
        Reply::Nil if is_resp3 => Reply::Resp3('_', Box::new(Reply::Nil)),
        Reply::Array(all) => Reply::Array(
            all.into_iter()
                .map(|it| through_lua(it, is_resp3))
                .collect(),
        ),
        reply => reply,
    }
}
