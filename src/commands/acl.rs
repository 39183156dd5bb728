//! Users and their permissions: rules in the syntax of ACL SETUSER, and the check whether a user may make a call. Plain
//! values only: the node stores the users and tracks which one each connection uses.

mod acting;
mod denied;
pub mod file;
mod http_right;
mod key_rights;
mod merge;
pub mod password;
mod pattern;
mod rule_error;
mod selector;
mod user;
mod users;

pub use crate::framework::channels::ChannelUse;
pub use acting::acting;
pub use denied::{Denied, DeniedWhat};
pub use http_right::HttpRight;
pub use key_rights::KeyRights;
pub use rule_error::RuleError;
pub(super) use selector::access_of;
pub use user::{FoundKeyRights, User};
pub use users::{kept_name, Users, UsersChange, DEFAULT_USER};
