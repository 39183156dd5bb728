//! A client whose transactions draw every command that MULTI accepts, beside guards, reads and writes. It runs one round at a time,
//! and the simulation goes on while it waits. This file decides when, and with what; `round.rs` runs and checks one.
//!
//! A transaction without an answer may take effect at any later time, so the client then changes to the next two databases.

mod calls;
mod data;
mod effects;
mod link;
mod round;
mod transaction;

use ringfort_cluster::sim::{Micros, SimRng};

use crate::cluster::{CACHE_DATABASE, PLAIN_PORT};
use crate::plan::{Plan, IDLE_PERIOD_US, SECOND};
use crate::simulation::Simulation;
use data::Data;
use link::Stop;
use round::Round;
use transaction::{Choice, Ending, Transaction};

/// The last two of the 16 databases are for `effects.txt`.
const PAIRS: u16 = 6;
/// The rounds after the end of a run.
const SETTLED_ROUNDS: usize = 6;
/// A node keeps using a relay for this long after the direct link has recovered.
const RELAY_US_MAX: Micros = 12 * SECOND;
/// The calls without an effect in each transaction of [`EveryCommand::run_each_once`].
const CALLS_PER_ROUND: usize = 3;

pub struct EveryCommand {
    rng: SimRng,
    /// The plain port of a machine.
    port_of: fn(usize) -> u16,
    rounds: u64,
    next_at: Micros,
    /// From [`PAIRS`] on, it waits for the end of the run.
    pair: u16,
    data: Data,
}

impl EveryCommand {
    pub fn new(plan: &Plan) -> Self {
        Self {
            rng: SimRng::new(plan.seed ^ 0xE7E2),
            port_of: |_| PLAIN_PORT,
            rounds: 0,
            next_at: 0,
            pair: 0,
            data: data_of(0),
        }
    }

    pub fn on_ports(self, port_of: fn(usize) -> u16) -> Self {
        Self { port_of, ..self }
    }

    pub fn is_due(&self, simulation: &Simulation) -> bool {
        let (context, now) = (&simulation.context, simulation.context.now());
        context.plan.draws_every_command
            && now >= self.next_at.max(context.frozen_until)
            && now % IDLE_PERIOD_US < IDLE_PERIOD_US - context.plan.idle_us
            && self.pair < PAIRS
            && !context.is_calm()
            && simulation.processes().any(|it| it.is_serving())
    }

    /// Runs a round, which a fault may interrupt.
    pub fn run_amid_faults(&mut self, simulation: &mut Simulation) {
        let choice = Choice::draw(simulation.context.plan.flushes_all, &mut self.rng);
        match self.run(simulation, choice, false) {
            Err(Stop::Wrong(problem)) => simulation.context.check(Err(problem)),
            Err(Stop::Interrupted(why)) => simulation.context.log(|| why),
            Ok(()) => simulation.context.count("rounds of every command", 1),
        }
        let context = &simulation.context;
        self.next_at = context.now() + self.rng.below(context.plan.think_us);
    }

    /// For a cluster without faults and other clients, where every round must complete.
    pub fn run_settled(&mut self, simulation: &mut Simulation) -> Result<(), String> {
        // A segment that a bad network has delayed blocks its link for seconds after that fault has ended.
        let context = &simulation.context;
        let delay_us = context.traffic.last_arrival().saturating_sub(context.now());
        if delay_us > 2 * context.plan.network.delay_us.1 {
            simulation.run_for(delay_us + crate::plan::SECOND);
        }
        // The return from a relay breaks the links once more, which disconnects subscribers.
        if simulation.processes().any(|it| it.has_used_relay()) {
            simulation.run_for(RELAY_US_MAX);
        }
        // Every database has an unknown content by now, but no transaction is left that could change it.
        let machine = simulation.processes().next().map_or(0, |it| it.machine);
        let flushed = simulation.call(machine, PLAIN_PORT, &["FLUSHALL"]);
        if flushed.as_ref().and_then(|it| it.answered()).is_none() {
            return Err(format!("FLUSHALL returns {flushed:?} in a settled cluster"));
        }
        (self.pair, self.data) = (0, data_of(0));
        (0..SETTLED_ROUNDS).try_for_each(|_| {
            let choice = Choice::draw(true, &mut self.rng);
            self.complete(simulation, choice)
        })
    }

    /// Likewise, but it commits and aborts each effect, and makes each other call.
    pub fn run_each_once(&mut self, simulation: &mut Simulation) -> Result<(), String> {
        let mut calls = calls::all().chunks(CALLS_PER_ROUND).cycle();
        let passes = calls::all()
            .len()
            .div_ceil(CALLS_PER_ROUND * effects::all().len());
        for effect in effects::all() {
            for ending in [Ending::Commit, Ending::BrokenWatch] {
                let calls = calls
                    .by_ref()
                    .take(if ending == Ending::Commit { passes } else { 0 });
                let choice = Choice {
                    effects: vec![effect],
                    calls: calls.flatten().map(String::as_str).collect(),
                    ending,
                    is_alone: true,
                };
                self.complete(simulation, choice)?;
            }
        }
        Ok(())
    }

    fn complete(&mut self, simulation: &mut Simulation, choice: Choice) -> Result<(), String> {
        let outcome = self.run(simulation, choice, true);
        outcome.map_err(|(Stop::Wrong(problem) | Stop::Interrupted(problem))| problem)?;
        simulation
            .context
            .count("settled rounds of every command", 1);
        Ok(())
    }

    fn run(
        &mut self,
        simulation: &mut Simulation,
        choice: Choice,
        is_settled: bool,
    ) -> Result<(), Stop> {
        self.rounds += 1;
        simulation.migration_target.listen();
        let transaction = Transaction::draw(choice, &self.data, self.rounds, &mut self.rng);
        let serving = simulation.processes().filter(|it| it.is_serving());
        // The operator removes a node as soon as it is drained, which may be after the faults have ended.
        let is_leaving =
            |machine: usize| simulation.leaving.contains(&simulation.nodes[machine].id());
        let serving = serving.filter(|it| !(is_settled && is_leaving(it.machine)));
        let addresses = Vec::from_iter(serving.map(|it| (it.machine, (self.port_of)(it.machine))));
        let mut round = Round::new(
            simulation,
            &transaction,
            addresses,
            is_settled,
            self.rng.fork(),
        );
        let outcome = round.run(&mut self.data);
        let is_data_unknown = round.end();
        if outcome.is_err() && transaction.disturbs_others {
            self.pair = PAIRS;
        } else if is_data_unknown {
            self.pair += 1;
            self.data = data_of(self.pair);
        }
        outcome.map_err(|stop| stop.during(&transaction))
    }
}

fn data_of(pair: u16) -> Data {
    Data::new(CACHE_DATABASE + 1 + 2 * pair)
}
