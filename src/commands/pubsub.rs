//! Declarations of the pub/sub commands. The handlers, in the submodules, write the replies; the node tracks the
//! subscriptions ([`super::Host`]).

mod ask;
mod publish;
mod subscribe;
#[cfg(test)]
mod tests;

use super::acl::ChannelUse;
use super::help::HELP;
use crate::framework::spec::{Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run};

/// The flags of all commands that change their connection's subscriptions.
const OF_CONNECTION: Flags = Flags::PUBSUB
    .and(Flags::NOSCRIPT)
    .and(Flags::LOADING)
    .and(Flags::STALE)
    .and(Flags::PUSHES);

const PUBLISHES: Flags = Flags::PUBSUB
    .and(Flags::LOADING)
    .and(Flags::STALE)
    .and(Flags::FAST)
    .and(Flags::AFTER_OTHERS);

/// Shard channels have slots like keys, but are not keys.
const SHARD_CHANNELS: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyFlags::NOT_KEY)];

const BASE: Command = Command {
    family: CommandFamily::PubSub,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "PSUBSCRIBE",
        since: "2.0.0",
        complexity: "O(N), N: patterns",
        summary: "Subscribes to the channels whose names match patterns.",
        arity: Arity::AtLeast(2),
        args: &[Arg::pattern("pattern").multiple()],
        flags: OF_CONNECTION,
        channels: ChannelUse::EachPattern,
        run: Run::Session(subscribe::psubscribe),
        ..BASE
    },
    Command {
        name: "PUBLISH",
        since: "2.0.0",
        complexity: "O(N + M), N: subscribers of the channel, M: patterns of all clients",
        summary: "Publishes a message to a channel.",
        arity: Arity::Exact(3),
        args: &[Arg::string("channel"), Arg::string("message")],
        flags: PUBLISHES,
        channels: ChannelUse::First,
        run: Run::Session(publish::publish),
        ..BASE
    },
    PUBSUB,
    Command {
        name: "PUNSUBSCRIBE",
        since: "2.0.0",
        complexity: "O(N), N: patterns",
        summary: "Unsubscribes from patterns.",
        arity: Arity::AtLeast(1),
        args: &[Arg::pattern("pattern").optional().multiple()],
        flags: OF_CONNECTION,
        run: Run::Session(subscribe::punsubscribe),
        ..BASE
    },
    Command {
        name: "SPUBLISH",
        since: "7.0.0",
        complexity: "O(N), N: subscribers of the channel",
        summary: "Publishes a message to a shard channel.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::NOT_KEY)],
        args: &[Arg::string("shardchannel"), Arg::string("message")],
        flags: PUBLISHES,
        channels: ChannelUse::First,
        run: Run::Session(publish::spublish),
        ..BASE
    },
    Command {
        name: "SSUBSCRIBE",
        since: "7.0.0",
        complexity: "O(N), N: channels",
        summary: "Subscribes to shard channels.",
        arity: Arity::AtLeast(2),
        keys: SHARD_CHANNELS,
        args: &[Arg::string("shardchannel").multiple()],
        flags: OF_CONNECTION,
        channels: ChannelUse::Each,
        run: Run::Session(subscribe::ssubscribe),
        ..BASE
    },
    Command {
        name: "SUBSCRIBE",
        since: "2.0.0",
        complexity: "O(N), N: channels",
        summary: "Subscribes to channels.",
        arity: Arity::AtLeast(2),
        args: &[Arg::string("channel").multiple()],
        flags: OF_CONNECTION,
        channels: ChannelUse::Each,
        run: Run::Session(subscribe::subscribe),
        ..BASE
    },
    Command {
        name: "SUNSUBSCRIBE",
        since: "7.0.0",
        complexity: "O(N), N: channels",
        summary: "Unsubscribes from shard channels.",
        arity: Arity::AtLeast(1),
        keys: SHARD_CHANNELS,
        args: &[Arg::string("shardchannel").optional().multiple()],
        flags: OF_CONNECTION,
        run: Run::Session(subscribe::sunsubscribe),
        ..BASE
    },
    Command {
        name: "UNSUBSCRIBE",
        since: "2.0.0",
        complexity: "O(N), N: channels",
        summary: "Unsubscribes from channels.",
        arity: Arity::AtLeast(1),
        args: &[Arg::string("channel").optional().multiple()],
        flags: OF_CONNECTION,
        run: Run::Session(subscribe::unsubscribe),
        ..BASE
    },
];

/// What the subcommands of PUBSUB have in common.
const ASKS: Command = Command {
    since: "2.8.0",
    family: CommandFamily::PubSub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE),
    ..Command::BASE
};

const PUBSUB: Command = Command {
    name: "PUBSUB",
    since: "2.8.0",
    family: CommandFamily::PubSub,
    summary: "Groups the Pub/Sub introspection commands.",
    subcommands: &[
        Command {
            name: "CHANNELS",
            complexity: "O(N), N: channels with subscribers",
            summary: "Lists the channels that have subscribers.",
            args: &[Arg::pattern("pattern").optional()],
            run: Run::Session(ask::channels),
            ..ASKS
        },
        Command {
            since: "6.2.0",
            family: CommandFamily::PubSub,
            ..HELP
        },
        Command {
            name: "NUMPAT",
            summary: "Counts the patterns that have subscribers.",
            arity: Arity::Exact(2),
            run: Run::Session(ask::numpat),
            ..ASKS
        },
        Command {
            name: "NUMSUB",
            complexity: "O(N), N: channels requested",
            summary: "Counts the subscribers of channels, excluding pattern subscribers.",
            args: &[Arg::string("channel").optional().multiple()],
            run: Run::Session(ask::numsub),
            ..ASKS
        },
        Command {
            name: "SHARDCHANNELS",
            since: "7.0.0",
            complexity: "O(N), N: channels with subscribers",
            summary: "Lists the shard channels that have subscribers.",
            args: &[Arg::pattern("pattern").optional()],
            run: Run::Session(ask::shardchannels),
            ..ASKS
        },
        Command {
            name: "SHARDNUMSUB",
            since: "7.0.0",
            complexity: "O(N), N: channels requested",
            summary: "Counts the subscribers of shard channels.",
            args: &[Arg::string("shardchannel").optional().multiple()],
            run: Run::Session(ask::shardnumsub),
            ..ASKS
        },
    ],
    ..Command::CONTAINER
};
