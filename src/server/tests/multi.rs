//! A MULTI is one step, whatever it contains. Commands without keys used to split it into parts, so that a PUBLISH between WATCH
//! and SET lost updates.

mod searches;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringfort_commands::scripting::sha1_hex;

use super::harness::formed::{both_ways, three_with_separate_groups, KEYS};
use super::harness::{fill, keys, rows, until, TestClient, TestNode};

/// The next reply, with its arrays in brackets.
fn nested(client: &mut TestClient) -> String {
    let head = client.reply();
    let Some(Ok(count)) = head.strip_prefix('*').map(str::parse::<usize>) else {
        return head;
    };
    let elements: Vec<String> = (0..count).map(|_| nested(client)).collect();
    format!("[{}]", elements.join(" "))
}

/// Runs the commands, which are separated by semicolons, as a transaction.
fn exec(client: &mut TestClient, commands: &str) -> String {
    let queued: Vec<&str> = commands.split("; ").collect();
    client.send(&[&["MULTI"], &queued[..], &["EXEC"]].concat());
    (0..=queued.len()).for_each(|_| drop(client.reply()));
    nested(client)
}

fn words(reply: &str) -> Vec<&str> {
    let all = reply.split(['[', ']', ' ']);
    all.filter(|it| !it.is_empty()).collect()
}

#[test]
fn an_aborted_transaction_has_no_effect_whatever_stands_first() {
    both_ways(|nodes| {
        let (mut client, mut other, mut listener) =
            (nodes[0].client(), nodes[1].client(), nodes[0].client());
        listener.send(&["SUBSCRIBE news"]);
        nested(&mut listener);
        let sha = String::from_utf8(sha1_hex(b"return(7)").into()).unwrap();
        let commands = format!(
            "PUBLISH news hello; CONFIG SET slowlog-max-len 7; CLIENT SETNAME me; SCRIPT LOAD return(7); \
             INCR n; SELECT 2; EVALSHA {sha} 0"
        );
        let look = "CONFIG GET slowlog-max-len; CLIENT GETNAME; GET n";
        assert_eq!(client.ask("WATCH guard"), "+OK");
        assert_eq!(other.ask("SET guard 1"), "+OK");
        assert_eq!(exec(&mut client, &commands), "*-1");
        assert_eq!(
            exec(&mut client, look),
            "[[slowlog-max-len 128] (nil) (nil)]"
        );
        assert_eq!(client.ask("WATCH guard"), "+OK");
        assert_eq!(
            exec(&mut client, &commands.replace("hello", "again")),
            format!("[:1 +OK +OK {sha} :1 +OK :7]")
        );
        assert_eq!(nested(&mut listener), "[message news again]");
        assert_eq!(exec(&mut client, look), "[[slowlog-max-len 7] me (nil)]");
        let flushed = exec(
            &mut client,
            &format!("EVALSHA {sha} 0; SCRIPT FLUSH; EVALSHA {sha} 0"),
        );
        assert!(flushed.starts_with("[:7 +OK -NOSCRIPT"), "{flushed}");
    });
}

#[test]
fn scan_randomkey_and_sort_see_the_instant_of_their_transaction() {
    both_ways(|nodes| {
        let (mut reader, mut writer, stop) =
            (nodes[0].client(), nodes[1].client(), AtomicBool::new(false));
        assert_eq!(
            exec(
                &mut reader,
                "FLUSHALL; SET key:0 here; SELECT 1; RPUSH l 0 1 2; SET key:0 here; SELECT 0"
            ),
            "[+OK +OK +OK :3 +OK +OK]"
        );
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for at in (0..).take_while(|_| !stop.load(Relaxed)) {
                    let rename = format!("RENAME key:{} key:{}", at % 3, (at + 1) % 3);
                    let reply = exec(
                        &mut writer,
                        &format!("{rename}; TIME; SELECT 1; {rename}; SELECT 0"),
                    );
                    assert!(reply.starts_with("[+OK"), "{reply}");
                }
            });
            let look = "MGET key:0 key:1 key:2; PUBLISH a b; SCAN 0; INFO nothing; RANDOMKEY; SCAN 0 TYPE string; \
                        SELECT 1; SORT l BY nosort GET key:*; SELECT 0";
            let replies = Vec::from_iter((0..30).map(|_| exec(&mut reader, look)));
            stop.store(true, Relaxed);
            for reply in replies {
                let values = &words(&reply)[..3];
                let at = values.iter().position(|it| *it == "here").expect(&reply);
                let (values, page) = (values.join(" "), format!("[0 [key:{at}]]"));
                assert_eq!(
                    reply,
                    format!("[[{values}] :0 {page}  key:{at} {page} +OK [{values}] +OK]")
                );
            }
        });
    });
}

#[test]
fn scan_and_randomkey_see_the_earlier_commands_of_their_transaction() {
    both_ways(|nodes| {
        let mut client = nodes[2].client();
        keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} 1")), "+OK"));
        let others = Vec::from_iter(keys().skip(1)).join(" ");
        let commands = format!(
            "DEL {others}; RANDOMKEY; SADD s m; SCAN 0 COUNT 99 TYPE set; SWAPDB 0 1; SCAN 0 COUNT 99; RANDOMKEY; \
             SELECT 1; SCAN 0 COUNT 99 MATCH k*; FLUSHDB; SCAN 0 COUNT 99; RANDOMKEY; SCAN x"
        );
        assert_eq!(
            exec(&mut client, &commands),
            "[:63 key:0 :1 [0 [s]] +OK [0 []] (nil) +OK [0 [key:0]] +OK [0 []] (nil) -ERR invalid cursor]"
        );
    });
}

#[test]
fn a_scan_may_take_any_of_its_pages_in_a_transaction() {
    both_ways(|nodes| {
        let mut client = nodes[0].client();
        fill(&mut client, "MSET", 2000, |at| format!(" k{at} v"));
        let all = BTreeSet::from_iter(rows(&mut client, "KEYS *"));
        for every in [1, 2] {
            let (mut cursor, mut seen, mut pages) = ("0".to_string(), Vec::new(), 0);
            while pages == 0 || cursor != "0" {
                let scan = format!("SCAN {cursor} COUNT 100");
                let reply = match pages % every {
                    0 => exec(&mut client, &format!("EXISTS k1 k2; {scan}")).replacen(":2", "", 1),
                    _ => {
                        client.send(&[&scan]);
                        nested(&mut client)
                    }
                };
                let page = words(&reply);
                seen.extend(page[1..].iter().map(|it| it.to_string()));
                (cursor, pages) = (page[0].to_string(), pages + 1);
            }
            seen.sort();
            assert!(
                seen.iter().eq(&all) && (10..40).contains(&pages),
                "{} keys on {pages} pages",
                seen.len()
            );
        }
    });
}

/// EXEC used to refuse MIGRATE beside other commands.
#[test]
fn a_migration_is_part_of_its_transaction() {
    both_ways(|nodes| {
        let (target, mut client) = (TestNode::new(None), nodes[1].client());
        let mut there = target.client();
        let migrate = format!("MIGRATE 127.0.0.1 {} \"\" 0 5000", target.port);
        until("the target serves", || there.ask("SET b theirs") == "+OK");
        let commands = format!(
            "MSET a 1 b 2 c 3; EXPIRE c 100; {migrate} KEYS a b none; EXISTS a; INCR b; \
             {migrate} REPLACE KEYS a b; {migrate} COPY KEYS c; INCR c; {migrate} KEYS b; {migrate} BAD"
        );
        assert_eq!(client.ask("WATCH guard"), "+OK");
        assert_eq!(nodes[0].client().ask("SET guard 1"), "+OK");
        assert_eq!(exec(&mut client, &commands), "*-1");
        assert_eq!(exec(&mut there, "MGET a b c"), "[[(nil) theirs (nil)]]");

        let busy =
            "-ERR Target instance replied with error: BUSYKEY Target key name already exists.";
        assert_eq!(
            exec(&mut client, &commands),
            format!("[+OK :1 {busy} :0 :3 +OK +OK :4 +NOKEY -ERR syntax error]")
        );
        assert_eq!(exec(&mut client, "MGET a b c"), "[[(nil) (nil) 4]]");
        assert_eq!(exec(&mut there, "MGET a b c; PERSIST c"), "[[1 3 3] :1]");

        let reply = exec(&mut client, "MIGRATE 127.0.0.1 1 c 0 100; INCR c");
        assert!(
            reply.starts_with("[-IOERR") && reply.ends_with(" :5]"),
            "{reply}"
        );
    });
}

/// The commands after a login ran as the earlier user, and EXEC refused HELLO with options.
#[test]
fn a_login_applies_to_the_later_commands_of_its_transaction() {
    both_ways(|nodes| {
        let mut client = nodes[0].client();
        let rules = "ACL SETUSER reader on >secret ~* +@all -incr";
        assert_eq!(client.ask(rules), "+OK");
        let reply = exec(
            &mut client,
            "INCR n; HELLO 3 AUTH reader wrong; INCR n; GET none",
        );
        assert!(
            reply.starts_with("[:1 -WRONGPASS") && reply.ends_with(" :2 (nil)]"),
            "{reply}"
        );
        let reply = exec(&mut client, "INCR n; AUTH reader secret; INCR n; GET n");
        assert!(
            reply.starts_with("[:3 +OK -NOPERM") && reply.ends_with(" 3]"),
            "{reply}"
        );
        assert_eq!(client.ask("ACL WHOAMI"), "reader");

        client.send(&["MULTI", "AUTH reader secret", "DEL n"]);
        (0..3).for_each(|_| drop(client.reply()));
        assert_eq!(
            nodes[0].client().ask("ACL SETUSER reader resetpass >new"),
            "+OK"
        );
        assert!(client.ask("EXEC").starts_with("-EXECABORT"));

        let hello = "HELLO 3 AUTH reader new SETNAME me";
        client.send(&["MULTI", "GET n", hello, "GET none", "ECHO end", "EXEC"]);
        let replies = std::iter::repeat_with(|| client.reply()).take_while(|it| it != "end");
        assert_eq!(replies.last().unwrap(), "_");
        assert_eq!(client.ask("CLIENT GETNAME"), "me");
    });
}

#[test]
fn exec_fails_after_a_refused_watch() {
    both_ways(|nodes| {
        let mut client = nodes[0].client();
        let mut watch = "*100002\r\n$5\r\nWATCH\r\n".to_string();
        watch.extend((100_000..=200_000).map(|at| format!("$6\r\n{at}\r\n")));
        assert!(client.try_send(watch.as_bytes()));
        assert_eq!(client.reply(), "-ERR too many watched keys");
        assert!(exec(&mut client, "INCR n").starts_with("-EXECABORT"));
        assert_eq!(exec(&mut client, "INCR n"), "[:1]");
    });
}

/// Regression: a script's SCAN listed its keys before it had any locks, and missed those that were created in between.
/// It also took a cursor of another SCAN for its own, and skipped keys.
#[test]
fn a_scan_in_a_script_sees_the_instant_of_its_other_reads_and_continues_any_cursor() {
    const PAGE: &str = "EVAL \"return #redis.call('scan', ARGV[1], 'count', 1000)[2]\" 0";
    // The new keys are created and removed all at once, and every page has some.
    const STEP: &str =
        "EVAL \"local found = #redis.call('scan', 0, 'match', 'new:*', 'count', 40)[2] \
        return redis.call('exists', KEYS[1]) - math.min(found, 1)\" 1 new:0";
    let nodes = three_with_separate_groups();
    let (mut client, mut writer) = (nodes[0].client(), nodes[1].client());
    fill(&mut client, "MSET", 600, |it| format!(" old:{it} v"));
    let all = client.ask("DBSIZE");
    client.send(&["SCAN 0 COUNT 1"]);
    assert_eq!(client.reply(), "*2");
    let cursor = client.reply();
    let found: usize = client.reply()[1..].parse().unwrap();
    (0..found).for_each(|_| _ = client.reply());
    assert_eq!(client.ask(&format!("{PAGE} {cursor}")), all);
    assert_eq!(client.ask(&format!("{PAGE} {}", 1u64 << 47)), all);

    let pairs: String = (0..600).map(|it| format!(" new:{it} v")).collect();
    let remove = format!(
        "EVAL \"redis.call('del', unpack(KEYS))\" 600{}",
        pairs.replace(" v", "")
    );
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for _ in 0..10 {
                assert_eq!(writer.ask(&format!("MSET{pairs}")), "+OK");
                assert_eq!(writer.ask(&remove), "(nil)");
            }
        });
        while !writing.is_finished() {
            assert_eq!(client.ask(STEP), ":0");
        }
    });
}

/// Regression: EXEC aborted if many other keys were created while a missing one was watched.
#[test]
fn a_watched_missing_key_is_changed_by_no_other_key() {
    both_ways(|nodes| {
        let mut clients = Vec::from_iter(nodes.iter().map(|it| it.client()));
        for (client, key) in clients.iter_mut().zip(["{t}quiet", "{t}quiet", "{t}0"]) {
            assert_eq!(client.ask(&format!("WATCH a b c {key}")), "+OK");
        }
        let mut other = nodes[0].client();
        fill(&mut other, "MSET", 3000, |it| format!(" {{t}}{it} v"));
        assert_eq!(other.ask("DEL {t}0"), ":1");
        for (client, expected) in clients.iter_mut().zip(["*1", "*1", "*-1"]) {
            client.send(&["MULTI", "INCR n", "EXEC"]);
            assert_eq!(
                [(); 3].map(|()| client.reply()),
                ["+OK", "+QUEUED", expected]
            );
        }
    });
}

#[test]
fn a_master_on_the_cluster_port_sees_its_own_slots_at_the_instant_of_the_transaction() {
    let nodes = three_with_separate_groups();
    // A further master would make the connection's map an old one.
    until("all nodes are masters", || {
        let listed = nodes[0].cluster_client().ask("CLUSTER NODES");
        listed
            .lines()
            .filter(|it| it.contains("master") && !it.ends_with("connected"))
            .count()
            == 3
    });
    let mut client = nodes[0].cluster_client();
    let seen: usize = client.ask("DBSIZE")[1..].parse().unwrap();
    assert!((1..KEYS).contains(&seen), "{seen}");
    let own = rows(&mut client, "KEYS *");
    let (first, rest) = (
        &own[0],
        BTreeSet::from_iter(own[1..].iter().map(String::as_str)),
    );
    let commands =
        format!("DEL {first}; DBSIZE; KEYS *; SCAN 0 COUNT 99; RANDOMKEY; SET {first} 1; DBSIZE");
    let reply = exec(&mut client, &commands);
    let (names, others): (Vec<&str>, Vec<&str>) = words(&reply)
        .into_iter()
        .partition(|it| it.starts_with("key:"));
    assert_eq!(others.join(" "), format!(":1 :{} 0 +OK :{seen}", seen - 1));
    assert_eq!(names.len(), 2 * rest.len() + 1);
    assert_eq!(BTreeSet::from_iter(names), rest);
}
