//! A cache of the users that scripts run as. A log entry holds the permissions as text, and many entries hold the same
//! text.

use std::cell::RefCell;
use std::rc::Rc;

use super::User;

/// The cache size per thread.
const KEPT_MAX: usize = 16;

thread_local! {
    /// Most recently used last.
    static KEPT: RefCell<Vec<Rc<User>>> = const { RefCell::new(Vec::new()) };
}

/// The user with these serialized [permissions](User::rights).
pub fn acting(rights: &[u8]) -> Rc<User> {
    KEPT.with_borrow_mut(|kept| {
        let known = kept.iter().rposition(|user| user.rights() == Some(rights));
        let user = match known {
            Some(at) => kept.remove(at),
            None => Rc::new(User::from_rights(rights)),
        };
        if kept.len() == KEPT_MAX {
            kept.remove(0);
        }
        kept.push(user.clone());
        user
    })
}
