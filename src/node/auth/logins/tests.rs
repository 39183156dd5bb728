//! Logins with slow hashes: a hash is computed once, and changes take effect immediately.

use ringfort_commands::acl::password::Hashing;
use ringfort_settings::PasswordHash;

use ringfort_protocol::OwnedArgs;

use super::*;
use crate::testing::{Alone, FakeClient};

/// Parses the users of an ACL file.
fn users(text: &str) -> Arc<Users> {
    let hashing = Hashing {
        kind: PasswordHash::Argon2id,
        seed: [1; 32],
    };
    let load = OwnedArgs::new(["ACL", "LOAD", text]);
    let change = Users::default().change(&load.as_args(), &hashing);
    let items = change.unwrap().items;
    let kept = items.iter();
    let kept = kept.filter_map(|(name, rules)| Some((&**name, rules.as_deref()?)));
    Arc::new(Users::new(kept, ""))
}

fn attempt(name: &str, password: &str) -> LoginAttempt {
    LoginAttempt {
        name: name.into(),
        password: password.into(),
        from: "10.0.0.1:5".into(),
    }
}

#[tokio::test]
async fn only_the_first_login_with_a_password_takes_time() {
    let logins = Arc::new(Logins::default());
    let known = users("user u on >secret\nuser off >secret\nuser open on nopass");
    logins.users_changed(&known);
    let now = |users: &Users, name: &str, password: &str| {
        logins.decide_now(users, name.as_bytes(), password.as_bytes(), "10.0.0.1:5")
    };
    assert_eq!(now(&known, "u", "secret"), None);
    assert_eq!(now(&known, "open", "x"), Some(Ok(())));
    let decide = |name: &str, password: &str| {
        let logins = logins.clone();
        let known = known.clone();
        logins.decide(move || known.clone(), attempt(name, password))
    };
    assert_eq!(decide("u", "secret").await, Ok(()));
    assert_eq!(now(&known, "u", "secret"), Some(Ok(())));
    // Timing does not reveal which users exist.
    for (name, password) in [("u", "other"), ("off", "secret"), ("nobody", "secret")] {
        assert_eq!(now(&known, name, password), None, "{name}");
        assert_eq!(decide(name, password).await, Err(LoginRefusal::Wrong));
    }
    let changed = users("user u on >other");
    logins.users_changed(&changed);
    assert!(logins.verified.locked().by_hash.is_empty());
    assert_eq!(now(&changed, "u", "secret"), None);
}

/// Regression: each login took a place in the hashing queue, and those beyond 1,024 were refused.
#[tokio::test]
async fn a_storm_of_identical_logins_is_admitted_although_the_first_client_leaves() {
    let (logins, known) = (Arc::new(Logins::default()), users("user u on >secret"));
    logins.users_changed(&known);
    let (release, released) = std::sync::mpsc::channel::<()>();
    let other = logins.clone();
    tokio::spawn(async move { other.offload(move || released.recv()).await });
    let log_in = |_| {
        let known = known.clone();
        tokio::spawn(
            logins
                .clone()
                .decide(move || known.clone(), attempt("u", "secret")),
        )
    };
    let mut storm: Vec<_> = (0..3000).map(log_in).collect();
    // Tasks run in order, so all logins wait for the busy thread after this one.
    tokio::spawn(async {}).await.unwrap();
    storm.remove(0).abort();
    drop(release);
    for login in storm {
        assert_eq!(login.await.unwrap(), Ok(()));
    }
}

#[tokio::test]
async fn a_password_removed_during_its_check_is_rejected() {
    let logins = Arc::new(Logins::default());
    let (before, after) = (users("user u on >secret"), users("user u on >other"));
    logins.users_changed(&after);
    let asked = std::cell::Cell::new(0);
    let newest = || match asked.replace(asked.get() + 1) {
        0 => before.clone(),
        _ => after.clone(),
    };
    let decided = logins.clone().decide(newest, attempt("u", "secret"));
    assert_eq!(decided.await, Err(LoginRefusal::Wrong));
    assert!(logins.verified.locked().by_hash.is_empty());
}

/// The SHA-256 of `abc`.
const ABC: &str = "#ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
const FROM: &str = "10.0.0.1:9";

#[tokio::test]
async fn a_repeated_wrong_password_costs_one_hash_and_throttles_nobody() {
    let logins = Arc::new(Logins::default());
    let known = users("user u on >new");
    logins.users_changed(&known);
    for (password, expected) in [("new", Ok(())), ("old", Err(LoginRefusal::Wrong))] {
        let first = logins
            .clone()
            .decide(|| known.clone(), attempt("u", password));
        assert_eq!(first.await, expected);
    }
    for _ in 0..100 {
        let again = logins.decide_now(&known, b"u", b"old", FROM);
        assert_eq!(again, Some(Err(LoginRefusal::Wrong)));
    }
    let right = logins.decide_now(&known, b"u", b"new", FROM);
    assert_eq!(right, Some(Ok(())));
    // The operator allows the old password again.
    let changed = users("user u on >new >old");
    logins.users_changed(&changed);
    let old = logins
        .clone()
        .decide(|| changed.clone(), attempt("u", "old"));
    assert_eq!(old.await, Ok(()));
}

#[test]
fn guesses_count_although_nobody_waits_for_their_hashes() {
    let logins = Logins::default();
    let known = users(&format!("user u on >slow {ABC}\nuser v on {ABC}"));
    for guess in 0..11 {
        assert_eq!(logins.decide_now(&known, b"u", &[guess], FROM), None);
    }
    // An immediate reply would tell the guesser that this one is right.
    assert_eq!(logins.decide_now(&known, b"u", b"abc", FROM), None);
    for (name, from) in [(b"v", FROM), (b"u", "10.0.0.2:9")] {
        let other = logins.decide_now(&known, name, b"abc", from);
        assert_eq!(other, Some(Ok(())));
    }
}

#[tokio::test]
async fn parallel_guesses_are_checked_one_at_a_time() {
    let logins = Arc::new(Logins::default());
    let known = users(&format!("user u on {ABC}"));
    let login = |password: &str| {
        let known = known.clone();
        let decided = (logins.clone()).decide(move || known.clone(), attempt("u", password));
        tokio::spawn(decided)
    };
    let begun = std::time::Instant::now();
    for guess in 0..31 {
        login(&guess.to_string());
    }
    assert_eq!(login("abc").await.unwrap(), Ok(()));
    assert!(begun.elapsed().as_millis() >= 20 * 24);
}

/// Regression: the connection's next login succeeded with any password.
#[test]
fn the_login_result_of_a_rejected_command_is_not_reused() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let mut client = FakeClient::of(&mut alone.worker);
    client.session.login = Some(Ok(()));
    // The user `default` needs no password any more.
    let auth = OwnedArgs::new(["AUTH", "secret"]);
    let reply = alone.worker.end_login(&mut client.session, &auth);
    assert!(reply.starts_with(b"-ERR AUTH <password> called without"));
    assert_eq!(client.session.login, None);
    alone.stop();
}
