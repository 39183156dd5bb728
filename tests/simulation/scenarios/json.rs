//! JSON documents on three nodes: commands across groups, transactions, and a restart.

use super::support::{ask, both_ways, connect_to, next_reply, until, TestCluster};

#[test]
fn documents_in_several_shards_change_atomically_and_survive_a_restart() {
    both_ways(|| {
        let flags = [("--durability", "always")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        let [mut first, mut second, mut third] =
            [0, 1, 2].map(|at| connect_to(cluster.members[at].port));
        let keys = ["a", "b", "c", "d", "e", "f"];
        let large = format!(r#"{{"n":0,"list":[{}0]}}"#, "1234567,".repeat(40_000));
        let mset = |path, value| {
            let triples = keys.into_iter().flat_map(move |key| [key, path, value]);
            Vec::from_iter(["JSON.MSET"].into_iter().chain(triples))
        };
        assert_eq!(ask(&mut first, &["JSON.SET", "a", "$", &large]), "+OK");
        for key in &keys[1..] {
            assert_eq!(ask(&mut first, &["JSON.SET", key, "$", "{}"]), "+OK");
        }
        for client in [&mut first, &mut second, &mut third] {
            assert_eq!(ask(client, &["SAVE"]), "+OK");
        }
        assert_eq!(ask(&mut second, &mset("$.n", "1")), "+OK");
        let failing = [&mset("$.n", "9")[..], &["none", "$.n", "9"]].concat();
        assert!(ask(&mut third, &failing).starts_with("-ERR new objects"));
        ask(&mut third, &["MULTI"]);
        for key in &keys[..3] {
            ask(&mut third, &["JSON.NUMINCRBY", key, "$.n", "1"]);
        }
        assert_eq!(ask(&mut third, &["EXEC"]), "*3");
        let script =
        "for _, key in ipairs(KEYS) do redis.call('JSON.NUMINCRBY', key, '$.n', 1) end return 1";
        assert_eq!(ask(&mut first, &["EVAL", script, "3", "d", "e", "f"]), ":1");
        assert_eq!(ask(&mut first, &["JSON.DEL", "a", "$.list[::4]"]), ":10001");
        assert_eq!(ask(&mut first, &["COPY", "a", "copy"]), ":1");

        (0..3).for_each(|at| cluster.kill(at));
        (0..3).for_each(|at| cluster.start_node_with(at, &flags));
        until("the cluster is whole", || cluster.is_whole());
        let mget = [&["JSON.MGET", "copy"], &keys[..], &["$.n"]].concat();
        for member in &cluster.members {
            let mut client = connect_to(member.port);
            assert_eq!(ask(&mut client, &["JSON.ARRLEN", "copy", "list"]), ":30000");
            assert_eq!(ask(&mut client, &mget), "*7");
            (0..7).for_each(|_| assert_eq!(next_reply(&mut client), "[2]"));
        }
        cluster.verify();
    });
}
