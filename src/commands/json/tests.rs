//! Seeded tests of paths, and what the conformance files do not show.

use ringfort_store::Rng;

use crate::testing::TestGroup;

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
    let (mut group, mut accepted) = (TestGroup::new(), 0);
    for seed in 0..5000 {
        let mut rng = Rng::new(seed);
        let pad = "x".repeat(rng.below(2) * 1100);
        group.run(&format!(
            r#"JSON.SET k $ {{"a":[{{"a":1,"b":[[1],"{pad}"]}},[2,3]],"b":{{"a":"x"}}}}"#
        ));
        let before = group.run("JSON.GET k");
        let path: String = (0..1 + rng.below(4))
            .map(|_| tokens[rng.below(tokens.len())])
            .collect();
        let path = format!("{}{path}", ["$", "$.", ""][rng.below(3)]);
        let mut words = writes[rng.below(writes.len())].split(' ');
        let name = format!("JSON.{}", words.next().unwrap());
        if group
            .run_args([&name, "k", &path].into_iter().chain(words))
            .starts_with('-')
        {
            assert_eq!(
                group.run("JSON.GET k"),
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
    let mut group = TestGroup::new();
    let deepest = format!("{}1{}", "[".repeat(128), "]".repeat(128));
    assert_eq!(group.run_args(["JSON.SET", "k", "$", &deepest]), "+OK");
    let innermost = format!("${}", "[0]".repeat(128));
    assert_eq!(
        group.run_args(["JSON.SET", "k", &innermost, "[]"]),
        "-ERR recursion limit exceeded"
    );
    for (path, error) in [
        (format!("${}", "..*".repeat(20)), "too many values"),
        (format!("$[?{}", "(".repeat(50_000)), "too complex"),
        (format!("${}", ".a".repeat(300)), "too complex"),
    ] {
        assert!(group.run_args(["JSON.GET", "k", &path]).contains(error));
    }
}

/// Runs a command on `document` under one semantics version. Returns the reply without the lengths of
/// its strings, and the document afterwards.
fn outcome(semantics: u16, document: &str, args: &[&str]) -> [String; 2] {
    let mut group = TestGroup::new();
    group.semantics = semantics;
    assert_eq!(group.run_args(["JSON.SET", "k", "$", document]), "+OK");
    let name = format!("JSON.{}", args[0]);
    let reply = group.run_args([&name, "k"].iter().chain(&args[1..]));
    [reply, group.run("JSON.GET k")].map(|reply| {
        let is_length = |word: &&str| {
            word.strip_prefix('$')
                .is_some_and(|it| it.parse::<u32>().is_ok())
        };
        let words: Vec<_> = reply.split(' ').filter(|word| !is_length(word)).collect();
        words.join(" ")
    })
}

/// Checks a write's reply and resulting document under semantics versions 8 and 9.
#[track_caller]
fn check(document: &str, line: &str, before: [&str; 2], now: [&str; 2]) {
    let args: Vec<_> = line.split(' ').collect();
    assert_eq!(outcome(8, document, &args), before, "{line} in version 8");
    assert_eq!(outcome(9, document, &args), now, "{line} in version 9");
}

/// Regression: a path with several matches counted as missing, so JSON.DEL removed other elements
/// than Redis does.
#[test]
fn a_comparison_holds_if_it_holds_for_any_match() {
    let document = r#"[{"a":[],"b":[1,5],"s":["x","y"],"p":["^z","^y"],"t":true,"f":false,"n":null,"c":[1,5],"d":[5,9],"one":[5]}]"#;
    for (condition, before, now) in [
        ("@.b[*]==5", false, true),
        ("5==@.b[*]", false, true),
        ("@.b[*]==2", false, false),
        ("@.b[*]!=5", true, false),
        ("5!=@.b[*]", true, false),
        ("@.b[*]!=2", true, true),
        ("@.b[*]<2", false, true),
        ("@.b[*]<1", false, false),
        ("@.b[*]<=1", false, true),
        ("@.b[*]>4", false, true),
        ("@.b[*]>5", false, false),
        ("5<=@.b[*]", false, true),
        ("@.b[*]>=5.0", false, true),
        ("@.b[*]==@.d[*]", false, true),
        ("@.b[*]!=@.d[*]", true, false),
        ("@.b[*]>@.d[*]", false, false),
        ("@.b[*]>=$[0].d[*]", false, true),
        ("@.one[*]==5", true, true),
        ("@.s[*]=~'^y'", false, true),
        ("@.s[*]=~'^z'", false, false),
        ("@.s[*]=~@.p[*]", false, true),
        ("@.*=~'x'", false, false),
        ("@.b[*]", false, true),
        ("@..*", false, true),
        ("!@.b[*]", true, false),
        ("@.b[?(@>0)]", false, true),
        // Without a match, only != holds.
        ("@.a[*]", false, false),
        ("@.a[*]==@.a[*]", false, false),
        ("@.a[*]<=@.a[*]", false, false),
        ("@.b[*]>@.a[*]", false, false),
        ("@.a[*]=~''", false, false),
        ("@.a[*]!=@.b[*]", true, true),
        // Booleans have an order, and containers have none.
        ("@.t>@.f", false, true),
        ("@.f<true", false, true),
        ("@.t>0", false, false),
        ("@.n<=null", true, true),
        ("@.b==@.c", true, true),
        ("@.b<=@.c", true, false),
        ("@.b>=@.c", true, false),
    ] {
        let path = format!("$[?({condition})]");
        for (semantics, holds) in [(8, before), (9, now)] {
            let [reply, _] = outcome(semantics, document, &["GET", &path]);
            assert_eq!(
                reply != "[]",
                holds,
                "{path} in version {semantics}: {reply}"
            );
            let [reply, _] = outcome(semantics, document, &["DEL", &path]);
            assert_eq!(reply, format!(":{}", u8::from(holds)), "{path}");
        }
    }
}

#[test]
fn comparisons_of_all_pairs_count_against_the_budget() {
    let document = format!("[[{}0]]", "0,".repeat(5000));
    let [reply, _] = outcome(9, &document, &["GET", "$[?(@[*]<@[*])]"]);
    assert!(reply.contains("too many values"), "{reply}");
}

/// Regression: a blank path was taken for the root, so JSON.SET replaced the document.
#[test]
fn a_path_may_contain_spaces_but_no_other_blanks() {
    let document = r#"{"a":[1],"\t":2}"#;
    for path in [
        " ", "  ", "\t", "\n", "\x0c", " .a", " ..a", ".a\n", "$.a[\t0]", "$[\n'a']",
    ] {
        assert_eq!(outcome(8, document, &["SET", path, "7"])[0], "+OK");
        for args in [
            &["SET", path, "7"][..],
            &["DEL", path],
            &["CLEAR", path],
            &["GET", path],
        ] {
            let [reply, after] = outcome(9, document, args);
            assert!(
                reply.starts_with("-ERR Error occurred"),
                "{args:?}: {reply}"
            );
            assert_eq!(after, document);
        }
    }
    for path in [
        " a[0]",
        "$.a [ 0 ] ",
        " ['a'][0]",
        "$. a[?( @ == 1 )]",
        "$['\t']",
    ] {
        assert_eq!(outcome(9, document, &["DEL", path])[0], ":1", "{path:?}");
    }
}

#[test]
fn extra_and_invalid_arguments_are_treated_as_in_redis() {
    let document = r#"{"a":[1,2],"b":[3]}"#;
    let arity = |name| format!("-ERR wrong number of arguments for 'json.{name}' command");
    let cleared = [":1", r#"{"a":[],"b":[3]}"#];
    check(
        document,
        "CLEAR $.a $.b",
        cleared,
        [&arity("clear"), document],
    );
    check(
        document,
        "ARRINDEX $.a 1 0 0 0",
        ["-ERR syntax error", document],
        [&arity("arrindex"), document],
    );
    check(
        document,
        "ARRPOP $.a x",
        ["-ERR value is not an integer or out of range", document],
        ["*1 2", r#"{"a":[1],"b":[3]}"#],
    );
}

#[test]
fn a_merge_reaches_nested_matches_that_still_exist() {
    check(
        r#"{"b":{"b":1}}"#,
        r#"MERGE $..b {"f":3}"#,
        ["+OK", r#"{"b":{"b":1,"f":3}}"#],
        ["+OK", r#"{"b":{"b":{"f":3},"f":3}}"#],
    );
    let replaced = ["+OK", r#"{"b":{"f":3}}"#];
    check(
        r#"{"b":{"f":{"b":1}}}"#,
        r#"MERGE $..b {"f":3}"#,
        replaced,
        replaced,
    );
    let removed = ["+OK", r#"{"b":{}}"#];
    check(
        r#"{"b":{"b":1}}"#,
        r#"MERGE $..b {"b":null}"#,
        removed,
        removed,
    );
    let unchanged = ["+OK", r#"{"b":{"b":{}}}"#];
    check(unchanged[1], "MERGE $..b {}", unchanged, unchanged);
}

#[test]
fn nested_arrays_are_changed_from_the_inside_out() {
    let document = "[[1,[2,3]]]";
    let popped = "[[1]]";
    check(
        document,
        "ARRPOP $..*",
        ["*5 [2,3] $-1 3 $-1 $-1", popped],
        ["*5 [2] $-1 3 $-1 $-1", popped],
    );
    for (line, both) in [
        (
            "ARRINSERT $..* 0 0",
            ["*5 :3 $-1 :3 $-1 $-1", "[[0,1,[0,2,3]]]"],
        ),
        (
            "ARRAPPEND $..* 0",
            ["*5 :3 $-1 :3 $-1 $-1", "[[1,[2,3,0],0]]"],
        ),
        ("ARRTRIM $..* 1 1", ["*5 :1 $-1 :1 $-1 $-1", "[[[3]]]"]),
        ("SET $..* 0", ["+OK", "[0]"]),
        ("CLEAR $..*", [":1", "[[]]"]),
        ("DEL $[0]..*", [":2", "[[]]"]),
    ] {
        check(document, line, both, both);
    }
}

#[test]
fn a_legacy_path_answers_for_the_array_that_redis_changes_last() {
    check(
        "[[1],[2]]",
        "ARRPOP [*]",
        ["2", "[[],[]]"],
        ["1", "[[],[]]"],
    );
    let (document, after) = (r#"{"b":[1],"a":[]}"#, r#"{"b":[0,1],"a":[0]}"#);
    check(document, "ARRINSERT * 0 0", [":1", after], [":2", after]);
    let after = r#"{"b":[1,0],"a":[0]}"#;
    check(document, "ARRAPPEND * 0", [":1", after], [":1", after]);
    let document = "[[1,2,[3]]]";
    check(
        document,
        "ARRTRIM ..* 0 9",
        [":1", document],
        [":3", document],
    );
}

#[test]
fn a_value_that_is_matched_twice_is_changed_twice() {
    check(
        "[1]",
        "NUMINCRBY $[0,0] 2",
        ["[3]", "[3]"],
        ["[3,5]", "[5]"],
    );
    check(
        "[true]",
        "TOGGLE $[0,-1]",
        ["*1 :0", "[false]"],
        ["*2 :0 :1", "[true]"],
    );
    check(
        r#"[""]"#,
        r#"STRAPPEND $[0,0] "a""#,
        ["*1 :1", r#"["a"]"#],
        ["*2 :1 :2", r#"["aa"]"#],
    );
    check(
        "[[]]",
        "ARRAPPEND $[0,0] 1",
        ["*1 :1", "[[1]]"],
        ["*2 :1 :2", "[[1,1]]"],
    );
    check(
        "[[1]]",
        "ARRPOP $[0,0]",
        ["*1 1", "[[]]"],
        ["*2 1 $-1", "[[]]"],
    );
    // The second change fails, which undoes the first.
    let (document, half) = (r#"{"a":1}"#, 1u64 << 62);
    let once = [
        format!("[{}]", half + 1),
        format!(r#"{{"a":{}}}"#, half + 1),
    ];
    let line = format!("NUMINCRBY $['a','a'] {half}");
    check(document, &line, [&once[0], &once[1]], [OVERFLOW, document]);
}

const OVERFLOW: &str = "-ERR numeric overflow";

#[test]
fn integers_are_signed_except_in_arrays_of_integers() {
    let (max, above) = ("9223372036854775807", "9223372036854775808");
    check(max, "NUMINCRBY . 1", [above, above], [OVERFLOW, max]);
    let half = "4611686018427387904";
    check(half, "NUMMULTBY . 2", [above, above], [OVERFLOW, half]);
    check("2", "NUMPOWBY . 63", [above, above], [OVERFLOW, "2"]);
    let min = "-9223372036854775808";
    check(min, "NUMINCRBY . -1", [OVERFLOW, min], [OVERFLOW, min]);
    check(min, "NUMMULTBY . -1", [above, above], [OVERFLOW, min]);
    let float = "9.223372036854776e18";
    check(
        "0",
        &format!("NUMINCRBY . {above}"),
        [above, above],
        [float, float],
    );
    check(above, "NUMINCRBY . -1", [max, max], [float, float]);

    let wide = [above, &format!("[{above},1]")];
    check(&format!("[{max},1]"), "NUMINCRBY [0] 1", wide, wide);
    let mixed = format!("[{max},null]");
    check(
        &mixed,
        "NUMINCRBY [0] 1",
        [above, &format!("[{above},null]")],
        [OVERFLOW, &mixed],
    );
    let full = [OVERFLOW, "[18446744073709551615]"];
    check(full[1], "NUMINCRBY [0] 1", full, full);
    let (huge, infinite) = ("[1e308]", "-ERR result is not a number");
    check(huge, "NUMMULTBY [0] 2", [infinite, huge], [OVERFLOW, huge]);
    check(
        "1e308",
        "NUMMULTBY . 2",
        [infinite, "1e308"],
        [infinite, "1e308"],
    );
}

#[test]
fn only_descents_and_ambiguous_unions_can_match_a_value_twice() {
    for (path, may_overlap) in [
        ("$.a[*][1:][?(@..b)]", false),
        ("$[0,1]['a','b']", false),
        ("$..a", true),
        ("$[0,0]", true),
        ("$[0,-1]", true),
        ("$[0,0:]", true),
        ("$['a','a']", true),
    ] {
        let parsed = super::Path::parse(path.as_bytes(), true).unwrap();
        assert_eq!(parsed.may_overlap(), may_overlap, "{path}");
    }
}
