//! The recall of HNSW indexes against exhaustive ones, with filters and after their contents were replaced.

use ringfort_store::Rng;

use super::*;
use crate::definition::Kind;
use crate::index::vectors::Vectors;

const DOCUMENTS: usize = 2600;

/// Each vector is derived from eight random numbers, because real embeddings have far fewer degrees of freedom than components.
fn blob(dimension: usize, rng: &mut Rng) -> Vec<u8> {
    let base = [0; 8].map(|_| rng.fraction() as f32 - 0.5);
    (0..dimension)
        .flat_map(|at| (base[at % 8] * (1 + at % 3) as f32).to_le_bytes())
        .collect()
}

#[test]
#[ignore = "slow"]
fn recall_holds_with_filters_and_after_replacements() {
    for (metric, dimension) in [("COSINE", 128), ("L2", 8), ("IP", 8)] {
        let field = format!("TYPE FLOAT32 DIM {dimension} DISTANCE_METRIC {metric}");
        let schemas = [
            format!("HNSW 10 M 8 EF_CONSTRUCTION 40 {field}"),
            format!("FLAT 6 {field}"),
        ];
        let mut indexes =
            schemas.map(|it| empty_index(define(&format!("idx SCHEMA n NUMERIC v VECTOR {it}"))));
        let mut rng = Rng::new(7);
        for batch in 0..8 {
            let added = batch * DOCUMENTS / 4..(batch + 1) * DOCUMENTS / 4;
            let removed = added
                .clone()
                .filter_map(|it| it.checked_sub(DOCUMENTS))
                .map(|it| (it.to_string(), None));
            let added = added.map(|it| {
                (
                    it.to_string(),
                    hash(&[
                        ("n", (it % 100).to_string().into()),
                        ("v", blob(dimension, &mut rng)),
                    ]),
                )
            });
            let changes: Vec<_> = added.chain(removed).collect();
            // The last batch stays unlinked, and leaves dead nodes.
            while indexes[0].summary().vector_backlog > 0 {
                indexes[0].maintain();
            }
            indexes.iter_mut().for_each(|it| apply(it, changes.clone()));
        }
        let range = format!(
            "@v:[VECTOR_RANGE {} $v]",
            if metric == "COSINE" { 0.15 } else { 0.5 }
        );
        for text in [
            "*=>[KNN 10 @v $v]",
            "@n:[0 79]=>[KNN 10 @v $v]",
            "@n:[5]=>[KNN 10 @v $v]",
            &range,
        ] {
            let (mut found, mut wanted) = (0, 0);
            for _ in 0..30 {
                let options = [
                    words("NOCONTENT LIMIT 0 9999 PARAMS 2 v"),
                    vec![blob(dimension, &mut rng)],
                ]
                .concat();
                let ask = |index: &Index| {
                    keys(
                        &run(
                            &parse(&index.definition, "FT.SEARCH", text, &options).unwrap(),
                            std::slice::from_ref(index),
                        )
                        .unwrap(),
                    )
                };
                let [approximate, exact] = indexes.each_ref().map(ask);
                (found, wanted) = (
                    found + exact.iter().filter(|it| approximate.contains(it)).count(),
                    wanted + exact.len(),
                );
                assert!(approximate.len() <= exact.len());
            }
            assert!(
                wanted > 50 && found * 100 >= wanted * 95,
                "{metric}, {text}: {found} of {wanted}"
            );
        }
    }
}

#[test]
fn documents_with_several_vectors_are_found_beside_those_in_the_graph() {
    let definition = define("idx SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    let Kind::Vector(options) = definition.fields[0].kind else {
        unreachable!("it was defined as a vector")
    };
    let mut vectors = Vectors::new(options);
    (0..3000).for_each(|id| vectors.insert(id, &[id as f32]));
    vectors.insert(3000, &[-50.0, 7.5, 9000.0]);
    while vectors.backlog() > 0 {
        vectors.maintain();
    }
    let all = (0..=3000).collect();
    let nearest = |it: &Vectors| it.nearest(&[7.0], (2, None), &all, |_| b"", &budget());
    assert_eq!(nearest(&vectors).unwrap(), [(7, 0.0), (3000, 0.25)]);
    let in_range = vectors.in_range(&[7.0], (0.5, None), &all, &budget());
    assert_eq!(in_range.unwrap(), [(7, 0.0), (3000, 0.25)]);
    vectors.remove(3000);
    assert_eq!(nearest(&vectors).unwrap(), [(7, 0.0), (6, 1.0)]);
}

#[test]
fn many_equal_vectors_do_not_hide_the_others() {
    for metric in ["L2", "COSINE"] {
        let definition = define(&format!("idx SCHEMA v VECTOR HNSW 8 EF_CONSTRUCTION 40 TYPE FLOAT32 DIM 8 DISTANCE_METRIC {metric}"));
        let Kind::Vector(options) = definition.fields[0].kind else {
            unreachable!("it was defined as a vector")
        };
        let (mut vectors, mut rng, all) = (Vectors::new(options), Rng::new(5), (0..3000).collect());
        let mut random = || options.decode(&blob(8, &mut rng)).unwrap();
        (0..3000)
            .for_each(|id| vectors.insert(id, &if id < 2000 { vec![0.0; 8] } else { random() }));
        let queries = Vec::from_iter((0..30).map(|_| random()));
        let ask = |it: &Vectors| {
            Vec::from_iter(queries.iter().flat_map(|query| {
                it.nearest(query, (10, None), &all, |_| b"", &budget())
                    .unwrap()
            }))
        };
        let exact = ask(&vectors);
        while vectors.backlog() > 0 {
            vectors.maintain();
        }
        let found = ask(&vectors).iter().filter(|it| exact.contains(it)).count();
        assert!(found >= 285, "{metric}: {found} of 300");
        (0..3000).for_each(|id| vectors.remove(id));
    }
}
