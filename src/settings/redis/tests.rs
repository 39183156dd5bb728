//! Tests how a redis.conf is translated into settings.

use std::fs;
use std::path::Path;

use super::super::table;
use super::directives::{Meaning, DIRECTIVES};
use super::is_redis_conf;
use crate::{Builder, Durability, LogLevel, Settings, TABLE};

const PATH: &str = "/etc/redis.conf";

fn read(text: &str) -> Settings {
    match Builder::new().file(Path::new(PATH), text) {
        Ok(builder) => builder.build(),
        Err(error) => panic!("{error}\n{text}"),
    }
}

fn refused(text: &str) -> String {
    let refused = Builder::new().file(Path::new(PATH), text).err();
    refused
        .unwrap_or_else(|| panic!("{text} was taken"))
        .to_string()
}

fn get(settings: &Settings, name: &str) -> String {
    settings.get(&[name]).remove(0).1
}

/// The remark that has this text.
fn remark<'a>(settings: &'a Settings, text: &str) -> &'a str {
    let mut remarks = settings.remarks().iter();
    let found = remarks.find(|remark| remark.contains(text));
    found.unwrap_or_else(|| panic!("{text}: {:?}", settings.remarks()))
}

#[test]
fn a_redis_conf_is_told_from_toml_by_its_first_line() {
    let is = |text| is_redis_conf(Path::new("/x"), text);
    for text in [
        "\n# a = b\nport 6379\n",
        "save \"\"",
        "  bind 127.0.0.1",
        "dir /a=b",
        "include /x.conf",
    ] {
        assert!(is(text), "{text}");
    }
    for text in [
        "port = 6379",
        "port=1",
        "[ringfort]\nport 1",
        "\"port\" = 1",
        "ringfort.port = 1",
        "",
        "# port 1",
    ] {
        assert!(!is(text), "{text}");
    }
    assert!(is_redis_conf(Path::new("redis.conf"), "# nothing is set"));
    assert!(!is_redis_conf(Path::new("ringfort.toml"), "port 6379"));
}

#[test]
fn every_directive_stands_once_and_what_is_taken_is_a_setting() {
    let mut seen = std::collections::HashSet::new();
    for directive in DIRECTIVES {
        for name in directive.names {
            assert!(seen.insert(name), "{name} stands twice");
        }
        let row = table::find(directive.names[0]);
        let is_operable = row.is_some_and(|row| row.is_operable());
        match directive.meaning {
            Meaning::Taken | Meaning::TakenInPart { .. } => {
                assert!(is_operable, "{}", directive.names[0])
            }
            Meaning::TakenAs(id) => assert!(TABLE[id as usize].is_operable()),
            Meaning::Explained { why, .. } => assert!(!why.ends_with('.')),
            // What can be set here is taken.
            Meaning::Unused | Meaning::Combined => assert!(!is_operable, "{}", directive.names[0]),
        }
    }
}

#[test]
fn settings_are_taken_with_quotes_units_and_windows_line_ends() {
    let settings = read(
        "# a comment\r\nPORT 7000\r\nbind 127.0.0.1 -::1\r\nrequirepass \"a \\\"b\\\" \\x41\"\r\n\
         maxmemory 1gb\r\nclient-query-buffer-limit 2g\r\ntimeout 1\r\ntimeout 2\r\n\r\nloglevel warning\r\n\
         notify-keyspace-events \"\"\r\nappendonly yes\r\nappendfsync always\r\n",
    );
    let (startup, live) = (settings.startup(), settings.live());
    assert_eq!((startup.port, startup.bind.len()), (7000, 2));
    assert_eq!(live.requirepass, "a \"b\" A");
    assert_eq!(live.maxmemory_bytes, 1 << 30);
    assert_eq!(live.client_query_buffer_limit_bytes, 2_000_000_000);
    assert_eq!(live.timeout_seconds, 2);
    assert_eq!(live.log_level, LogLevel::Warn);
    assert_eq!(startup.durability, Durability::Always);
    assert_eq!(settings.remarks(), [""; 0]);
}

#[test]
fn lines_that_add_up_are_put_together() {
    let settings = read(
        "client-output-buffer-limit normal 1kb 2 3\nclient-output-buffer-limit pubsub 4 5 6\n\
         client-output-buffer-limit normal 7 8 9\nuser alice on >pw ~* +@all\nuser bob off\n\
         rename-command CONFIG \"\"\nrename-command SET \"my set\"\n",
    );
    assert_eq!(
        get(&settings, "client-output-buffer-limit"),
        "normal 7 8 9 slave 268435456 67108864 60 pubsub 4 5 6"
    );
    let startup = settings.startup();
    assert_eq!(startup.users, "alice on >pw ~* +@all\nbob off");
    let names = startup
        .renamed_commands
        .iter()
        .map(|it| (&*it.old, &*it.new));
    assert_eq!(
        names.collect::<Vec<_>>(),
        [("CONFIG", ""), ("SET", "my set")]
    );
}

#[test]
fn without_bind_a_node_listens_where_a_redis_would() {
    let settings = read("port 7000\n");
    assert_eq!(get(&settings, "bind"), "* -::*");
    assert!(settings.listing().contains("not set in /etc/redis.conf"));
    let flags = Builder::new().file(Path::new(PATH), "port 1").unwrap();
    let flags = flags.flags([("bind", "127.0.0.1")]).unwrap().build();
    assert_eq!(get(&flags, "bind"), "127.0.0.1");
}

#[test]
fn the_directives_of_the_modules_in_redis_8_do_not_stop_the_start() {
    let settings = read("search-workers 4\nts-num-threads 3\nsearch-timeout 0\n");
    let unused = remark(&settings, "that have no effect");
    assert!(
        unused.ends_with(": search-workers, ts-num-threads"),
        "{unused}"
    );
    assert_eq!(settings.live().search_timeout_ms, 3_600_000);
}

#[test]
fn a_directive_of_a_module_that_changes_results_is_applied_or_explained() {
    let settings = read("search-default-dialect 4\nbf-error-rate 0.0001\n");
    assert_eq!(settings.live().search_default_dialect, 2);
    remark(&settings, "dialects 3 and 4 are not supported");
    remark(&settings, "use BF.RESERVE");
}

#[test]
fn what_means_nothing_here_is_named_once_and_what_would_mislead_is_explained() {
    let settings = read(
        "bind 127.0.0.1\nsave 900 1\nsave 300 10\nrdbchecksum yes\nslave-priority 7\ncluster-enabled no\n\
         appendonly yes\nappendfsync no\nloadmodule /x.so\nslowlog-max-len 100000\nsearch.timeout 7\n\
         tls-ca-cert-dir /etc/ssl\nmasterauth hush\nreplicaof 10.0.0.1 6379\ntls-replication yes\n",
    );
    let unused = remark(&settings, "that have no effect");
    assert!(
        unused.ends_with(": search.timeout, rdbchecksum, slave-priority"),
        "{unused}"
    );
    let remarks = [
        "'appendfsync no' (/etc/redis.conf, line 8)",
        "'loadmodule' (/etc/redis.conf, line 9)",
        "using the maximum, 65536",
        "'tls-ca-cert-dir",
        "'tls-replication' (/etc/redis.conf, line 15)",
    ];
    for text in remarks {
        remark(&settings, text);
    }
    assert_eq!(settings.remarks().len(), remarks.len() + 1);
    assert!(!settings.remarks().concat().contains("hush"));
    assert_eq!(settings.live().slowlog_max_len, 65536);
    assert_eq!(settings.live().masterauth, "hush");
    assert!(settings.live().migrates_by_tls);
    let old = settings.startup().replicaof.as_ref();
    assert_eq!(
        old.map(|old| (&*old.host, old.port)),
        Some(("10.0.0.1", 6379))
    );
}

#[test]
fn a_wrong_line_is_named_by_file_and_number_and_holds_no_secret() {
    for (text, error) in [
        ("port 1\nprot 2", "unknown setting 'prot' (/etc/redis.conf, line 2); did you mean 'port'?"),
        ("port 1 2", "/etc/redis.conf, line 1: 'port': wrong number of arguments"),
        ("port", "/etc/redis.conf, line 1: 'port': wrong number of arguments"),
        ("port 1\n\nrequirepass \"hush", "/etc/redis.conf, line 3: Unbalanced quotes in configuration line"),
        ("sentinel monitor a b 1 2", "/etc/redis.conf, line 1: sentinel directive while not in sentinel mode"),
        ("loglevel loud", "/etc/redis.conf, line 1: 'loglevel': argument(s) must be one of the following: debug, verbose, notice, warning, nothing"),
    ] {
        assert_eq!(refused(text), error);
    }
    assert!(refused("port 1\nmaxmemory = 1gb").contains("line 2: 'maxmemory' is followed by `=`"));
    assert!(refused("port x").starts_with("setting 'port' (/etc/redis.conf, line 1) is 'x'"));
    assert!(refused("user bob on \">my hush\"").contains("#DIGEST"));
    assert!(!refused("user bob on \">my hush\"").contains("hush"));
}

#[test]
fn a_check_finds_all_that_is_wrong_with_a_file() {
    let builder = Builder::lenient().file(Path::new(PATH), "port 1 2\nprot 1\nhz x\ntimeout 7\n");
    let builder = builder.unwrap();
    assert_eq!(builder.mistakes().len(), 3, "{:?}", builder.mistakes());
    assert_eq!(builder.build().live().timeout_seconds, 7);
}

#[test]
fn files_are_included_in_order_and_none_includes_itself() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let text = |name: &str| fs::read_to_string(path(name)).unwrap();
    let read = |name: &str| Builder::new().file(&path(name), &text(name));
    fs::create_dir(path("parts")).unwrap();
    for (name, lines) in [
        ("parts/2.conf", "timeout 2\nhz 2"),
        ("parts/1.conf", "timeout 1\nhz 1\ntcp-keepalive 1"),
        ("parts/.hidden.conf", "nonsense"),
        ("loop.conf", "port 1\ninclude loop.conf"),
        ("lost.conf", "include nowhere.conf"),
    ] {
        fs::write(path(name), format!("dir {}\n{lines}", dir.path().display())).unwrap();
    }
    let main = format!(
        "timeout 0\ninclude \"{0}/parts/*.conf\"\ninclude {0}/none/*.conf\nhz 9\n",
        dir.path().display()
    );
    fs::write(path("main.conf"), main).unwrap();
    let settings = read("main.conf").unwrap().build();
    let live = settings.live();
    assert_eq!(
        (live.timeout_seconds, live.hz, live.tcp_keepalive_seconds),
        (2, 9, 1)
    );
    let error = |name: &str| read(name).err().unwrap().to_string();
    assert!(
        error("loop.conf").contains("loop.conf, line 3: ")
            && error("loop.conf").contains("includes itself")
    );
    assert!(
        error("lost.conf").contains("lost.conf, line 2: ")
            && error("lost.conf").contains("nowhere.conf")
    );
}

#[test]
fn relative_paths_begin_where_dir_leads() {
    let settings = read(
        "dir /var/lib\naclfile users.acl\ndir redis\nlogfile /var/log/x\ntls-cert-file a.crt\n",
    );
    assert_eq!(get(&settings, "dir"), "/var/lib/redis");
    assert_eq!(get(&settings, "aclfile"), "/var/lib/redis/users.acl");
    assert_eq!(get(&settings, "logfile"), "/var/log/x");
    assert_eq!(get(&settings, "tls-cert-file"), "/var/lib/redis/a.crt");
    assert_eq!(get(&read("aclfile users.acl"), "aclfile"), "users.acl");
}

#[test]
fn the_toml_of_a_redis_conf_says_the_same() {
    let text = "port 7000\nrequirepass \"a b\"\nuser bob on >pw ~* +@all\nuser eve off\nrename-command GET 'a b'\n\
        client-output-buffer-limit normal 1 2 3\nappendonly yes\nappendfsync always\nloglevel debug\nmaxmemory 10mb\n\
        cluster-port 17000\nringfort.cluster-port 17001\nshards 7\nrdbchecksum yes\nreplicaof a 1\nloadmodule /x.so\nmaxmemory-clients 5%\n";
    let toml = Builder::new()
        .file(Path::new(PATH), text)
        .unwrap()
        .to_toml();
    let again = Builder::new()
        .file(Path::new("/etc/r.toml"), &toml)
        .unwrap()
        .build();
    let settings = read(text);
    assert_eq!(again.get(&["*"]), settings.get(&["*"]), "{toml}");
    assert_eq!(again.startup(), settings.startup());
    assert_eq!(again.live(), settings.live());
    assert!(
        toml.contains("\n# 'loadmodule' ") && toml.contains("\n# rdbchecksum\n"),
        "{toml}"
    );
}

#[test]
fn what_was_changed_is_written_back_in_redis_form() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.conf");
    let text = "# mine\nbind 127.0.0.1\ntimeout 1\ntimeout 7 \nclient-output-buffer-limit normal 1 2 3\n# more\nmaxmemory 1gb\n";
    fs::write(&path, text).unwrap();
    let load = || {
        let text = fs::read_to_string(&path).unwrap();
        Builder::new()
            .file(&path, &text)
            .unwrap()
            .flags([("cluster-port", "7001")])
            .unwrap()
            .build()
    };
    let settings = load();
    let changes = [
        ("timeout", "9"),
        ("requirepass", "a \"b"),
        ("client-output-buffer-limit", "pubsub 4 5 6"),
        ("log-level", "debug"),
    ];
    settings.set(&changes).unwrap();
    settings.rewrite().unwrap();
    let new = fs::read_to_string(&path).unwrap();
    assert_eq!(
        new,
        "# mine\nbind 127.0.0.1\ntimeout 9\nclient-output-buffer-limit normal 1 2 3 slave 268435456 67108864 60 pubsub 4 5 6\n\
         # more\nmaxmemory 1gb\n# Added by CONFIG REWRITE\nringfort.cluster-port 7001\nrequirepass \"a \\\"b\"\nlog-level debug\n"
    );
    let again = load();
    assert_eq!(again.get(&["*"]), settings.get(&["*"]));
    again.rewrite().unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), new);
}

#[test]
fn directives_of_valkey_9_and_redis_8_8_are_accepted() {
    let settings = read(
        "bind 127.0.0.1\ndual-channel-replication-enabled no\nprimaryauth hush\nprimaryuser ann\nlog-format legacy\n\
         commandlog-execution-slower-than 7\ncommandlog-slow-execution-max-len 8\ncommandlog-reply-larger-than 1048576\n\
         rdb-version-check strict\nrdma-bind 10.0.0.1 10.0.0.2\nimport-mode no\ncluster-databases 2\navailability-zone east-1\n\
         array-slice-size 4096\nstream-idmp-maxsize 100\nmaxmemory-policy allkeys-lrm\n",
    );
    for (name, value) in [
        ("masterauth", "(hidden)"),
        ("masteruser", "ann"),
        ("log-format", "text"),
        ("slowlog-log-slower-than", "7"),
        ("slowlog-max-len", "8"),
        ("cluster-databases", "2"),
        ("zone", "east-1"),
        ("maxmemory-policy", "allkeys-lru"),
    ] {
        assert_eq!(get(&settings, name), value);
    }
    remark(&settings, "LRM is not supported");
    remark(&settings, "dual-channel-replication-enabled");
    assert_eq!(settings.remarks().len(), 2, "{:?}", settings.remarks());
}

#[test]
fn the_data_files_are_found_where_redis_would_find_them() {
    let data = |text: &str| read(text).startup().redis_data.clone();
    let named = data("dir /srv\ndbfilename shop.rdb\nappendonly no\n");
    assert_eq!(named.dir, Path::new("/srv"));
    assert_eq!(named.dbfilename.as_deref(), Some("shop.rdb"));
    assert_eq!(named.format, crate::RedisDataFormat::Rdb);
    let without_dir = data("appendonly yes\n");
    assert_eq!(without_dir.dir, Path::new("."));
    assert_eq!(without_dir.format, crate::RedisDataFormat::Aof);
    assert!(refused("unixsocketperm 888").contains("octal"));
}
