//! The recall of HNSW indexes against exhaustive ones, with filters and after their contents were replaced.

use ringfort_store::Rng;

use super::*;

const DOCUMENTS: usize = 2600;

/// The vectors lie in a space of eight dimensions, as embeddings have far fewer than components.
fn blob(dimension: usize, rng: &mut Rng) -> Vec<u8> {
    let base = [0; 8].map(|_| rng.fraction() as f32 - 0.5);
    (0..dimension)
        .flat_map(|at| (base[at % 8] * (1 + at % 3) as f32).to_le_bytes())
        .collect()
}

#[test]
fn recall_holds_with_filters_and_after_replacements() {
    for (metric, dimension) in [("COSINE", 128), ("L2", 8), ("IP", 8)] {
        let field = format!("TYPE FLOAT32 DIM {dimension} DISTANCE_METRIC {metric}");
        let schemas = [
            format!("HNSW 10 M 8 EF_CONSTRUCTION 40 {field}"),
            format!("FLAT 6 {field}"),
        ];
        let mut indexes =
            schemas.map(|it| Index::new(define(&format!("idx SCHEMA n NUMERIC v VECTOR {it}"))));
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
            indexes
                .iter_mut()
                .for_each(|it| apply(it, 0, changes.clone()));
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
