//! The nodes' script caches act as one, also when nodes restart or miss a flush.

use std::io::{Read, Write};

use super::support::{ask, both_ways, connect_to, until, TestCluster, TestConnection};

const NOSCRIPT: &str = "-NOSCRIPT No matching script. Please use EVAL.";

/// Sends inline commands in one write, and compares all their replies.
fn expect(client: &mut TestConnection, commands: &str, replies: &str) {
    let sent = client.0.get_mut().write_all(commands.as_bytes());
    sent.expect("the node listens");
    let mut heard = vec![0; replies.len()];
    let read = client.0.read_exact(&mut heard);
    assert_eq!(String::from_utf8_lossy(&heard), replies, "{read:?}");
}

/// Runs a script that returns `number` on the first node, and returns its digest.
fn eval_on_first(cluster: &TestCluster, number: u32) -> String {
    let script = format!("return {number}");
    assert_eq!(
        cluster.ask(0, &["EVAL", &script, "0"]),
        format!(":{number}")
    );
    cluster.ask(0, &["EVAL", "return redis.sha1hex(ARGV[1])", "0", &script])
}

fn cached(cluster: &TestCluster, at: usize) -> u64 {
    cluster
        .connect(at)
        .stat("memory", "number_of_cached_scripts")
}

#[test]
fn scripts_are_found_on_every_node_until_they_are_flushed() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let counts = "return redis.call('INCR', KEYS[1])";
        let loaded = cluster.ask(0, &["SCRIPT", "LOAD", counts]);
        for at in 0..3 {
            let reply = cluster.ask(at, &["EVALSHA", &loaded, "1", "hits"]);
            assert_eq!(reply, format!(":{}", at + 1));
        }

        // Only the first node has these.
        let [a, b, c, d] = [1, 2, 3, 4].map(|number| eval_on_first(&cluster, number));
        let (mut client, unknown) = (cluster.connect(1), "0".repeat(40));
        expect(
            &mut client,
            &format!("INCR n\nEVALSHA {a} 1 n\nEVALSHA {unknown} 0\nINCR n\n"),
            &format!(":1\r\n:1\r\n{NOSCRIPT}\r\n:2\r\n"),
        );
        expect(
            &mut client,
            &format!("MULTI\nINCR n\nEVALSHA_RO {b} 0\nEXEC\n"),
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:3\r\n:2\r\n",
        );
        expect(
            &mut client,
            &format!("SCRIPT EXISTS {c} {unknown} x\n"),
            "*3\r\n:1\r\n:0\r\n:0\r\n",
        );
        // SCRIPT splits EXEC into steps, which do not wait for unknown code.
        expect(
            &mut client,
            &format!("MULTI\nSCRIPT EXISTS {d}\nEVALSHA {unknown} 0\nFCALL f 0\nEXEC\n"),
            &format!(
                "+OK\r\n{}*3\r\n*1\r\n:1\r\n{NOSCRIPT}\r\n-ERR Function not found\r\n",
                "+QUEUED\r\n".repeat(3)
            ),
        );

        // A node that is down does not block a load, and copies all scripts when it returns.
        cluster.kill(2);
        let late = ask(&mut client, &["SCRIPT", "LOAD", "return 'late'"]);
        cluster.start_node_with(2, &[]);
        assert_eq!(cluster.ask(2, &["EVALSHA", &late, "0"]), "late");
        until("it has all scripts", || cached(&cluster, 2) == 7);

        // A node that misses a flush keeps its scripts in memory meanwhile.
        until("the cluster is whole again", || cluster.is_whole());
        cluster.pause(2);
        until("the others have noticed", || {
            let mut port = connect_to(cluster.members[0].cluster_port);
            ask(&mut port, &["CLUSTER", "NODES"]).contains("fail")
        });
        until("the flush succeeds", || {
            cluster.ask(0, &["SCRIPT", "FLUSH"]) == "+OK"
        });
        cluster.resume(2);
        for at in [0, 1] {
            assert_eq!(cluster.ask(at, &["EVALSHA", &late, "0"]), NOSCRIPT);
        }
        until("it has flushed too", || cached(&cluster, 2) == 0);
    });
}
