//! ACL denials and their error messages.

use std::borrow::Cow;

use ringfort_protocol::Args;

use super::super::{CommandError, Registered};
use super::User;

/// The missing permission. If several selectors deny a call, the variant declared last is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeniedWhat {
    Database,
    Command,
    Key,
    Channel,
}

impl DeniedWhat {
    /// The name used in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Self::Database => "database",
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
        }
    }
}

/// The reason why a call was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denied {
    pub what: DeniedWhat,
    /// The index of the denied argument; 0 for the command itself.
    pub at: usize,
}

impl Denied {
    pub const COMMAND: Denied = Denied {
        what: DeniedWhat::Command,
        at: 0,
    };

    /// The error reply. It does not name keys, which may be confidential.
    pub fn error(self, user: &User, command: &Registered) -> CommandError {
        CommandError::new(format!("NOPERM {}", self.reason(user, command)))
    }

    /// The error text without its code.
    pub fn reason(self, user: &User, command: &Registered) -> String {
        match self.what {
            DeniedWhat::Database => "No permissions to access database".into(),
            DeniedWhat::Key => "No permissions to access a key".into(),
            DeniedWhat::Channel => "No permissions to access a channel".into(),
            DeniedWhat::Command => format!(
                "User {} has no permissions to run the '{}' command",
                user.name_text(),
                command.known_as()
            ),
        }
    }

    /// The detailed text for ACL DRYRUN, which names the denied argument.
    pub fn explained(self, user: &User, command: &Registered, args: &Args) -> String {
        let kind = self.what.name();
        if self.what == DeniedWhat::Command {
            return self.reason(user, command);
        }
        if self.at == 0 {
            return format!(
                "User {} has no permissions to access the {kind}",
                user.name_text()
            );
        }
        format!(
            "User {} has no permissions to access the '{}' {kind}",
            user.name_text(),
            String::from_utf8_lossy(args.at(self.at))
        )
    }

    /// The error of EXEC for a command that was allowed when it was queued.
    pub fn since_queued(self) -> CommandError {
        let reason = match self.what {
            DeniedWhat::Command => "no permission to execute the command or subcommand",
            DeniedWhat::Key => "no permission to touch the specified keys",
            DeniedWhat::Channel => "no permission to access one of the channels used as arguments",
            DeniedWhat::Database => "no permission to access the database",
        };
        CommandError::new(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
             command is no longer allowed for the following reason: {reason}"
        ))
    }

    /// What ACL LOG names: the command, the key or the channel.
    pub fn object<'a>(self, command: &'a Registered, args: &Args<'a>) -> Cow<'a, [u8]> {
        match self.at {
            0 => command.known_as().as_bytes().into(),
            at => args.at(at).into(),
        }
    }
}
