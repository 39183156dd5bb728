//! Draws the commands of one transaction, and says what each must reply.

use std::fmt::{self, Display};

use ringfort_cluster::sim::SimRng;

use super::calls;
use super::data::{Allowed, Data, KEYS};
use super::effects::{self, Effect, Line, Verb};

const DATA_COMMANDS_MAX: u64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Commit,
    /// Another client writes the watched key.
    BrokenWatch,
    /// An unknown command is queued.
    Spoiled,
    Discard,
}

/// What a transaction has, apart from its commands on data.
pub struct Choice {
    pub effects: Vec<&'static Effect>,
    pub calls: Vec<&'static str>,
    pub ending: Ending,
    /// No other client relies on its keys, scripts or functions.
    pub is_alone: bool,
}

/// The reply of a queued command. Texts are those of [`super::link::text_of`].
pub enum Expected {
    /// One of these, from a command that is part of the commit.
    Committed(Vec<String>),
    /// Likewise, these words in any order.
    Listed(Vec<String>),
    /// A glob pattern.
    Matches(String),
    OfEffect(&'static Effect, &'static Line),
    /// The shape that the command's reply has outside a transaction.
    AsOutside,
}

pub struct Transaction {
    pub number: u64,
    pub effects: Vec<&'static Effect>,
    pub ending: Ending,
    pub guard: Option<&'static str>,
    pub queued: Vec<(String, Expected)>,
    /// The model before and after. Neither has the write that breaks the watch.
    pub before: Data,
    pub after: Data,
    /// It may have an effect on the keys, scripts or functions of later rounds.
    pub disturbs_others: bool,
}

/// Commands that stay together.
enum Part {
    OnKeys,
    OnData,
    Call(&'static str),
    Effect(&'static Effect),
}

impl Choice {
    pub fn draw(is_alone: bool, rng: &mut SimRng) -> Self {
        let (all, calls) = (effects::all(), calls::all());
        let mut effects: Vec<&Effect> = Vec::new();
        for _ in 0..rng.below(4) {
            let effect = &all[rng.index(all.len())];
            if (is_alone || !effect.disturbs_others)
                && effects.iter().all(|it| it.topic != effect.topic)
            {
                effects.push(effect);
            }
        }
        effects.sort_by_key(|it| it.number);
        let aborts = [
            Ending::BrokenWatch,
            Ending::BrokenWatch,
            Ending::Spoiled,
            Ending::Discard,
        ];
        Self {
            effects,
            calls: (0..rng.below(5))
                .map(|_| &*calls[rng.index(calls.len())])
                .collect(),
            ending: aborts.get(rng.index(12)).copied().unwrap_or(Ending::Commit),
            is_alone,
        }
    }
}

impl Transaction {
    pub fn draw(choice: Choice, data: &Data, number: u64, rng: &mut SimRng) -> Self {
        let mut before = data.clone();
        (before.side, before.is_resp3, before.is_subscribed) = (rng.index(2), rng.one_in(2), false);
        let is_guarded = choice.ending == Ending::BrokenWatch || rng.one_in(2);
        let mut transaction = Self {
            number,
            ending: choice.ending,
            guard: is_guarded.then(|| KEYS[rng.index(KEYS.len())]),
            queued: Vec::new(),
            after: before.clone(),
            before,
            disturbs_others: choice.effects.iter().any(|it| it.disturbs_others),
            effects: choice.effects,
        };
        let mut parts = vec![Part::OnKeys];
        let on_data = (0..rng.below(DATA_COMMANDS_MAX)).map(|_| Part::OnData);
        let effects = transaction.effects.iter().map(|it| Part::Effect(it));
        for part in on_data
            .chain(effects)
            .chain(choice.calls.into_iter().map(Part::Call))
        {
            parts.insert(rng.index(parts.len() + 1), part);
        }
        // These would undo what an effect has set up or changed.
        let effects = &transaction.effects;
        let allowed = Allowed {
            flush_of_all: choice.is_alone && !effects.iter().any(|it| it.selects()),
            login: !effects
                .iter()
                .any(|it| ["login", "name"].contains(&it.topic)),
        };
        for part in parts {
            transaction.add(part, allowed, rng);
        }
        transaction
    }

    fn add(&mut self, part: Part, allowed: Allowed, rng: &mut SimRng) {
        let unique = self.number * 1000 + self.queued.len() as u64 * 10;
        let command = match part {
            Part::OnKeys => self.after.draw_on_keys(unique, rng),
            Part::OnData => self.after.draw(allowed, unique, rng),
            Part::Call(line) => (line.into(), Expected::AsOutside),
            Part::Effect(effect) => return self.add_effect(effect),
        };
        self.disturbs_others |= command.0.starts_with("FLUSHALL");
        self.queued.push(command);
    }

    fn add_effect(&mut self, effect: &'static Effect) {
        for line in effect.lines(Verb::Queue) {
            self.queued
                .push((line.command.into(), Expected::OfEffect(effect, line)));
            self.after.is_subscribed |= effect.topic == "subscriptions";
        }
        if effect.selects() {
            self.queued
                .push((self.after.select(), Expected::Matches("OK".into())));
        }
    }
}

impl Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed(any) => f.write_str(&any.join(" or ")),
            Self::Listed(all) => f.write_str(&all.join(" ")),
            Self::Matches(pattern) => f.write_str(pattern),
            Self::OfEffect(_, line) => f.write_str(line.pattern),
            Self::AsOutside => f.write_str("what it returns outside"),
        }
    }
}

impl Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = Vec::from_iter(self.queued.iter().map(|it| &*it.0)).join("; ");
        write!(f, "{:?} of {lines}, watching {:?}", self.ending, self.guard)
    }
}
