//! Permission checks for HTTP. Passwords are checked in `logins`.

pub use ringfort_commands::acl::{HttpRight, User, Users, DEFAULT_USER};
use ringfort_commands::registry;
use ringfort_protocol::OwnedArgs;

/// Whether a user may run a command, for HTTP routes that do the same as that command.
pub fn may_run(user: &User, command: &[&str]) -> bool {
    let args = OwnedArgs::new(command);
    let args = args.as_args();
    let command = registry().resolve(&args);
    command.is_ok_and(|command| user.check(command, &args, 0).is_ok())
}
