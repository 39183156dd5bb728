//! Precedence between start-up values, cluster values and node-local `CONFIG SET`.

use super::*;
use crate::Builder;

const SHARED: &str = "script-instructions-max";

type Items = BTreeMap<String, Vec<u8>>;

fn started(flags: &[(&str, &str)]) -> Settings {
    Builder::new().flags(flags.iter().copied()).unwrap().build()
}

/// The topology's items after a change of one setting.
fn stored(name: &str, value: Option<&str>, revision: u8) -> Items {
    let revision = (revision_name(find(name).unwrap()), vec![revision]);
    let value = value.map(|value| (name.to_string(), value.into()));
    value.into_iter().chain([revision]).collect()
}

fn current(settings: &Settings, name: &str) -> (String, ValueSource) {
    let source = settings.source(find(name).unwrap().id);
    (settings.get(&[name]).remove(0).1, source)
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<Named> {
    let named = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
    pairs.iter().map(named).collect()
}

#[test]
fn the_latest_change_wins_and_unset_restores_the_start_value() {
    let settings = started(&[("timeout", "1")]);
    let follow = |value, revision| {
        settings.follow_cluster(&stored("timeout", value, revision), false);
        current(&settings, "timeout")
    };
    assert_eq!(follow(Some("2"), 1), ("2".into(), ValueSource::Cluster));
    assert_eq!(settings.live().timeout_seconds, 2);
    settings.set(&[("timeout", "3")]).unwrap();
    // An unrelated change of the topology leaves the local value alone.
    assert_eq!(follow(Some("2"), 1), ("3".into(), ValueSource::Local));
    // Setting the same cluster value again does not.
    assert_eq!(follow(Some("2"), 2), ("2".into(), ValueSource::Cluster));
    settings.set(&[("timeout", "3")]).unwrap();
    assert_eq!(follow(None, 3), ("1".into(), ValueSource::Start));
}

#[test]
fn every_live_setting_except_those_of_tls_can_have_a_cluster_value() {
    let settings = started(&[]);
    for (row, value, _) in settings.live_values() {
        let set = [(row.name.to_string(), value.clone())];
        if row.is_tls() {
            let refusal = settings.check_for_cluster(&set, &[]).unwrap_err();
            assert!(refusal.contains("use CONFIG SET on each node"));
            continue;
        }
        let (checked, _) = settings.check_for_cluster(&set, &[]).unwrap();
        assert_eq!(checked, set);
        settings.follow_cluster(&stored(row.name, Some(&value), 1), false);
        let is_stored = settings.source(row.id) == ValueSource::Cluster;
        assert_eq!(is_stored, row.name != "requirepass", "{}", row.name);
    }
}

#[test]
fn a_config_set_before_the_first_topology_is_newer_than_that() {
    let settings = started(&[]);
    settings.set(&[("timeout", "3")]).unwrap();
    settings.follow_cluster(&stored("timeout", Some("2"), 1), false);
    assert_eq!(settings.live().timeout_seconds, 3);
    settings.follow_cluster(&stored("timeout", Some("2"), 2), false);
    assert_eq!(settings.live().timeout_seconds, 2);
}

#[test]
fn values_without_a_revision_apply_and_unreadable_ones_are_ignored() {
    let settings = started(&[(SHARED, "2000000")]);
    let of_old_leader = |value: &str| Items::from([(SHARED.into(), value.into())]);
    let new = settings.follow_cluster(&of_old_leader("3000000"), false);
    assert_eq!(new, pairs(&[(SHARED, "3000000")]));
    assert_eq!(settings.follow_cluster(&of_old_leader("later"), false), []);
    assert_eq!(settings.live().script_instructions_max, 3_000_000);
}

#[test]
fn a_changed_secret_is_reported_without_its_value() {
    let settings = started(&[]);
    let new = settings.follow_cluster(&stored("masterauth", Some("hush"), 1), false);
    assert_eq!(new, pairs(&[("masterauth", "(hidden)")]));
    assert_eq!(settings.live().masterauth, "hush");
}

#[test]
fn a_cluster_value_cannot_exceed_the_limit_of_open_files() {
    let settings = started(&[]);
    settings.bound_clients(160);
    for (value, revision, expected) in [(Some("500"), 1, 160), (Some("9"), 2, 9), (None, 3, 160)] {
        settings.follow_cluster(&stored("maxclients", value, revision), false);
        assert_eq!(settings.live().maxclients, expected);
    }
}

#[test]
fn the_scope_decides_what_a_config_set_stores_in_the_cluster() {
    let settings = started(&[]);
    let asked = [
        ("timeout", "5"),
        ("SCRIPT-instructions-max", "4000000"),
        ("save", ""),
        ("requirepass", "hush"),
    ];
    let shared = |scope| settings.shared_among(&asked, scope).unwrap();
    let always = pairs(&[(SHARED, "4000000")]);
    // Before the first topology there may be other nodes.
    assert_eq!(shared(AdminScope::Node), always);
    settings.follow_cluster(&Items::new(), true);
    assert_eq!(shared(AdminScope::Node), []);
    let all = pairs(&[("timeout", "5"), (SHARED, "4000000")]);
    assert_eq!(shared(AdminScope::Cluster), all);
    settings.follow_cluster(&Items::new(), false);
    assert_eq!(shared(AdminScope::Node), always);
    // The last of many nodes still has their cluster values.
    settings.follow_cluster(&stored(SHARED, Some("3000000"), 1), true);
    assert_eq!(shared(AdminScope::Node), always);
    let invalid = [(SHARED, "4"), ("timeout", "5")];
    assert!(settings.shared_among(&invalid, AdminScope::Node).is_err());
}

#[test]
fn shared_settings_of_a_lone_node_are_handed_to_nodes_that_join() {
    let settings = started(&[]);
    settings.follow_cluster(&Items::new(), true);
    assert_eq!(settings.set_alone(), []);
    let set = [(SHARED, "4000000"), ("timeout", "5")];
    settings.set(&set).unwrap();
    settings.follow_cluster(&Items::new(), false);
    assert_eq!(settings.set_alone(), pairs(&set[..1]));
    settings.follow_cluster(&stored(SHARED, Some("4000000"), 1), false);
    assert_eq!(settings.set_alone(), []);
}

#[test]
fn what_a_lone_node_has_set_for_all_is_handed_over_once() {
    let settings = started(&[]);
    assert!(settings.is_alone());
    let set = [("timeout", "5"), ("hz", "20")];
    settings.set(&set).unwrap();
    settings.keep_for_joiners(&pairs(&set[..1]));
    settings.follow_cluster(&Items::new(), false);
    assert_eq!(settings.set_alone(), pairs(&set[..1]));
    settings.follow_cluster(&stored("timeout", Some("5"), 1), false);
    settings.set(&set).unwrap();
    assert_eq!(settings.set_alone(), []);
}

#[test]
fn a_change_is_normalized_or_refused_by_name() {
    let settings = started(&[]);
    let set = pairs(&[("MaxMemory", "1kb"), ("lua-time-limit", "7")]);
    let checked = settings.check_for_cluster(&set, &["HZ".into()]).unwrap();
    let normal = pairs(&[("maxmemory", "1024"), ("busy-reply-threshold", "7")]);
    assert_eq!(checked, (normal, vec!["hz".to_string()]));
    let long = "hush".repeat(VALUE_BYTES_MAX);
    for (name, value, expected) in [
        ("maxmemory", "much", "invalid value for 'maxmemory'"),
        ("maxmemroy", "1", "did you mean 'maxmemory'?"),
        ("port", "1", "'port' is not live"),
        ("save", "", "'save' exists only for compatibility"),
        ("hz", "5", "'hz' is named twice"),
        ("masterauth", "(hidden)", "invalid value for 'masterauth'"),
        ("masterauth", &long, "at most 65536 bytes"),
    ] {
        let checked = settings.check_for_cluster(&pairs(&[(name, value)]), &["hz".into()]);
        let error = checked.unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains("hush"), "{error}");
    }
}

#[test]
fn rewrite_saves_the_values_in_force() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.conf");
    std::fs::write(&path, "port 7\n").unwrap();
    let settings = Builder::new().file(&path, "port 7\n").unwrap().build();
    for (value, revision, line) in [(Some("9"), 1, "timeout 9"), (None, 2, "timeout 0")] {
        settings.follow_cluster(&stored("timeout", value, revision), false);
        settings.rewrite().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(text.lines().last(), Some(line), "{text}");
    }
}
