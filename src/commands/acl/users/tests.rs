//! Rules as people write them, what is shown of them, and what they allow.

use super::*;
use crate::acl::password::tests::hashing;
use crate::acl::password::{find_fast, sha256_hex};
use crate::acl::{ChannelUse, Denied, DeniedWhat, HttpRight};
use crate::registry;
use ringfort_protocol::OwnedArgs;
use ringfort_settings::PasswordHash;

/// Users that ACL SETUSER has made, one line each: a name and its rules.
fn users(lines: &[&str]) -> Users {
    let mut kept: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for line in lines {
        let words = ["ACL", "SETUSER"].into_iter().chain(line.split(' '));
        let known = Users::new(items(&kept), "");
        let change = known.change(&OwnedArgs::new(words).as_args(), &fast());
        for (name, rules) in change
            .unwrap_or_else(|error| panic!("{line}: {error:?}"))
            .items
        {
            kept.insert(name, rules.expect("nobody is removed"));
        }
    }
    Users::new(items(&kept), "")
}

fn fast() -> Hashing {
    hashing(PasswordHash::Sha256)
}

/// The error of a command that changes users.
fn change<'a>(users: &Users, words: impl Iterator<Item = &'a str>) -> CommandError {
    let args = OwnedArgs::new(words);
    users.change(&args.as_args(), &fast()).unwrap_err()
}

fn items(kept: &BTreeMap<String, Vec<u8>>) -> impl Iterator<Item = (&str, &[u8])> {
    kept.iter()
        .map(|(name, rules)| (name.as_str(), rules.as_slice()))
}

fn denied(user: &User, line: &str, database: u16) -> Option<Denied> {
    let args = OwnedArgs::new(line.split(' '));
    let command = registry()
        .resolve(&args.as_args())
        .unwrap_or_else(|text| panic!("{line}: {text}"));
    user.check(command, &args.as_args(), database).err()
}

#[test]
fn rules_are_kept_as_redis_shows_them() {
    for (rules, shown) in [
        ("", "off sanitize-payload resetchannels -@all"),
        ("on nopass", "on nopass sanitize-payload resetchannels -@all"),
        ("+@read -get +set|foo +client|id", "off sanitize-payload resetchannels -@all +@read -get +set|foo +client|id"),
        ("%R~r* %W~w* %RW~rw* &ch*", "off sanitize-payload %R~r* %W~w* ~rw* resetchannels &ch* -@all"),
        ("+@all -get +get", "off sanitize-payload resetchannels +@all +get"),
        ("+config -config|get +config|set -config", "off sanitize-payload resetchannels -@all -config"),
        ("%R~* %W~*", "off sanitize-payload ~* resetchannels -@all"),
        ("(+get ~a*) ()", "off sanitize-payload resetchannels -@all (~a* resetchannels -@all +get) (resetchannels -@all)"),
        ("( +get ~a* )", "off sanitize-payload resetchannels -@all (~a* resetchannels -@all +get)"),
        ("db=3,1 +get", "off sanitize-payload resetchannels db=1,3 -@all +get"),
        ("allkeys allchannels allcommands skip-sanitize-payload", "off skip-sanitize-payload ~* &* +@all"),
        ("on +get reset", "off sanitize-payload resetchannels -@all"),
    ] {
        let users = users(&[&format!("u {rules}")]);
        let user = users.find(b"u").unwrap();
        assert_eq!(String::from_utf8_lossy(&user.rules()), shown, "{rules}");
        assert_eq!(User::from_rules(b"u", shown.as_bytes()), **user, "{rules}");
    }
}

#[test]
fn what_is_no_rule_is_refused_in_redis_words() {
    let users = users(&["u on", "all ~* &*"]);
    for (rule, text) in [
        ("foo", "Error in ACL SETUSER modifier 'foo': Syntax error"),
        ("+foo", "Error in ACL SETUSER modifier '+foo': Unknown command or category name in ACL"),
        ("+rf.eval", "Error in ACL SETUSER modifier '+rf.eval': Unknown command or category name in ACL"),
        ("-get|x", "Error in ACL SETUSER modifier '-get|x': Unknown command or category name in ACL"),
        ("+get|x|y", "Error in ACL SETUSER modifier '+get|x|y': Unknown command or category name in ACL"),
        ("+config|get|x", "Error in ACL SETUSER modifier '+config|get|x': Allowing first-arg of a subcommand is not supported"),
        ("%X~a", "Error in ACL SETUSER modifier '%X~a': Syntax error"),
        ("%~a", "Error in ACL SETUSER modifier '%~a': Syntax error"),
        ("<x", "Error in ACL SETUSER modifier '<x': The password you are trying to remove from the user does not exist"),
        ("(+get", "Unmatched parenthesis in acl selector starting at '(+get'."),
        ("(+get on)", "Error in ACL SETUSER modifier '(+get on)': Syntax error"),
        ("db=x", "Error in ACL SETUSER modifier 'db=x': Syntax error"),
    ] {
        let words = ["ACL", "SETUSER", "u"].into_iter().chain(rule.split(' '));
        let error = change(&users, words);
        assert_eq!(error.text(), format!("ERR {text}"));
    }
    for rule in ["~a", "%R~a", "&a"] {
        let error = change(&users, ["ACL", "SETUSER", "all", rule].into_iter());
        let start =
            format!("ERR Error in ACL SETUSER modifier '{rule}': Adding a pattern after the *");
        assert!(error.text().starts_with(&start), "{}", error.text());
    }
}

#[test]
fn a_user_may_do_what_its_rules_allow() {
    let users = users(&[
        "r on %R~k* +@all",
        "w on %W~k* +@all",
        "c on ~k* &ch* +@read +set|k1 +config|get +subscribe +psubscribe +publish +sort +eval",
        "s on (+get ~a*) (+set ~b*)",
        "d on ~* +@all db=1,2",
    ]);
    for (name, line, what) in [
        ("r", "GET k1", None),
        ("r", "SET k1 v", Some(DeniedWhat::Key)),
        ("r", "EXISTS k1", None),
        ("r", "EXISTS j1", Some(DeniedWhat::Key)),
        ("r", "BITFIELD k1 GET u8 0", None),
        ("r", "BITFIELD k1 SET u8 0 1", Some(DeniedWhat::Key)),
        ("r", "EXPIRE k1 1", Some(DeniedWhat::Key)),
        ("w", "SET k1 v", None),
        ("w", "SET k1 v GET", Some(DeniedWhat::Key)),
        ("w", "GET k1", Some(DeniedWhat::Key)),
        ("w", "APPEND k1 v", None),
        ("w", "INCR k1", Some(DeniedWhat::Key)),
        ("c", "MGET k1 k2", None),
        ("c", "MGET k1 j", Some(DeniedWhat::Key)),
        ("c", "SET k1 v", None),
        ("c", "SET k2 v", Some(DeniedWhat::Command)),
        ("c", "CONFIG GET x", None),
        ("c", "CONFIG SET x y", Some(DeniedWhat::Command)),
        ("c", "SUBSCRIBE ch1 ch2", None),
        ("c", "SUBSCRIBE ch1 x", Some(DeniedWhat::Channel)),
        ("c", "PSUBSCRIBE ch*", None),
        ("c", "PSUBSCRIBE ch1", Some(DeniedWhat::Channel)),
        ("c", "PUBLISH x y", Some(DeniedWhat::Channel)),
        ("c", "SORT k1 STORE j", Some(DeniedWhat::Key)),
        ("c", "EVAL x 2 k1 j1", Some(DeniedWhat::Key)),
        ("c", "EVAL x 1 k1 j1", None),
        ("c", "AUTH x", None),
        ("s", "GET a", None),
        ("s", "SET b v", None),
        ("s", "GET b", Some(DeniedWhat::Key)),
        ("s", "DEL a", Some(DeniedWhat::Command)),
        ("d", "GET k", None),
        ("d", "SELECT 2", None),
        ("d", "SELECT 3", Some(DeniedWhat::Database)),
        ("d", "MOVE k 3", Some(DeniedWhat::Database)),
        ("d", "COPY a b DB 2", None),
        ("d", "COPY a b DB 2 DB 0", Some(DeniedWhat::Database)),
        ("d", "COPY a b DB 0", Some(DeniedWhat::Database)),
        ("d", "FLUSHALL", Some(DeniedWhat::Database)),
        ("d", "PING", None),
    ] {
        let user = users.find(name.as_bytes()).unwrap();
        let denied = denied(user, line, 1);
        assert_eq!(denied.map(|denied| denied.what), what, "{name}: {line}");
    }
    let other_database = denied(users.find(b"d").unwrap(), "GET k", 0);
    assert_eq!(other_database.map(|it| it.what), Some(DeniedWhat::Database));
    assert!(users.default_user().may_all() && !users.find(b"r").unwrap().may_all());
}

#[test]
fn what_may_be_done_by_http_follows_from_the_categories() {
    let users = users(&[
        "all on +@all",
        "sees on +@status",
        "operates on +@operate",
        "admin on +@admin",
        "app on ~* &* +@all -@dangerous",
        "less on ~* &* +@all -@operate",
        "reads on +@read +@slow",
        "second on (+@status)",
        "browses on +@browse",
    ]);
    for (name, rights) in [
        ("default", [true, true, true]),
        ("all", [true, true, true]),
        ("sees", [true, false, false]),
        ("operates", [false, true, false]),
        ("admin", [false, true, false]),
        ("app", [false, false, true]),
        ("less", [true, false, true]),
        ("reads", [false, false, true]),
        ("second", [true, false, false]),
        ("browses", [false, false, true]),
    ] {
        let user = users.find(name.as_bytes()).unwrap();
        let has = HttpRight::ALL.map(|right| user.may_by_http(right));
        assert_eq!(has, rights, "{name}");
        let again = User::from_rules(name.as_bytes(), &user.rules());
        assert_eq!(&again, &**user, "{name}");
    }
    assert!(!users.find(b"less").unwrap().may_all());
    for right in HttpRight::ALL {
        assert!(right.categories().names().contains(&right.name()));
    }
}

#[test]
fn only_who_may_read_everything_may_make_backups() {
    let may = |rules: &str| {
        let users = users(&[&format!("a on nopass {rules}")]);
        users.find(b"a").expect("just made").may_back_up()
    };
    assert!(may("~* +@operate +@browse") && may("~* &* +@all"));
    for less in [
        "~a* +@all",
        "~* +@operate",
        "~* +@browse",
        "~* +@all db=0",
        "+@all",
    ] {
        assert!(!may(less), "{less}");
    }
}

#[test]
fn keys_are_read_by_http_as_far_as_patterns_and_databases_allow() {
    let users = users(&["u on ~a* %W~b* +@browse db=1 (%R~c* +@browse) (~d* +get)"]);
    let user = users.find(b"u").unwrap();
    for (key, database, may) in [
        ("a1", 1, true),
        ("a1", 0, false),
        ("b1", 1, false),
        ("c1", 0, true),
        ("d1", 1, false),
    ] {
        let allowed = user.may_browse(key.as_bytes(), database);
        assert_eq!(allowed, may, "{key} in {database}");
    }
    assert!(users.default_user().may_browse(b"any", 3));
}

#[test]
fn rights_that_a_script_takes_along_are_those_of_its_user() {
    let users = users(&["u on >secret ~k* +get (+set ~b*)"]);
    let user = users.find(b"u").unwrap();
    let rights = user.rights().unwrap();
    assert!(
        !String::from_utf8_lossy(rights).contains('#'),
        "no digest leaves with them"
    );
    let again = User::from_rights(rights);
    assert_eq!(again.rights(), Some(rights));
    assert_eq!(again.name(), b"u");
    assert_eq!(denied(&again, "GET k1", 0), None);
    assert_eq!(
        denied(&again, "GET b1", 0).map(|it| it.what),
        Some(DeniedWhat::Key)
    );
}

#[test]
fn a_password_is_one_however_it_is_kept_and_whoever_carries_the_change_out() {
    let slow = hashing(PasswordHash::Argon2id);
    let mut kept: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    let mut run = |rules: &str, hashing: &Hashing| {
        let words = ["ACL", "SETUSER", "default"].into_iter();
        let args = OwnedArgs::new(words.chain(rules.split(' ')));
        // The leader and the node that was asked need not have one password.
        let (asked, leader) = (Users::new(items(&kept), "a"), Users::new(items(&kept), "b"));
        let words = asked.without_passwords(&args.as_args(), hashing)?;
        assert!(!words.iter().any(|word| word.starts_with(b">")));
        let change = leader.change(&OwnedArgs::new(words).as_args(), hashing)?;
        for (name, rules) in change.items {
            kept.insert(name, rules.expect("nobody is removed"));
        }
        let users = Users::new(items(&kept), "");
        Ok::<_, CommandError>(users.default_user().passwords().to_vec())
    };
    let (a, b) = (
        slow.hash(b"default", b"a", &[]),
        slow.hash(b"default", b"b", &[]),
    );
    assert_eq!(run(">a", &slow).unwrap(), [a.clone(), b.clone()]);
    assert_eq!(run(">a >b >a", &slow).unwrap(), [a.clone(), b.clone()]);
    // Kept as Redis does from now on, and back.
    assert_eq!(run(">a", &fast()).unwrap(), [b.clone(), sha256_hex(b"a")]);
    assert_eq!(run(">a", &slow).unwrap(), [b.clone(), a.clone()]);
    assert_eq!(run("<b", &slow).unwrap(), std::slice::from_ref(&a));
    assert!(run("<b", &slow).is_err());
    assert_eq!(run(&format!("!{a} #{b}"), &slow).unwrap(), [b]);
    assert!(run("#$argon2id$v=19$m=9,t=1,p=1$c29tZXNhbHQ", &slow).is_err());
    assert_eq!(run("resetpass >c <c", &slow).unwrap(), [""; 0]);
}

#[test]
fn the_password_of_a_node_is_checked_until_the_cluster_keeps_one() {
    let users = Users::new(std::iter::empty(), "x");
    let known = users.default_user().passwords();
    assert!(find_fast(known, b"x").is_some() && find_fast(known, b"y").is_none());
    assert!(!users.default_user().is_open());
    assert!(Users::default().default_user().is_open());
    assert!(!format!("{:?}", Users::new(std::iter::empty(), "hush")).contains("hush"));
}

#[test]
fn names_of_any_bytes_are_kept() {
    let name: Vec<u8> = (1..=255)
        .filter(|byte| !u8::is_ascii_whitespace(byte))
        .collect();
    assert_eq!(name_of(&kept_name(&name)), name);
}

#[test]
fn rules_about_commands_that_are_not_known_here_give_no_right_and_are_kept() {
    let rules = b"on sanitize-payload ~* resetchannels -@all +later +@newer +get -other";
    let user = User::from_rules(b"u", rules);
    assert_eq!(user.rules(), rules);
    assert_eq!(denied(&user, "GET k", 0), None);
    assert!(denied(&user, "DEL k", 0).is_some());
    let damaged = User::from_rules(b"u", b"on nopass what");
    assert!(!damaged.is_on() && !damaged.has_no_password());
}

#[test]
fn digests_are_those_of_the_standard() {
    let digest = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_eq!(sha256_hex(b"abc"), digest);
}

/// What is remembered from one call to the next changes no answer.
#[test]
fn calls_one_upon_the_other_are_allowed_as_each_would_be_alone() {
    let users = users(&[
        "a +get +set ~k* %R~session:of:* %W~log?x",
        "b +@all -del allkeys db=0",
        "c +get ~a* (+set ~b*)",
        "d +@all ~*",
        "e",
    ]);
    let lines = [
        "GET k1",
        "GET k2",
        "SET session:of:1 x",
        "GET session:of:1",
        "GET session:of",
        "SET logax x",
        "GET logax",
        "SET logbx x",
        "DEL k1",
        "GET k3",
        "GET a",
        "SET a x",
        "SET b x",
        "GET b",
        "GET",
        "INCR k1",
        "EXPIRE session:of:2 1",
    ];
    let calls = lines.map(|line| OwnedArgs::new(line.split(' ')));
    let simple = |args: &OwnedArgs| registry().find(args.as_args().at(0)).unwrap();
    for name in ["a", "b", "c", "d", "e"] {
        let user = users.find(name.as_bytes()).unwrap();
        for database in [0, 1] {
            let mut rights = user.key_rights(database);
            for (args, line) in calls
                .iter()
                .zip(lines)
                .filter(|(args, _)| args.as_args().len() > 1)
            {
                let (command, args) = (simple(args), args.as_args());
                let alone = user.check(command, &args, database).is_ok();
                assert_eq!(
                    rights.allow(command, &args),
                    alone,
                    "{name} {line} {database}"
                );
            }
        }
    }
}

/// They are allowed by their keys alone.
#[test]
fn no_simple_command_has_channels() {
    let mut simple = registry().by_id.iter().filter(|command| command.is_simple);
    assert!(simple.all(|command| command.command.channels == ChannelUse::None));
}
