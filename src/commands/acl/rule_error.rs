//! Errors in ACL rules, with Redis' messages.

/// Why a rule is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    Syntax,
    /// It names an unknown command or category.
    Unknown,
    /// First-argument rules are only valid for top-level commands.
    FirstArgOfSubcommand,
    KeysBehindAll,
    ChannelsBehindAll,
    NoSuchPassword,
    NoHash,
    NoSlowHash,
}

impl RuleError {
    pub fn text(self) -> &'static str {
        match self {
            Self::Syntax => "Syntax error",
            Self::Unknown => "Unknown command or category name in ACL",
            Self::FirstArgOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            Self::KeysBehindAll => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                 effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            Self::ChannelsBehindAll => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have \
                 any effect. Try 'resetchannels' to start with an empty list of channels"
            }
            Self::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            Self::NoHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            Self::NoSlowHash => {
                "A slow password hash must be like $argon2id$v=19$m=19456,t=2,p=1$SALT$HASH, with at most m=65536, t=8, \
                 p=4"
            }
        }
    }
}
