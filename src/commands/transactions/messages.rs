//! Marks the place of a PUBLISH or a change of subscriptions in a transaction that runs on copies. The mark takes the keyspace events
//! and the scripts' messages so far, so that the connection can publish them before it runs the command at that place.

use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::{canonical_int, Databases};

use super::packed::Packing;
use super::pauses::{OwnMessages, View, MARK, VIEWS};
use crate::framework::spec::{Arity, Command, CommandFamily, Flags, Run};
use crate::scripting::{note_own_subscription, take_published};
use crate::{registry, Call, CommandError, CommandResult, Topic};

pub static COMMANDS: &[Command] = &[Command {
    name: MARK,
    since: "7.2.0",
    family: CommandFamily::Transactions,
    complexity: "O(N), N: names",
    summary: "Marks the place of a publish or subscribe command in a transaction.",
    arity: Arity::AtLeast(3),
    flags: (Flags::WRITE.and(Flags::INTERNAL)).and(Flags::SKIP_SLOWLOG),
    run: Run::Databases(run),
    stays_in_database: Some(|_| true),
    ..Command::BASE
}];

/// How a command changes its client's subscriptions.
pub struct SubscriptionChange {
    pub topic: Topic,
    /// 1 if it adds the names, and -1 if it removes them.
    pub step: i64,
    pub names: Vec<Vec<u8>>,
}

impl SubscriptionChange {
    pub const NONE: Self = Self {
        topic: Topic::Channel,
        step: 0,
        names: Vec::new(),
    };
}

/// Adds a mark to a transaction.
pub fn pack(packing: &mut Packing, database: u16, change: &SubscriptionChange) {
    let topic = (change.topic as u8).to_string();
    let mut args = OwnedArgs::new([MARK, &topic, &change.step.to_string()]);
    args.extend(&change.names);
    let command = registry().find(MARK.as_bytes()).expect("it is a command");
    packing.uncounted();
    packing.command_on_copies(database, command, &args.as_args());
}

fn run(copies: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let number = |at| canonical_int(call.arg(at)).ok_or(CommandError::Syntax);
    let (topic, step) = (Topic::ALL.get(number(1)? as usize), number(2)?);
    for name in call.args.from(3) {
        note_own_subscription(*topic.ok_or(CommandError::Syntax)?, name, step);
    }
    let messages = OwnMessages {
        events: copies.take_key_events(None).events,
        of_scripts: take_published(),
    };
    VIEWS.with_borrow_mut(|views| views.push(View::Messages(messages)));
    // The connection replaces this reply.
    reply.ok();
    Ok(())
}
