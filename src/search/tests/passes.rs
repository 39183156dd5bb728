//! Results must not depend on the pass, on the number of parts, or on how an index has got its fields.

use ringfort_store::Rng;

use super::*;

const SCHEMA: &str = "idx LANGUAGE_FIELD lang SCHEMA g TAG SORTABLE t TEXT n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";

fn filled(schema: &str, parts: usize, documents: usize) -> Vec<Index> {
    let (mut indexes, mut rng) = (
        Vec::from_iter((0..parts).map(|_| Index::new(define(schema)))),
        Rng::new(3),
    );
    for at in 0..documents {
        let mut fields = vec![
            ("g", ["Red", "RED", "blue", ""][rng.below(4)].to_string()),
            (
                "t",
                "running ".repeat(rng.below(3)) + &"häuser ".repeat(rng.below(3)),
            ),
            (
                "n",
                if at % 41 == 0 {
                    "bad".into()
                } else {
                    (rng.below(50) as f64 / 7.0).to_string()
                },
            ),
            ("v", rng.below(10).to_string()),
            ("lang", ["german", "english"][rng.below(2)].into()),
            ("body", format!("{at:500}")),
        ];
        fields.drain(..usize::from(at % 7 == 0));
        indexes[at % parts].set(format!("k{at}").as_bytes(), hash(&fields));
    }
    indexes.iter_mut().for_each(|it| apply(it, []));
    indexes
}

fn result(indexes: &[Index], line: &str, pass: &Pass, budget: &Budget) -> Result<Table> {
    let query = Arc::new(Query::parse(indexes[0].definition.clone(), words(line))?);
    run_pass(
        &query,
        &Vec::from_iter(indexes.iter().map(|it| it.view([&SlotSet::all()]))),
        pass,
        budget,
    )
}

#[test]
fn every_pass_gives_the_same_rows_on_one_part_and_on_five_altered_ones() {
    let (whole, mut split) = (
        filled(SCHEMA, 1, 300),
        filled(
            "idx LANGUAGE_FIELD lang SCHEMA g TAG SORTABLE t TEXT",
            5,
            300,
        ),
    );
    for index in &mut split {
        assert!(whole[0].definition.extends(index.definition.id));
        index.extend(whole[0].definition.clone());
        index.update_outdated(usize::MAX);
        apply(index, []);
    }
    let steps = ["LIMIT 3 40", "SORTBY 2 @n DESC", "SORTBY 4 @g ASC @n DESC MAX 25", "FILTER @n>2", "APPLY @n*1.1 AS n",
        "GROUPBY 1 @g REDUCE SUM 1 @n AS n REDUCE STDDEV 1 @n REDUCE QUANTILE 2 @n 0.3 REDUCE TOLIST 1 @n",
        "GROUPBY 1 @n REDUCE FIRST_VALUE 1 @g AS g REDUCE COUNT_DISTINCT 1 @g REDUCE FIRST_VALUE 3 @g BY @n"];
    let starts = [
        "FT.AGGREGATE idx * LOAD 1 @body",
        "FT.AGGREGATE idx run ADDSCORES LOAD *",
        "FT.AGGREGATE idx haus LANGUAGE german",
        "FT.AGGREGATE idx *=>[KNN,50,@v,$v] LOAD 1 @body",
        "FT.HYBRID idx SEARCH run VSIM @v $v",
    ];
    let (mut rng, mut rows) = (Rng::new(1), 0);
    for start in starts.iter().cycle().take(200) {
        let chosen = Vec::from_iter((0..=rng.below(3)).map(|_| steps[rng.below(steps.len())]));
        let line = format!("{start} {} PARAMS 2 v 4 DIALECT 2", chosen.join(" "));
        let expected = result(&whole, &line, &Pass::Unreduced, &budget())
            .unwrap_or_else(|it| panic!("{line}: {it:?}"));
        rows += expected.rows.len();
        let expected = resp(expected);
        for pass in [Pass::Whole, Pass::Outline] {
            assert_eq!(
                resp(result(&split, &line, &pass, &budget()).unwrap()),
                expected,
                "{line}, {pass:?}"
            );
        }
    }
    assert!(rows > 3000, "{rows}");
}

#[test]
fn few_rows_need_little_memory_and_many_get_an_error() {
    let indexes = filled(SCHEMA, 2, 5000);
    let run = |steps| {
        result(
            &indexes,
            &format!("FT.AGGREGATE idx * LOAD 1 @body {steps}"),
            &Pass::Whole,
            &budget_of(48 << 10),
        )
    };
    for steps in [
        "LIMIT 0 10",
        "SORTBY 1 @n MAX 10",
        "FILTER @n>1 SORTBY 1 @body LIMIT 0 10",
        "GROUPBY 1 @v REDUCE AVG 1 @n",
    ] {
        assert_eq!(run(steps).unwrap().rows.len(), 10, "{steps}");
    }
    for steps in [
        "LIMIT 0 1000",
        "GROUPBY 1 @body",
        "GROUPBY 0 REDUCE TOLIST 1 @body",
    ] {
        assert_eq!(run(steps).err().unwrap().text(), TOO_LARGE, "{steps}");
    }
}
