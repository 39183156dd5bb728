//! Seeded tests of paths, and what the conformance files do not show.

use ringfort_store::Rng;

use crate::testing::TestShard;

#[test]
fn random_paths_are_answered_and_errors_change_nothing() {
    let tokens: Vec<&str> = r#"$ . .. a b * [ ] [0] [-1] [1:] [::2] [0,0] ['a',"b"] [?(@.a>0)] [?@=~"x"] [? ( ) @ ! && == ' 9 : é .a .b .* [*]"#.split(' ').collect();
    let writes = [
        "SET 1",
        "MERGE {\"a\":null}",
        "DEL",
        "CLEAR",
        "NUMINCRBY 1",
        "ARRPOP",
        "ARRINSERT 1 2",
        "ARRTRIM 1 1",
        "STRAPPEND \"y\"",
    ];
    let (mut shard, mut accepted) = (TestShard::new(), 0);
    for seed in 0..5000 {
        let mut rng = Rng::new(seed);
        let pad = "x".repeat(rng.below(2) * 1100);
        shard.run(&format!(
            r#"JSON.SET k $ {{"a":[{{"a":1,"b":[[1],"{pad}"]}},[2,3]],"b":{{"a":"x"}}}}"#
        ));
        let before = shard.run("JSON.GET k");
        let path: String = (0..1 + rng.below(4))
            .map(|_| tokens[rng.below(tokens.len())])
            .collect();
        let path = format!("{}{path}", ["$", "$.", ""][rng.below(3)]);
        let mut words = writes[rng.below(writes.len())].split(' ');
        let name = format!("JSON.{}", words.next().unwrap());
        if shard
            .run_args([&name, "k", &path].into_iter().chain(words))
            .starts_with('-')
        {
            assert_eq!(
                shard.run("JSON.GET k"),
                before,
                "seed {seed}: {name} {path}"
            );
        } else {
            accepted += 1;
        }
    }
    assert!(accepted > 500, "{accepted}");
}

#[test]
fn limits_are_enforced() {
    let mut shard = TestShard::new();
    let deepest = format!("{}1{}", "[".repeat(128), "]".repeat(128));
    assert_eq!(shard.run_args(["JSON.SET", "k", "$", &deepest]), "+OK");
    let innermost = format!("${}", "[0]".repeat(128));
    assert_eq!(
        shard.run_args(["JSON.SET", "k", &innermost, "[]"]),
        "-ERR recursion limit exceeded"
    );
    for (path, error) in [
        (format!("${}", "..*".repeat(20)), "too many values"),
        (format!("$[?{}", "(".repeat(50_000)), "too complex"),
        (format!("${}", ".a".repeat(300)), "too complex"),
    ] {
        assert!(shard.run_args(["JSON.GET", "k", &path]).contains(error));
    }
}
