//! Swarm testing of commands. Each seed draws a few families, a subset of their commands, and the
//! size of long values. Clients send these commands alone, in pipelines, in MULTI and in scripts.
//! Every client has its own keys, so its replies must be those of the [`Reference`].

mod corpus;
mod reference;

use ringfort::commands::CommandFamily;
use ringfort_cluster::sim::SimRng;

use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;
use crate::oracle::hash;
use corpus::{corpus, Sample, Samples};
pub use reference::contents;
use reference::{comparable, Reference};

/// Around the limits of listpacks and of compression, and above what leaders send to a coordinator
/// that has a replica.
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Plain,
    Multi,
    Script,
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
            reference: Reference::new(),
        }
    }

    pub(super) fn next(&mut self, client: usize, rng: &mut SimRng) -> Request {
        let (mut commands, mut steps) = (self.renew_keys(client, rng), Vec::new());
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
                1 if repeated.is_none() => Route::Script,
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
                    false => is_text && (hash(word.as_bytes()) ^ self.salt) % 3 == 0,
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
        for step in steps {
            let outcome =
                (replies.get(step.reply_at).cloned()).map_or(Outcome::Unknown, Outcome::from);
            // SORT with patterns splits a transaction into parts, each of which can be refused.
            let is_sort = |it: &Sample| it.words[0].to_uppercase().starts_with("SORT");
            let may_be_split = step.route == Route::Multi && step.calls.iter().any(is_sort);
            let outcomes = match outcome {
                Outcome::Answered(Reply::Array(all)) if may_be_split => {
                    all.into_iter().map(Outcome::from).collect()
                }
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
                let expected = self.reference.expect(call, &outcome);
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
                let expected = match step.route {
                    Route::Script => through_lua(expected),
                    _ => expected,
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

/// The commands that send calls by a route. Half of the scripts do not declare their keys.
fn encode(route: Route, calls: &[Sample], rng: &mut SimRng) -> Vec<Vec<String>> {
    let plain = calls.iter().map(|it| it.words.clone());
    match route {
        Route::Plain => plain.collect(),
        Route::Multi => ([words("MULTI")]
            .into_iter()
            .chain(plain)
            .chain([words("EXEC")]))
        .collect(),
        Route::Script => {
            let declares = rng.one_in(2);
            let keys = calls
                .iter()
                .flat_map(|it| it.keys.iter().map(|at| it.words[*at].clone()));
            let keys: Vec<String> = keys.filter(|_| declares).collect();
            let args = plain.flat_map(|words| [words.len().to_string()].into_iter().chain(words));
            let head = ["EVAL".into(), SCRIPT.into(), keys.len().to_string()];
            vec![head.into_iter().chain(keys).chain(args).collect()]
        }
    }
}

/// Lua's numbers are doubles. One that is rounded up to 2^63 overflows, as in Redis.
fn through_lua(reply: Reply) -> Reply {
    match reply {
        Reply::Int(number) if number as f64 == i64::MAX as f64 => Reply::Int(i64::MIN),
        Reply::Int(number) => Reply::Int(number as f64 as i64),
        Reply::Array(all) => Reply::Array(all.into_iter().map(through_lua).collect()),
        reply => reply,
    }
}
