//! Command errors, with exactly the same texts as in Redis.

use std::borrow::Cow;

use ringfort_protocol::{Reply, TooLong};
use ringfort_store::WrongType;

/// An error reply. The variants are those that many commands share; `Other` carries a whole text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandError {
    WrongType,
    Syntax,
    NotAnInteger,
    NotAFloat,
    NoSuchKey,
    IndexOutOfRange,
    OutOfRange,
    /// The reply is too large to build on the worker and must be offloaded. Never sent to a client.
    TooLong,
    /// A constant error text, including its code. The double reference, like the box in the next variant, keeps a
    /// command's result small enough to be returned in two registers.
    Fixed(&'static &'static str),
    /// A complete error text with its code: `ERR min or max is not a float`.
    Other(Box<Cow<'static, str>>),
}

/// The result of a handler. On success the reply has been written; an error replaces any partial reply.
pub type CommandResult = Result<(), CommandError>;

impl CommandError {
    pub fn new(text: impl Into<Cow<'static, str>>) -> Self {
        CommandError::Other(Box::new(text.into()))
    }

    pub fn text(&self) -> &str {
        match self {
            CommandError::WrongType => {
                "WRONGTYPE Operation against a key holding the wrong kind of value"
            }
            CommandError::Syntax => "ERR syntax error",
            CommandError::NotAnInteger => "ERR value is not an integer or out of range",
            CommandError::NotAFloat => "ERR value is not a valid float",
            CommandError::NoSuchKey => "ERR no such key",
            CommandError::IndexOutOfRange => "ERR index out of range",
            CommandError::OutOfRange => "ERR value is out of range",
            CommandError::TooLong => "ERR the answer is too long",
            CommandError::Fixed(text) => text,
            CommandError::Other(text) => text,
        }
    }

    pub fn write(&self, reply: &mut Reply) {
        reply.error(self.text());
    }
}

impl From<TooLong> for CommandError {
    fn from(_: TooLong) -> Self {
        CommandError::TooLong
    }
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> Self {
        CommandError::WrongType
    }
}
