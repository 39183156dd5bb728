//! XREAD and XREADGROUP of streams in several groups.

use std::io::{BufRead, Write};

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};

/// `a` and `b` are in different groups.
fn clients() -> (TestCluster, [TestConnection; 3]) {
    let cluster = TestCluster::start_with(&[("--share-groups", "no")]);
    until("all nodes vote", || cluster.has_all_votes(8));
    let clients = [0, 1, 2].map(|at| connect_to(cluster.members[at].port));
    (cluster, clients)
}

/// The lines of the replies to inline commands.
fn lines_of(client: &mut TestConnection, commands: &str) -> Vec<String> {
    let request = format!("{commands}\r\nECHO end\r\n");
    client.0.get_mut().write_all(request.as_bytes()).unwrap();
    let lines = (&mut client.0).lines().map(Result::unwrap);
    lines.take_while(|it| it != "end").collect()
}

/// Regression: it delivered the entries of the other stream, and hid the error.
#[test]
fn xreadgroup_delivers_nothing_if_a_stream_lacks_the_group() {
    let (_cluster, [mut client, ..]) = clients();
    lines_of(&mut client, "XADD a 1-1 f v\r\nXGROUP CREATE a g 0");
    for block in ["", "BLOCK 0"] {
        let read = format!("XREADGROUP GROUP g c {block} STREAMS a b > >");
        let reply = lines_of(&mut client, &read);
        assert!(
            reply[0].starts_with("-NOGROUP No such key 'b'"),
            "{reply:?}"
        );
    }
    let create = ["XGROUP", "CREATE", "b", "g", "0", "MKSTREAM"];
    assert_eq!(ask(&mut client, &create), "+OK");
    let reply = lines_of(&mut client, "XREADGROUP GROUP g c STREAMS a b > >");
    assert!(reply.contains(&"1-1".into()), "{reply:?}");
}

/// Regression: it returned the new entry of one stream without that of the other.
#[test]
fn xread_sees_no_part_of_a_transaction() {
    let (_cluster, [mut reader, first, second]) = clients();
    let writers = [first, second].map(|mut writer| {
        std::thread::spawn(move || {
            for _ in 0..150 {
                let adds = "XADD a * in-a 1\r\nXADD b * in-b 1";
                lines_of(&mut writer, &format!("MULTI\r\n{adds}\r\nEXEC"));
            }
        })
    });
    while writers.iter().any(|it| !it.is_finished()) {
        let reply = lines_of(&mut reader, "XREAD STREAMS a b 0 0");
        assert!(reply[0].starts_with('*'), "{reply:?}");
        let count = |field: &str| reply.iter().filter(|it| *it == field).count();
        assert_eq!(count("in-a"), count("in-b"));
    }
}
