//! The messages of a transaction.
//!
//! - RF.PUBLISH stands for a PUBLISH within the commit. Its message leaves like those of scripts, in the order of the commits.
//! - RF.PUBSUB marks the place of a command that the connection runs after the commit, such as SUBSCRIBE. The mark takes the keyspace
//!   events and the messages so far, so that the connection can publish them before it runs that command.

use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{canonical_int, Databases};

use super::items::PUBLISH;
use super::packed::Packing;
use super::pauses::{OwnMessages, View, MARK, VIEWS};
use crate::framework::spec::{Arity, Command, CommandFamily, Flags, Run};
use crate::scripting::{keep_published, note_own_subscription, take_published, Said};
use crate::{registry, Call, CommandError, CommandResult, Topic};

/// The first semantics version with RF.PUBLISH.
pub const PUBLISH_SINCE: u16 = 12;

const WITHIN_TRANSACTION: Command = Command {
    since: "7.2.0",
    family: CommandFamily::Transactions,
    flags: (Flags::WRITE.and(Flags::INTERNAL)).and(Flags::SKIP_SLOWLOG),
    stays_in_database: Some(|_| true),
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: PUBLISH,
        complexity: "O(1)",
        summary: "Publishes a message when its transaction commits.",
        arity: Arity::Exact(5),
        run: Run::Databases(publish),
        semantics: PUBLISH_SINCE,
        ..WITHIN_TRANSACTION
    },
    Command {
        name: MARK,
        complexity: "O(N), N: names",
        summary: "Marks the place of a publish or subscribe command in a transaction.",
        arity: Arity::AtLeast(3),
        run: Run::Databases(run),
        ..WITHIN_TRANSACTION
    },
];

/// The message of an RF.PUBLISH, and its reply.
pub fn message_of<'a>(args: &Args<'a>) -> Option<(Said, &'a [u8])> {
    let message = Said {
        topic: *Topic::ALL.get(canonical_int(args.get(1)?)? as usize)?,
        channel: args.get(2)?.into(),
        message: args.get(3)?.into(),
    };
    Some((message, args.get(4)?))
}

/// The RF.PUBLISH of a message. Replicas differ in the subscriptions that they know, so it has its reply with it.
pub fn publish_args(topic: Topic, channel: &[u8], message: &[u8], receivers: u64) -> OwnedArgs {
    let (topic, reply) = ((topic as u8).to_string(), format!(":{receivers}\r\n"));
    OwnedArgs::new([
        PUBLISH.as_bytes(),
        topic.as_bytes(),
        channel,
        message,
        reply.as_bytes(),
    ])
}

/// Adds the result of [`publish_args`] to a transaction.
pub fn pack_publish(packing: &mut Packing, database: u16, args: &OwnedArgs) {
    let command = registry()
        .find(PUBLISH.as_bytes())
        .expect("it is a command");
    packing.uncounted();
    packing.call(database, command, &args.as_args());
}

fn publish(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (message, receivers) = message_of(&call.args).ok_or(CommandError::Syntax)?;
    databases.note_message(call.database);
    keep_published(vec![message]);
    reply.raw(receivers);
    Ok(())
}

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
