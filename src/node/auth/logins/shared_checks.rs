//! Lets identical logins that arrive together share one password check, so that they take one place
//! in the queue of the hashing thread.

use std::collections::HashMap;
use std::future::Future;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use super::{Digest, LoginRefusal};
use crate::os::lock::Lock;

/// Guesses are limited by address, so only logins from one address are identical.
type Key = (IpAddr, Digest);
type Verdict = Result<bool, LoginRefusal>;

/// Has an entry only while a connection waits for it.
#[derive(Default)]
pub struct SharedChecks(Mutex<HashMap<Key, Check>>);

#[derive(Default)]
struct Check {
    verdict: Arc<OnceCell<Verdict>>,
    waiting: usize,
}

/// Leaves the check when it is dropped, also if its client has disconnected.
struct Waiting<'a> {
    checks: &'a SharedChecks,
    key: Key,
}

impl SharedChecks {
    /// Runs `check`, unless an identical one is running. If that is cancelled, the next takes over.
    pub async fn run(&self, key: Key, check: impl Future<Output = Verdict>) -> Verdict {
        let verdict = {
            let mut checks = self.0.locked();
            let running = checks.entry(key).or_default();
            if running.verdict.initialized() {
                // That verdict is older than this login.
                running.verdict = Arc::default();
            }
            running.waiting += 1;
            running.verdict.clone()
        };
        let _waiting = Waiting { checks: self, key };
        *verdict.get_or_init(|| check).await
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut checks = self.checks.0.locked();
        let check = checks.get_mut(&self.key).expect("this login waits for it");
        check.waiting -= 1;
        if check.waiting == 0 {
            checks.remove(&self.key);
        }
    }
}
