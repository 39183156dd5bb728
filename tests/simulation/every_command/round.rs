//! Runs one transaction on new connections, and checks its replies, what other clients see meanwhile, and what it leaves.

use std::collections::BTreeMap;

use ringfort::settings::glob;
use ringfort_cluster::sim::{Micros, SimRng};

use super::data::{Data, KEYS};
use super::effects::{Effect, Line, Verb, When};
use super::link::{shape_of, text_of, words, Link, Stop};
use super::transaction::{Ending, Expected, Transaction};
use crate::clients::{Outcome, Reply};
use crate::plan::MILLISECOND;
use crate::simulation::Simulation;

/// A message arrives within this time, and a command begins to block.
const DELIVERY_US: Micros = 100 * MILLISECOND;
/// A command that takes this long was paused.
const HELD_US: Micros = 400 * MILLISECOND;
/// The reads of another client while EXEC is under way.
const READS: usize = 3;

/// Parts of the errors of commands that could not reach all nodes, or a target.
const FAILURES: [&str; 2] = [" ran on ", "IOERR"];

/// The transaction's connection, and one to any node. Those of the helpers follow.
const OWN: usize = 0;
const OTHER: usize = 1;

/// Values that one read has returned, by side and key.
type Seen = Vec<(usize, &'static str, String)>;

pub struct Round<'a> {
    simulation: &'a mut Simulation,
    transaction: &'a Transaction,
    /// The machines that serve, with their ports.
    addresses: Vec<(usize, u16)>,
    /// There are no faults and no other clients.
    is_settled: bool,
    rng: SimRng,
    links: Vec<Link>,
    /// By the number of the effect: the helper's link, and `$ID`.
    helpers: BTreeMap<usize, usize>,
    ids: BTreeMap<usize, String>,
    /// The replies of the queued commands that also run outside the transaction, in order.
    outside: Vec<Reply>,
    /// A write to the model's databases has no answer.
    is_data_unknown: bool,
}

impl<'a> Round<'a> {
    pub fn new(
        simulation: &'a mut Simulation,
        transaction: &'a Transaction,
        addresses: Vec<(usize, u16)>,
        is_settled: bool,
        rng: SimRng,
    ) -> Self {
        Self {
            simulation,
            transaction,
            addresses,
            is_settled,
            rng,
            links: Vec::new(),
            helpers: BTreeMap::new(),
            ids: BTreeMap::new(),
            outside: Vec::new(),
            is_data_unknown: false,
        }
    }

    /// Updates `data` with every write whose outcome it learns.
    pub fn run(&mut self, data: &mut Data) -> Result<(), Stop> {
        *data = self.transaction.before.clone();
        self.prepare()?;
        self.watch(data)?;
        self.queue()?;
        let has_committed = self.finish(data)?;
        self.probe_elsewhere(has_committed)?;
        self.probe_own(data, has_committed)?;
        let name = if has_committed {
            "effects committed"
        } else {
            "effects aborted"
        };
        (self.simulation.context).count(name, self.transaction.effects.len() as u64);
        self.for_each(Verb::Undo, |round, effect, line| {
            round.call_line(OTHER, effect, line).map(drop)
        })
    }

    /// Returns whether the model has become unusable.
    pub fn end(self) -> bool {
        self.links
            .into_iter()
            .for_each(|it| it.close(self.simulation));
        self.is_data_unknown
    }

    fn prepare(&mut self) -> Result<(), Stop> {
        let transaction = self.transaction;
        [OWN, OTHER].into_iter().for_each(|_| _ = self.open());
        if transaction.before.is_resp3 {
            self.call(OWN, "HELLO 3")?;
        }
        for (line, _) in
            (transaction.queued.iter()).filter(|it| matches!(it.1, Expected::AsOutside))
        {
            let reply = self.call(OWN, line)?;
            self.outside.push(reply);
        }
        for effect in transaction.effects.iter().filter(|it| it.has_helper()) {
            let link = self.open();
            self.helpers.insert(effect.number, link);
            (effect.lines(Verb::Helper)).try_for_each(|line| self.set_up(link, effect, line))?;
            for line in effect.lines(Verb::Wait) {
                let command = self.command(effect, line.command);
                self.links[link].send(self.simulation, &[command]);
                self.simulation.run_for(DELIVERY_US);
            }
        }
        self.for_each(Verb::Setup, |round, effect, line| {
            round.set_up(OWN, effect, line)
        })?;
        self.call(OWN, &transaction.before.select()).map(drop)
    }

    fn set_up(&mut self, link: usize, effect: &Effect, line: &Line) -> Result<(), Stop> {
        let reply = text_of(&self.call_line(link, effect, line)?);
        // A node disconnects its subscribers when a link fails.
        if reply.ends_with("redirect to does not exist") && !self.is_settled {
            return Err(Stop::Interrupted(reply));
        }
        if line.pattern != "$ID" {
            return self.compare(effect, line, &reply, true);
        }
        let id = reply.rsplit(' ').next().unwrap_or_default();
        self.ids.insert(effect.number, id.into());
        Ok(())
    }

    fn watch(&mut self, data: &mut Data) -> Result<(), Stop> {
        let Some(key) = self.transaction.guard else {
            return Ok(());
        };
        self.call(OWN, &format!("WATCH {key}"))?;
        if self.transaction.ending == Ending::BrokenWatch {
            self.call(OTHER, &data.select())?;
            self.is_data_unknown = true;
            self.call(OTHER, &data.set(key, self.transaction.number))?;
            self.is_data_unknown = false;
        }
        Ok(())
    }

    fn queue(&mut self) -> Result<(), Stop> {
        self.call(OWN, "MULTI")?;
        let lines = self
            .transaction
            .queued
            .iter()
            .map(|(line, expected)| match expected {
                Expected::OfEffect(effect, _) => self.command(effect, line),
                _ => words(line),
            });
        let mut commands = Vec::from_iter(lines);
        let unknown = (self.transaction.ending == Ending::Spoiled)
            .then(|| self.rng.index(commands.len() + 1));
        unknown.inspect(|at| commands.insert(*at, words("NOTHING")));
        self.links[OWN].send(self.simulation, &commands);
        for at in 0..commands.len() {
            let reply = text_of(&self.answer(OWN)?);
            if (reply == "QUEUED") == (unknown == Some(at)) {
                return Err(Stop::Wrong(format!("queuing command {at} returns {reply}")));
            }
        }
        Ok(())
    }

    /// Returns whether the transaction has committed.
    fn finish(&mut self, data: &mut Data) -> Result<bool, Stop> {
        let (ending, before) = (self.transaction.ending, data.clone());
        let name = if ending == Ending::Discard {
            "DISCARD"
        } else {
            "EXEC"
        };
        self.links[OWN].send(self.simulation, &[words(name)]);
        self.is_data_unknown = true;
        let seen = self.read_meanwhile(&before)?;
        let reply = self.links[OWN].receive(self.simulation)?;
        let replies = self.replies_in(reply)?;
        self.is_data_unknown = false;
        if replies.is_some() {
            *data = self.transaction.after.clone();
        }
        check_reads(&seen, &before, data)?;
        (self.simulation.context).count("reads beside every command", seen.len() as u64);
        replies
            .as_deref()
            .map_or(Ok(()), |it| self.check_replies(it))?;
        Ok(replies.is_some())
    }

    /// The replies of the commands, or `None` if the transaction has had no effect.
    fn replies_in(&self, reply: Reply) -> Result<Option<Vec<Reply>>, Stop> {
        let (transaction, text) = (self.transaction, text_of(&reply));
        let is_spoiled = text.ends_with("because of previous errors.");
        let is_by_fault = !text.starts_with("-EXECABORT");
        match (transaction.ending, reply.into()) {
            (Ending::Commit, Outcome::Answered(Reply::Array(all)))
                if all.len() == transaction.queued.len() =>
            {
                self.check_committed(&all)?;
                Ok(Some(all))
            }
            (Ending::BrokenWatch, Outcome::Answered(_)) if ["nil", "null"].contains(&&*text) => {
                Ok(None)
            }
            (Ending::Spoiled, _) if is_spoiled => Ok(None),
            (Ending::Discard, _) if text == "OK" => Ok(None),
            (Ending::Commit | Ending::BrokenWatch, Outcome::Refused)
                if is_by_fault && !self.is_settled =>
            {
                Ok(None)
            }
            (_, Outcome::Refused | Outcome::Unknown) if is_by_fault => Err(Stop::Interrupted(text)),
            _ => Err(Stop::Wrong(format!("the transaction ends with {text}"))),
        }
    }

    /// A command that configures may run before a commit without guards. If that then fails, all its commands have the error.
    fn check_committed(&self, replies: &[Reply]) -> Result<(), Stop> {
        let is_committed =
            |it: &Expected| matches!(it, Expected::Committed(_) | Expected::Listed(_));
        let queued = &self.transaction.queued;
        let own = queued
            .iter()
            .zip(replies)
            .filter(|it| is_committed(&it.0 .1));
        let own = Vec::from_iter(own.map(|it| it.1));
        let Some(error) = own.iter().find(|it| it.answered().is_none()) else {
            return Ok(());
        };
        let is_whole = own.iter().all(|it| it == error) && replies.iter().any(|it| it != *error);
        Err(match is_whole && self.transaction.guard.is_none() {
            true => Stop::Interrupted(text_of(error)),
            false => Stop::Wrong(format!("a part of the transaction fails: {replies:.600?}")),
        })
    }

    fn check_replies(&self, replies: &[Reply]) -> Result<(), Stop> {
        let (mut outside, mut interruption) = (self.outside.iter(), Ok(()));
        for ((line, expected), reply) in self.transaction.queued.iter().zip(replies) {
            let text = text_of(reply);
            let is_right = match expected {
                Expected::Committed(any) => any.contains(&text),
                Expected::Listed(all) => {
                    let mut found = Vec::from_iter(text.split_whitespace());
                    found.sort_unstable();
                    found == *all
                }
                Expected::Matches(pattern) => glob::matches(pattern.as_bytes(), text.as_bytes()),
                // It depends on the helper, which a fault may have removed.
                Expected::OfEffect(effect, _) if effect.has_helper() && !self.is_settled => true,
                Expected::OfEffect(effect, line) => self.compare(effect, line, &text, true).is_ok(),
                Expected::AsOutside => outside.next().map(shape_of) == Some(shape_of(reply)),
            };
            if is_failure(reply) {
                interruption = Err(Stop::Interrupted(format!("{line} returns {text}")));
            } else if !is_right {
                return Err(Stop::Wrong(format!(
                    "{line} returns {text:.400}, not {expected}"
                )));
            }
        }
        interruption
    }

    /// Reads all keys or one, a few times. A fault ends that, but not the round.
    fn read_meanwhile(&mut self, data: &Data) -> Result<Vec<Seen>, Stop> {
        let mut seen = Vec::new();
        while seen.len() < READS {
            let delay_us = self.simulation.context.plan.network.delay_us.1;
            self.simulation.run_for(self.rng.below(3 * delay_us));
            let (side, key) = (self.rng.index(2), KEYS[self.rng.index(KEYS.len())]);
            let read = match self.rng.one_in(2) {
                true => self.read_all(OTHER, data),
                false => (self.call(OTHER, &format!("SELECT {}", data.number(side))))
                    .and_then(|_| self.call(OTHER, &format!("GET {key}")))
                    .map(|it| vec![(side, key, text_of(&it))]),
            };
            match read {
                Ok(values) => seen.push(values),
                Err(Stop::Interrupted(_)) if !self.is_settled => {
                    let link = self.open();
                    self.links.swap(OTHER, link);
                    break;
                }
                Err(stop) => return Err(stop),
            }
        }
        Ok(seen)
    }

    fn read_all(&mut self, link: usize, data: &Data) -> Result<Seen, Stop> {
        let read = |side| {
            [
                format!("SELECT {}", data.number(side)),
                format!("MGET {}", KEYS.join(" ")),
            ]
        };
        let lines = [&["MULTI".into()][..], &read(0), &read(1), &["EXEC".into()]].concat();
        self.links[link].send(
            self.simulation,
            &Vec::from_iter(lines.iter().map(|it| words(it))),
        );
        let last = lines
            .iter()
            .try_fold(Reply::Nil, |_, _| self.answer(link))?;
        let text = text_of(&last).replace("null", "nil");
        let values = Vec::from_iter(text.split(' ').filter(|it| *it != "OK"));
        if values.len() != 2 * KEYS.len() {
            return Err(Stop::Wrong(format!("a read of all keys returns {text}")));
        }
        let places = (0..2).flat_map(|side| KEYS.map(|key| (side, key)));
        Ok(places
            .zip(values)
            .map(|((side, key), value)| (side, key, value.into()))
            .collect())
    }

    fn probe_elsewhere(&mut self, has_committed: bool) -> Result<(), Stop> {
        if self.is_settled {
            // The probes must not write to the model's databases.
            self.call(OTHER, "SELECT 0")?;
            self.for_each(Verb::Timed, |round, effect, line| {
                let began = round.simulation.context.now();
                round.call_line(OTHER, effect, line)?;
                let is_held = round.simulation.context.now() - began >= HELD_US;
                round.compare(
                    effect,
                    line,
                    if is_held { "held" } else { "passed" },
                    has_committed,
                )
            })?;
            let restored = std::mem::take(&mut self.simulation.migration_target.restored).join(" ");
            self.for_each(Verb::Target, |round, effect, line| {
                round.compare(effect, line, &restored, has_committed)
            })?;
            self.for_each(Verb::Other, |round, effect, line| {
                round.probe(OTHER, effect, line, has_committed)
            })?;
        }
        self.for_each(Verb::Heard, |round, effect, line| {
            // A fault may keep a message from its receiver, and disconnect it.
            if !round.is_settled && (has_committed || !line.pattern.contains('@')) {
                return Ok(());
            }
            round.simulation.run_for(DELIVERY_US);
            let heard = round.links[round.helpers[&effect.number]].heard(round.simulation);
            round.compare(effect, line, &heard, has_committed)
        })
    }

    fn probe_own(&mut self, data: &Data, has_committed: bool) -> Result<(), Stop> {
        // Until then, RESP2 allows no other command.
        let unsubscribes = |line: &Line| line.command.ends_with("UNSUBSCRIBE");
        self.for_each(Verb::Own, |round, effect, line| match unsubscribes(line) {
            true => round.probe(OWN, effect, line, has_committed),
            false => Ok(()),
        })?;
        let info = text_of(&self.call(OWN, "CLIENT INFO")?);
        let (database, version) = (data.number(data.side), 2 + u8::from(data.is_resp3));
        let pattern =
            format!("* db={database} sub=0 psub=0 ssub=0 multi=-1 watch=0 * resp={version} *");
        if !glob::matches(pattern.as_bytes(), info.as_bytes()) {
            return Err(Stop::Wrong(format!(
                "the connection ends as {info}, not as {pattern}"
            )));
        }
        check_reads(&[self.read_all(OWN, data)?], data, data)?;
        self.for_each(Verb::Own, |round, effect, line| match unsubscribes(line) {
            true => Ok(()),
            false => round.probe(OWN, effect, line, has_committed),
        })?;
        self.for_each(Verb::Node, |round, effect, line| match round.is_settled {
            true => round.probe(OWN, effect, line, has_committed),
            false => round.call_line(OWN, effect, line).map(drop),
        })
    }

    fn probe(
        &mut self,
        link: usize,
        effect: &Effect,
        line: &Line,
        has_committed: bool,
    ) -> Result<(), Stop> {
        let reply = self.call_line(link, effect, line)?;
        self.compare(effect, line, &text_of(&reply), has_committed)
    }

    fn compare(
        &self,
        effect: &Effect,
        line: &Line,
        reply: &str,
        has_committed: bool,
    ) -> Result<(), Stop> {
        let matches = |it| glob::matches(&self.command(effect, it).join(&b' '), reply.as_bytes());
        let must_match = match line.when {
            When::Committed => has_committed,
            When::Aborted => !has_committed,
            When::AtLeastCommitted if !has_committed => return Ok(()),
            When::AtLeastCommitted | When::Always => true,
        };
        match line.pattern.split(" | ").any(matches) == must_match {
            true => Ok(()),
            false => Err(Stop::Wrong(format!(
                "{:?} gives {reply:.400}, which must{} match {}",
                line.command,
                if must_match { "" } else { " not" },
                line.pattern
            ))),
        }
    }

    fn for_each(
        &mut self,
        verb: Verb,
        act: impl Fn(&mut Self, &Effect, &Line) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let mut effects = self.transaction.effects.iter();
        effects.try_for_each(|effect| {
            effect
                .lines(verb)
                .try_for_each(|line| act(self, effect, line))
        })
    }

    fn command(&self, effect: &Effect, text: &str) -> Vec<Vec<u8>> {
        let id = self.ids.get(&effect.number).map_or("", String::as_str);
        effect.fill_in(text, self.transaction.number, id)
    }

    /// Connects to any node.
    fn open(&mut self) -> usize {
        let address = self.addresses[self.rng.index(self.addresses.len())];
        self.links.push(Link::open(self.simulation, address));
        self.links.len() - 1
    }

    fn call(&mut self, link: usize, line: &str) -> Result<Reply, Stop> {
        self.links[link].send(self.simulation, &[words(line)]);
        self.answer(link)
    }

    fn call_line(&mut self, link: usize, effect: &Effect, line: &Line) -> Result<Reply, Stop> {
        let command = self.command(effect, line.command);
        self.links[link].send(self.simulation, &[command]);
        self.answer(link)
    }

    fn answer(&mut self, link: usize) -> Result<Reply, Stop> {
        let reply = self.links[link].receive(self.simulation)?;
        match is_failure(&reply) {
            true => Err(Stop::Interrupted(text_of(&reply))),
            false => Ok(reply),
        }
    }
}

/// Whether a reply says that a node or a group could not be reached.
fn is_failure(reply: &Reply) -> bool {
    let has_mark = |text: &str| FAILURES.iter().any(|it| text.contains(it));
    reply.answered().is_none() || matches!(reply, Reply::Error(text) if has_mark(text))
}

/// Each read must find the state before the transaction or after it, and none the first once one has found the second.
fn check_reads(reads: &[Seen], before: &Data, after: &Data) -> Result<(), Stop> {
    let mut is_applied = false;
    for seen in reads {
        let finds = |data: &Data| seen.iter().all(|it| data.value(it.0, it.1) == it.2);
        is_applied |= !finds(before);
        if is_applied && !finds(after) {
            return Err(Stop::Wrong(format!(
                "reads find a state that never was: {reads:?}"
            )));
        }
    }
    Ok(())
}
