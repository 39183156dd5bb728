//! A command's arguments together with its entry in the command table.
//!
//! The two must agree: this node routes a command by its entry, while the log, other nodes and
//! transactions get only the arguments, and look the name up again. So the entry is always derived
//! from the arguments, and neither can be changed afterwards. To run another command, build other
//! arguments.

use std::ops::Deref;
use std::sync::Arc;

use ringfort_cluster::entry::LoggableArgs;
use ringfort_commands::{registry, Registered};
use ringfort_protocol::{Args, OwnedArgs};

/// Arguments, and the command that they name.
#[derive(Clone, Copy)]
pub struct CommandLine<A>(Resolved<A>);

/// The read-only contents of a [`CommandLine`].
#[derive(Clone, Copy)]
pub struct Resolved<A> {
    pub command: &'static Registered,
    pub args: A,
}

/// Borrowed, owned or shared arguments.
pub trait HasArgs {
    fn view(&self) -> Args<'_>;
}

/// The arguments of a command that waits, or moves to another thread.
#[derive(Clone)]
pub enum KeptArgs {
    Owned(OwnedArgs),
    /// Those of a long write that is forwarded.
    Loggable(Box<LoggableArgs>),
}

impl KeptArgs {
    #[inline(always)]
    pub fn as_args(&self) -> Args<'_> {
        match self {
            Self::Owned(args) => args.as_args(),
            Self::Loggable(args) => Args::new(args.parts().0, args.parts().1),
        }
    }

    pub fn into_owned(self) -> OwnedArgs {
        match self {
            Self::Owned(args) => args,
            Self::Loggable(_) => OwnedArgs::copy_of(&self.as_args()),
        }
    }
}

impl<A: HasArgs> CommandLine<A> {
    /// `None` if the command is unknown, or the number of arguments is wrong.
    #[inline]
    pub fn resolve(args: A) -> Option<Self> {
        let command = registry().called(&args.view(), None)?;
        Some(Self(Resolved { command, args }))
    }

    /// For arguments that were admitted, or that the node has built itself.
    ///
    /// # Panics
    /// If the command is unknown.
    pub fn of(args: A) -> Self {
        let command = registry().named(&args.view());
        let command = command.expect("the node runs only declared commands");
        Self(Resolved { command, args })
    }

    /// Like [`CommandLine::of`], but without a lookup if the arguments name `likely`.
    #[inline(always)]
    pub fn expecting(likely: &'static Registered, args: A) -> Self {
        let command = match likely.is_named_by(&args.view()) {
            true => likely,
            false => CommandLine::of(args.view()).command,
        };
        Self(Resolved { command, args })
    }

    #[inline(always)]
    pub fn borrowed(&self) -> CommandLine<Args<'_>> {
        let (command, args) = (self.command, self.args.view());
        CommandLine(Resolved { command, args })
    }

    pub fn copied(&self) -> CommandLine<OwnedArgs> {
        let (command, args) = (self.command, OwnedArgs::copy_of(&self.args.view()));
        CommandLine(Resolved { command, args })
    }

    /// A copy that can become part of a log entry.
    pub fn loggable(&self) -> CommandLine<KeptArgs> {
        let (command, (bytes, spans)) = (self.command, self.args.view().parts());
        let args = KeptArgs::Loggable(Box::new(LoggableArgs::copy_of(bytes, spans)));
        CommandLine(Resolved { command, args })
    }

    pub fn into_args(self) -> A {
        self.0.args
    }
}

impl CommandLine<OwnedArgs> {
    pub fn shared(self) -> CommandLine<Arc<OwnedArgs>> {
        let (command, args) = (self.command, Arc::new(self.0.args));
        CommandLine(Resolved { command, args })
    }
}

impl CommandLine<KeptArgs> {
    pub fn into_owned(self) -> CommandLine<OwnedArgs> {
        let (command, args) = (self.command, self.0.args.into_owned());
        CommandLine(Resolved { command, args })
    }

    /// Mutable, so that the rest of an entry can be written before them. They cannot be changed through it.
    pub fn loggable_args(&mut self) -> Option<&mut LoggableArgs> {
        match &mut self.0.args {
            KeptArgs::Owned(_) => None,
            KeptArgs::Loggable(args) => Some(args),
        }
    }
}

impl From<CommandLine<OwnedArgs>> for CommandLine<KeptArgs> {
    #[inline]
    fn from(line: CommandLine<OwnedArgs>) -> Self {
        let (command, args) = (line.command, KeptArgs::Owned(line.0.args));
        CommandLine(Resolved { command, args })
    }
}

impl<A> Deref for CommandLine<A> {
    type Target = Resolved<A>;

    #[inline(always)]
    fn deref(&self) -> &Resolved<A> {
        &self.0
    }
}

impl HasArgs for Args<'_> {
    #[inline(always)]
    fn view(&self) -> Args<'_> {
        *self
    }
}

impl HasArgs for OwnedArgs {
    #[inline(always)]
    fn view(&self) -> Args<'_> {
        self.as_args()
    }
}

impl HasArgs for KeptArgs {
    #[inline(always)]
    fn view(&self) -> Args<'_> {
        self.as_args()
    }
}

impl HasArgs for Arc<OwnedArgs> {
    #[inline(always)]
    fn view(&self) -> Args<'_> {
        self.as_args()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_arguments_decide_the_command_whatever_was_expected() {
        let all = &registry().commands;
        for called in all.iter().filter(|it| it.subcommands.is_empty()) {
            let args = OwnedArgs::new([called.command.name.to_lowercase(), "x".into()]);
            for likely in &registry().by_id {
                let line = CommandLine::expecting(likely, args.as_args());
                assert_eq!(line.command.id, called.id, "{}", likely.full_name);
            }
        }
        let config = registry().find(b"CONFIG").unwrap();
        let line = CommandLine::expecting(config, OwnedArgs::new(["config", "get", "port"]));
        assert_eq!(line.command.full_name, "config|get");
    }
}
