//! A command on its way to its data.

use std::ops::Deref;

use ringfort_commands::{Call, Session};
use ringfort_protocol::Args;
use ringfort_store::Timestamp;

use super::caller::Caller;
use super::line::{CommandLine, Resolved};
use super::target::ReplyTo;
use crate::clients::OpenConn;

/// A command with its arguments and context. It is the same at every group that it visits.
#[derive(Clone, Copy)]
pub struct Invocation<'a> {
    pub line: CommandLine<Args<'a>>,
    pub database: u16,
    pub caller: Caller,
}

impl<'a> Deref for Invocation<'a> {
    type Target = Resolved<Args<'a>>;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        &self.line
    }
}

impl<'a> Invocation<'a> {
    #[inline(always)]
    pub(crate) fn new(line: CommandLine<Args<'a>>, database: u16, caller: Caller) -> Self {
        Self {
            line,
            database,
            caller,
        }
    }

    /// A command that the node has built itself, and that no client's options affect.
    pub(crate) fn internal(args: Args<'a>, database: u16) -> Self {
        Self::new(CommandLine::of(args), database, Caller::default())
    }

    /// With the caller's options that `target` carries.
    #[inline]
    pub(crate) fn for_reply(target: &ReplyTo, line: CommandLine<Args<'a>>, database: u16) -> Self {
        Self::new(line, database, target.caller())
    }

    /// The command that `args` name, for the same caller and database.
    #[inline]
    pub(crate) fn with_args<'b>(&self, args: Args<'b>) -> Invocation<'b> {
        let line = CommandLine::expecting(self.command, args);
        Invocation::new(line, self.database, self.caller)
    }

    /// The input for a handler that needs no randomness.
    pub(crate) fn call(&self, now: Timestamp) -> Call<'a> {
        Call {
            args: self.args,
            now,
            seed: 0,
            database: self.database,
            proto: self.caller.proto,
            semantics: Call::SEMANTICS_NEWEST,
        }
    }
}

/// An admitted command, on the worker of its connection, before its reply has been written or
/// reserved (`ReplyRouter::target_of`).
#[derive(Clone, Copy)]
pub struct ClientCall<'a> {
    pub invocation: Invocation<'a>,
    pub conn: &'a OpenConn,
    /// Whether the reply is sent (CLIENT REPLY).
    pub wanted: bool,
}

impl<'a> ClientCall<'a> {
    /// A command that the node runs on behalf of a client, which gets the reply.
    pub(crate) fn of(session: &Session, conn: &'a OpenConn, args: Args<'a>) -> Self {
        let line = CommandLine::of(args);
        Self {
            invocation: Invocation::new(line, session.database, Caller::of(session)),
            conn,
            wanted: true,
        }
    }

    /// Another command, whose reply the client gets instead.
    #[inline]
    pub(crate) fn with_args<'b>(&self, args: Args<'b>) -> ClientCall<'b>
    where
        'a: 'b,
    {
        ClientCall {
            invocation: self.invocation.with_args(args),
            conn: self.conn,
            wanted: self.wanted,
        }
    }
}
