//! The deferred commands of a connection. They share one buffer, so a command costs no allocation.

use ringfort_cluster::{GroupId, Monotonic};
use ringfort_commands::scripting::ScriptText;
use ringfort_commands::Registered;
use ringfort_protocol::OwnedArgs;

use crate::request::caller::Caller;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::plan::Plan;
use crate::request::target::{ReplyTo, Seq};

/// Room for a typical pipeline.
const FIRST_COMMANDS: usize = 16;
const FIRST_BYTES: usize = 2 << 10;

/// How a command can run together with others. A run is of the last kind among its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeferredKind {
    /// It only reads the keys that it names, each in its group.
    Read,
    /// Each group can run its part without the others' data.
    Parts,
    /// On copies of its keys: a script, or a RENAME between groups.
    OnCopies,
    /// Not at all: it is large or slow, or has guards.
    Alone,
}

pub struct Deferred {
    pub target: ReplyTo,
    pub caller: Caller,
    pub command: &'static Registered,
    pub database: u16,
    pub plan: Plan,
    pub kind: DeferredKind,
    /// The group of its [lane](super::Lane::Group), if it has one.
    pub group: Option<GroupId>,
    /// The slot of its key, if it has exactly one.
    pub slot: Option<u16>,
    /// In small commands.
    pub weight: usize,
    /// Until when it may wait for its groups to have leaders, on the wait clock.
    pub deadline: Monotonic,
    /// The script that it names by digest.
    pub text: Option<Box<ScriptText>>,
}

impl Deferred {
    pub fn seq(&self) -> Seq {
        self.target.waiter.client().expect("it has a client").1
    }
}

/// Why the first commands are sent again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retry {
    #[default]
    No,
    /// They are reads that their replicas have refused, mostly because their keys are being written.
    Refused,
    /// Their run has failed without an effect. This many are left to run one by one, so that each gets its own error.
    OneByOne(usize),
}

#[derive(Default)]
pub struct Queue {
    words: OwnedArgs,
    /// Each with the range of its words. Those before `first` are done with.
    commands: Vec<(Deferred, (u32, u32))>,
    first: usize,
    weight: usize,
    /// How many of the first commands are in flight as a run. They stay until it ends, because they may have to be sent again.
    pub running: usize,
    pub retry: Retry,
}

impl Queue {
    /// `is_single`: no further command is expected.
    pub fn new(is_single: bool) -> Box<Self> {
        let (count, bytes) = match is_single {
            true => (1, 64),
            false => (FIRST_COMMANDS, FIRST_BYTES),
        };
        Box::new(Self {
            words: OwnedArgs::with_capacity(3 * count, bytes),
            commands: Vec::with_capacity(count),
            ..Self::default()
        })
    }

    #[inline]
    pub fn push(&mut self, command: Deferred, call: &Invocation) {
        let first = self.words.as_args().len() as u32;
        self.words.append(&call.args);
        self.weight += command.weight;
        (self.commands).push((command, (first, call.args.len() as u32)));
    }

    pub fn len(&self) -> usize {
        self.commands.len() - self.first
    }

    pub fn weight(&self) -> usize {
        self.weight
    }

    #[inline]
    pub fn at(&self, number: usize) -> &Deferred {
        &self.commands[self.first + number].0
    }

    pub fn iter(&self) -> impl Iterator<Item = &Deferred> + Clone {
        self.commands[self.first..].iter().map(|it| &it.0)
    }

    #[inline]
    pub fn call(&self, number: usize) -> Invocation<'_> {
        let (it, (first, count)) = &self.commands[self.first + number];
        let args = self.words.as_args().part(*first as usize, *count as usize);
        let line = CommandLine::expecting(it.command, args.expect("they were added"));
        Invocation::new(line, it.database, it.caller)
    }

    /// Removes the first commands, and ends their run.
    pub fn remove(&mut self, count: usize) {
        self.weight -= self.iter().take(count).map(|it| it.weight).sum::<usize>();
        (self.first, self.running) = (self.first + count, 0);
        self.retry = match self.retry {
            Retry::OneByOne(left) if left > count => Retry::OneByOne(left - count),
            _ => Retry::No,
        };
        if (1..=self.first).contains(&self.len()) {
            self.compact();
        }
    }

    /// The queue of a client that never pauses would otherwise only grow.
    fn compact(&mut self) {
        let (old, mut words) = (self.words.as_args(), OwnedArgs::default());
        self.commands.drain(..std::mem::take(&mut self.first));
        for (_, (first, count)) in &mut self.commands {
            let args = old.part(*first as usize, *count as usize);
            *first = words.as_args().len() as u32;
            words.append(&args.expect("they were added"));
        }
        self.words = words;
    }

    pub(super) fn is_due(&self, answered: u64) -> bool {
        self.running == 0 && (answered >= self.at(0).seq().0 || planted!(RunOvertakes))
    }

    pub(super) fn forget_groups(&mut self) {
        self.commands.iter_mut().for_each(|it| it.0.group = None);
    }
}
