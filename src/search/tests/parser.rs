//! The parsers of queries and expressions: precedence, limits, and seeded properties.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::syntax::NESTING_MAX;

const SCHEMA: &str = "idx SCHEMA t TEXT u TEXT g TAG INDEXMISSING n NUMERIC p GEO v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC IP";
const PIECES: &str = r#"( ) ( ) | - ~ * % " ' \ @ : { } [ ] => $v $x w' @t: @t|u: @g:{ @n:[ @p:[ @v:[ @nope: word the é 1 (2 inf km KNN @v VECTOR_RANGE AS =>[KNN =>{$weight: $slop: ; ismissing(@g) @n == && + ! exists("#;

fn index() -> Index {
    let mut index = empty_index(define(SCHEMA));
    apply(
        &mut index,
        [(
            "k".into(),
            hash(&[
                ("t", "word é"),
                ("g", "word"),
                ("n", "1"),
                ("p", "1,1"),
                ("v", "ab"),
            ]),
        )],
    );
    index
}

fn parsed(text: &str, dialect: u8) -> Result<Arc<Query>> {
    parse(
        &define(SCHEMA),
        "FT.SEARCH",
        text,
        &words(&format!("DIALECT {dialect}")),
    )
}

#[test]
fn the_dialects_differ_in_precedence() {
    for (text, first, second) in [
        ("-x y", "-(x y)", "(-x) y"),
        ("@t:x y", "@t:(x y)", "(@t:x) y"),
        ("x y | \"z\" q", "((x y) | \"z\") q", "(x y) | (\"z\" q)"),
        (
            "@g:{x} | @g:{y} @n:[1 2]",
            "(@g:{x} | @g:{y}) @n:[1 2]",
            "@g:{x} | (@g:{y} @n:[1 2])",
        ),
        ("@t:x @u:y", "(@t:x) (@u:y)", "(@t:x) (@u:y)"),
        ("@n:[5] AND x, the (a | y)", "@n:[5 5] x y", "@n:[5 5] x y"),
    ] {
        for (dialect, meaning) in [(1, first), (2, second)] {
            assert_eq!(
                parsed(text, dialect).unwrap().filter,
                parsed(meaning, 2).unwrap().filter,
                "{text} in {dialect}"
            );
        }
    }
}

#[test]
fn nesting_and_length_are_limited() {
    let nested =
        |depth: usize, open: &str, inner: &str| open.repeat(depth) + inner + &")".repeat(depth);
    let deepest = parsed(
        &nested(NESTING_MAX / 2 - 1, "word (x | (", "word")
            .replace("word)", &format!("word{}", ")".repeat(NESTING_MAX / 2))),
        2,
    );
    assert_eq!(keys(&run(&deepest.unwrap(), &[index()]).unwrap()), ["k"]);
    for text in [
        nested(NESTING_MAX, "(", "x"),
        "-".repeat(100_000),
        "@t:".repeat(100_000),
        "x ".repeat(1 << 20),
    ] {
        assert!(parsed(&text, 2).err().unwrap().text().contains("at most"));
    }
    let filter = |depth| {
        parse(
            &define(SCHEMA),
            "FT.AGGREGATE",
            "*",
            &["FILTER".into(), nested(depth, "(1+", "1").into()],
        )
    };
    assert!(filter(NESTING_MAX - 1).is_ok() && filter(100_000).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_answered_or_refused(
        pieces in prop::collection::vec((prop::sample::select(Vec::from_iter(PIECES.split(' '))), any::<bool>()), 0..10),
        dialect in 1..3,
    ) {
        let text: String = pieces.iter().map(|(piece, is_spaced)| format!("{piece}{}", if *is_spaced { " " } else { "" })).collect();
        let (indexes, options) = ([index()], words(&format!("PARAMS 2 v ab DIALECT {dialect}")));
        let search = parse(&indexes[0].definition, "FT.SEARCH", &text, &options);
        let filter = parse(&indexes[0].definition, "FT.AGGREGATE", "*", &["FILTER".into(), text.into()]);
        for query in [search, filter] {
            match query.and_then(|it| run(&it, &indexes)) {
                Ok(table) => prop_assert!(table.rows.len() <= 1),
                Err(error) => prop_assert!(error.text().starts_with("ERR ") && !error.text().contains('\n')),
            }
        }
    }

    #[test]
    #[ignore = "slow"]
    fn an_escaped_tag_or_term_finds_its_document(value in "[!-~éΣ][ -~éΣ]{0,8}[!-~]", dialect in 1..3) {
        let escaped: String = value.chars().flat_map(|it| it.is_ascii_punctuation().then_some('\\').or((it == ' ').then_some('\\')).into_iter().chain([it])).collect();
        let mut index = empty_index(define("idx STOPWORDS 0 SCHEMA g TAG SEPARATOR \t t TEXT"));
        apply(&mut index, [("k".into(), hash(&[("g", &value), ("t", &escaped)])), ("other".into(), hash(&[("g", "\u{1}"), ("t", "ö")]))]);
        for text in [format!("@g:{{{escaped}}}"), format!("@t:{escaped}"), format!("@t:{escaped}*"), format!("@t:\"{escaped}\"")] {
            let query = parse(&index.definition, "FT.SEARCH", &text, &words(&format!("DIALECT {dialect}"))).unwrap();
            prop_assert_eq!(keys(&run(&query, std::slice::from_ref(&index)).unwrap()), ["k"], "{}", text);
        }
    }
}

#[test]
fn sortable_fields_whose_case_is_kept_are_listed_as_unf() {
    let schema =
        "idx SCHEMA n NUMERIC SORTABLE c TAG CASESENSITIVE SORTABLE g TAG SORTABLE m NUMERIC";
    let flags = Vec::from_iter(define(schema).fields.iter().map(|it| it.has("UNF")));
    assert_eq!(flags, [true, true, false, false]);
}
