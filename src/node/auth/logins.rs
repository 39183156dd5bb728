//! Checks names and passwords, for the Redis ports and for HTTP. Slow hashes are computed on their
//! own thread, and only for the first login, because connection pools log in often.

mod guesses;
mod hashing;
mod log_limit;
mod shared_checks;

use std::collections::HashMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use hmac::{Hmac, Mac};
use sha2::Sha256;

use ringfort_commands::acl::password::{find_fast, find_slow, is_slow, Hashing};
use ringfort_commands::acl::{User, Users};
pub use ringfort_commands::LoginRefusal;
use ringfort_settings::Settings;

use super::audit;
use crate::os::clock::steady_clock;
use crate::os::lock::Lock;
use guesses::{GuessLimiter, GuessState, GuessedAccount};
use hashing::HashingThread;
use log_limit::{FailureLine, FailureLogLimit};
use shared_checks::SharedChecks;

#[derive(Clone)]
pub struct LoginAttempt {
    pub name: Vec<u8>,
    pub password: Vec<u8>,
    /// `ip:port` of the client.
    pub from: String,
}

pub type LoginFuture = Pin<Box<dyn Future<Output = Result<Arc<User>, LoginRefusal>> + Send>>;

pub struct Logins {
    /// The key of password digests; it never leaves this process.
    secret: [u8; 32],
    verified: Mutex<Verified>,
    guesses: GuessLimiter,
    failure_log: FailureLogLimit,
    certificate_log: FailureLogLimit,
    thread: HashingThread,
    running: SharedChecks,
    /// The cluster's users are not known yet, so a failure may be spurious and is not logged.
    is_starting: AtomicBool,
}

type Digest = [u8; 32];

/// A cache of verified passwords.
#[derive(Default)]
struct Verified {
    /// The password's digest, by the slow hash that it matched.
    by_hash: HashMap<String, Digest>,
    /// The current users. Hashes that none of them has are not cached.
    users: Arc<Users>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            secret: random(),
            verified: Mutex::default(),
            guesses: GuessLimiter::default(),
            failure_log: FailureLogLimit::default(),
            certificate_log: FailureLogLimit::default(),
            thread: HashingThread::default(),
            running: SharedChecks::default(),
            is_starting: AtomicBool::new(false),
        }
    }
}

fn random() -> [u8; 32] {
    let mut bytes = [0; 32];
    let filled = crate::os::process::fill_random(&mut bytes);
    filled.expect("the OS provides random bytes");
    bytes
}

/// The parameters for hashing new passwords.
pub fn hashing(settings: &Settings) -> Hashing {
    Hashing {
        kind: settings.live().acl_password_hash,
        seed: random(),
    }
}

impl Logins {
    /// Decides a login if that is possible at once: it needs no slow hash, and its account is not
    /// throttled.
    pub fn decide_now(
        &self,
        users: &Users,
        name: &[u8],
        password: &[u8],
        from: &str,
    ) -> Option<Result<(), LoginRefusal>> {
        let account = self.guesses.account(ip_of(from), name);
        if self.guesses.is_throttled(account, steady_clock()) {
            return None;
        }
        let is_right = self.check(users, account, name, password)?;
        Some(self.decided(is_right, name, from))
    }

    /// Decides a login, however long it takes. `newest` returns the current users.
    pub async fn decide(
        self: Arc<Self>,
        newest: impl Fn() -> Arc<Users>,
        attempt: LoginAttempt,
    ) -> Result<(), LoginRefusal> {
        let (name, password, from) = (attempt.name, attempt.password, attempt.from);
        let account = self.guesses.account(ip_of(&from), &name);
        let mut users = newest();
        let digest = self.guess_digest(&users, &name, &password);
        let check = async {
            let is_repeated = self.guesses.state_of(account, &digest).is_some();
            let mut _turn = None;
            if self.guesses.is_throttled(account, steady_clock()) && !is_repeated {
                _turn = Some(self.guesses.turn(account).await?);
                users = newest();
            }
            loop {
                let is_right = match self.check(&users, account, &name, &password) {
                    Some(is_right) => is_right,
                    None => {
                        let (logins, users) = (self.clone(), users.clone());
                        let (name, password) = (name.clone(), password.clone());
                        let check = move || logins.check_slowly(&users, account, &name, &password);
                        let checked = self.thread.run(ip_of(&from), check).await;
                        checked.ok_or(LoginRefusal::TooMany)?
                    }
                };
                // The password may have been removed while it was checked.
                let before = std::mem::replace(&mut users, newest());
                if !is_right || Arc::ptr_eq(&before, &users) {
                    return Ok(is_right);
                }
            }
        };
        let is_right = self.running.run((ip_of(&from), digest), check).await?;
        let decided = self.decided(is_right, &name, &from);
        if !is_right {
            let delay = self.guesses.error_delay(account, steady_clock());
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
        decided
    }

    fn decided(&self, is_right: bool, name: &[u8], from: &str) -> Result<(), LoginRefusal> {
        if is_right {
            return Ok(());
        }
        let line = self.failure_log.note(ip_of(from), steady_clock());
        if let Some(line) = line.filter(|_| !self.is_starting.load(Relaxed)) {
            // Clients sometimes send the password in its place.
            let name = Some(name).filter(|it| self.users().find(it).is_some());
            audit::login_failed(name, from, line == FailureLine::Last);
        }
        Err(LoginRefusal::Wrong)
    }

    /// Logs a TLS handshake that failed on the client's certificate, rate-limited like logins.
    pub fn certificate_refused(&self, from: SocketAddr, reason: &str) {
        let line = self.certificate_log.note(from.ip(), steady_clock());
        if let Some(line) = line {
            audit::certificate_refused(&from.to_string(), reason, line == FailureLine::Last);
        }
    }

    /// Whether a login is right; `None` if that takes a slow hash.
    ///
    /// A password that is not known to be right counts as a guess from here on. The missing reply
    /// already tells the client something, and it may disconnect before the hash is computed.
    fn check(
        &self,
        users: &Users,
        account: GuessedAccount,
        name: &[u8],
        password: &[u8],
    ) -> Option<bool> {
        let user = users.find(name).filter(|user| user.is_on());
        let is_right = user.is_some_and(|user| {
            let known = user.passwords();
            user.has_no_password()
                || find_fast(known, password).is_some()
                || self.is_verified(known, password)
        });
        if is_right {
            return Some(true);
        }
        let digest = self.guess_digest(users, name, password);
        let needs_hash = users.hashes_to_try(name).iter().any(|hash| is_slow(hash))
            && self.guesses.state_of(account, &digest) != Some(GuessState::Wrong);
        let state = match needs_hash {
            true => GuessState::Unverified,
            false => GuessState::Wrong,
        };
        self.guesses.record(account, digest, state, steady_clock());
        (!needs_hash).then_some(false)
    }

    /// As [`Logins::check`], with the slow hash.
    fn check_slowly(
        &self,
        users: &Users,
        account: GuessedAccount,
        name: &[u8],
        password: &[u8],
    ) -> bool {
        // Another connection may have tried the same password meanwhile.
        let checked = self.check(users, account, name, password);
        let is_right = checked.unwrap_or_else(|| self.verify(users, name, password));
        let digest = self.guess_digest(users, name, password);
        match is_right {
            true => self.guesses.refund(account, &digest),
            false => (self.guesses).record(account, digest, GuessState::Wrong, steady_clock()),
        }
        is_right
    }

    /// Computes the slow hash, and remembers the password if it is right.
    fn verify(&self, users: &Users, name: &[u8], password: &[u8]) -> bool {
        let found = find_slow(users.hashes_to_try(name), password);
        let found = found.filter(|_| users.find(name).is_some_and(|user| user.is_on()));
        if let Some(hash) = found {
            let digest = self.digest(password);
            let mut verified = self.verified.locked();
            if verified.users.knows_hash(hash) {
                verified.by_hash.insert(hash.clone(), digest);
            }
        }
        found.is_some()
    }

    fn mac(&self, password: &[u8]) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new_from_slice(&self.secret);
        mac.expect("HMAC accepts any key length")
            .chain_update(password)
    }

    fn digest(&self, password: &[u8]) -> Digest {
        self.mac(password).finalize().into_bytes().into()
    }

    /// Identifies a guess. It covers the user's state, so that a password that was wrong is checked
    /// again when the user has changed.
    fn guess_digest(&self, users: &Users, name: &[u8], password: &[u8]) -> Digest {
        let is_on = users.find(name).is_some_and(|user| user.is_on());
        let hashes = users.hashes_to_try(name).iter().map(String::as_bytes);
        let mut mac = self.mac(&[u8::from(is_on)]);
        for part in [name, password].into_iter().chain(hashes) {
            mac.update(&part.len().to_le_bytes());
            mac.update(part);
        }
        mac.finalize().into_bytes().into()
    }

    /// Whether the password was already verified against one of these hashes.
    fn is_verified(&self, hashes: &[String], password: &[u8]) -> bool {
        let verified = self.verified.locked();
        let mut known = hashes.iter().filter_map(|hash| verified.by_hash.get(hash));
        known.any(|digest| self.mac(password).verify_slice(digest).is_ok())
    }

    /// Drops cached passwords whose hashes no user has any more.
    pub(crate) fn users_changed(&self, users: &Arc<Users>) {
        let mut verified = self.verified.locked();
        verified.by_hash.retain(|hash, _| users.knows_hash(hash));
        verified.users = users.clone();
    }

    /// Marks an instance that serves during startup, before the cluster's users are known.
    pub(crate) fn begin(&self) {
        self.is_starting.store(true, Relaxed);
    }

    /// Runs slow password work on the hashing thread. `None` if its queue is full.
    pub async fn offload<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.thread.run(ip_of(""), work).await
    }

    /// The newest users that it was given.
    pub(crate) fn users(&self) -> Arc<Users> {
        self.verified.locked().users.clone()
    }
}

/// A login at a node that knows only the user `default`.
pub fn log_in_alone(requirepass: &str, attempt: &LoginAttempt) -> Result<Arc<User>, LoginRefusal> {
    let users = Users::new(std::iter::empty(), requirepass);
    let user = users.find(&attempt.name).filter(|user| {
        user.has_no_password() || find_fast(user.passwords(), &attempt.password).is_some()
    });
    user.cloned().ok_or(LoginRefusal::Wrong)
}

fn ip_of(from: &str) -> IpAddr {
    let unknown = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    from.parse().map_or(unknown, |from: SocketAddr| from.ip())
}

#[cfg(test)]
mod tests;
