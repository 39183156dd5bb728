//! What the conformance files cannot show of the array commands.

use ringfort_protocol::OwnedArgs;
use ringfort_store::Rng;

use super::regex;
use crate::testing::TestGroup;

#[test]
fn restore_refuses_an_array_until_all_nodes_know_the_type() {
    let mut group = TestGroup::new();
    group.run("ARINSERT a x");
    let dumped = group.raw(&OwnedArgs::new(["DUMP", "a"]).as_args());
    let payload = &dumped[b"$19\r\n".len()..dumped.len() - 2];
    assert_eq!(payload[payload.len() - 10..][..2], [14, 0]);
    for (semantics, reply) in [(7, "-ERR Bad data format"), (8, "+OK")] {
        group.semantics = semantics;
        assert_eq!(
            group.run_args([b"RESTORE", &b"b"[..], b"0", payload]),
            reply
        );
    }
    assert_eq!(group.run("ARNEXT b"), ":1");
}

#[test]
fn expressions_that_would_exhaust_memory_or_the_stack_are_refused() {
    for pattern in [
        "((a{255}){255}){255}".into(),
        "(".repeat(2_000),
        "(?i)".repeat(500),
        format!("a{}", "{0,1}".repeat(400)),
    ] {
        let error = regex::parse(pattern.as_bytes(), false).err().unwrap();
        assert!(error.text().ends_with("too complex"), "{pattern}");
    }
}

#[test]
fn every_expression_that_parses_also_compiles() {
    let bytes = b"ab()[]{}|*+?^$.\\-,:12xQEi<B\xff";
    let (mut rng, mut parsed) = (Rng::new(1), 0);
    for _ in 0..2_000 {
        let pattern: Vec<u8> = (0..8).map(|_| bytes[rng.below(bytes.len())]).collect();
        if let Ok(expression) = regex::parse(&pattern, parsed % 2 == 0) {
            let compiled = expression.compile();
            assert!(compiled.is_ok(), "{}", pattern.escape_ascii());
            parsed += 1;
        }
    }
    assert!(parsed > 200);
}
