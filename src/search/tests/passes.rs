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

/// Regression: the groups of all parts were counted, so a query that worked on one node failed on five.
#[test]
fn five_parts_with_the_same_groups_need_the_memory_of_one() {
    let line = "FT.AGGREGATE idx * GROUPBY 2 @n @v REDUCE COUNT 0 AS c REDUCE SUM 1 @n REDUCE TOLIST 1 @g REDUCE FIRST_VALUE 1 @g SORTBY 2 @c DESC MAX 10";
    let query = Arc::new(Query::parse(define(SCHEMA), words(line)).unwrap());
    let (whole, split) = (filled(SCHEMA, 1, 8000), filled(SCHEMA, 5, 8000));
    let held = |indexes: &[Index]| {
        let views = Vec::from_iter(indexes.iter().map(|it| it.view([&SlotSet::all()])));
        let budget = budget();
        let all = merged(&query, &views, &Pass::Whole, &budget).unwrap();
        assert_eq!(all.bytes(), budget.memory.bytes() as u64);
        budget.memory.bytes()
    };
    let bytes = held(&whole);
    assert_eq!(held(&split), bytes);
    let run =
        |indexes| resp(result(indexes, line, &Pass::Whole, &budget_of(bytes / 5 * 7)).unwrap());
    assert_eq!(run(&split), run(&whole));
}

#[test]
fn many_parts_need_memory_for_the_best_rows_of_only_two() {
    let indexes = filled(SCHEMA, 12, 2400);
    for line in [
        "FT.SEARCH idx * SORTBY n LIMIT 0 100",
        "FT.SEARCH idx *=>[KNN,100,@v,$v] LIMIT 0 100 PARAMS 2 v 4 DIALECT 2",
        "FT.AGGREGATE idx * LOAD * SORTBY 1 @n MAX 100",
        "FT.HYBRID idx SEARCH run VSIM @v $v KNN 2 K 50 COMBINE RRF 2 WINDOW 50 LOAD * PARAMS 2 v 4",
    ] {
        let run = |budget| resp(result(&indexes, line, &Pass::Whole, &budget).unwrap());
        assert_eq!(run(budget_of(512 << 10)), run(budget()), "{line}");
    }
}

/// Regression: a query got only the fixed budget, however much memory was free.
#[test]
fn a_query_uses_the_memory_that_the_data_leaves_free() {
    let (indexes, memory) = (filled(SCHEMA, 2, 2000), SearchMemory::default());
    let run = || {
        let deadline = Instant::now() + Duration::from_secs(600);
        let budget = Budget::new(deadline, memory.account(64 << 10, 8 << 20));
        let table = result(&indexes, "FT.AGGREGATE idx * LOAD *", &Pass::Whole, &budget);
        table
            .map(|it| it.rows.len())
            .map_err(|it| it.text().to_string())
    };
    memory.set_data_bytes(2 << 20);
    assert_eq!(run(), Ok(1951));
    memory.set_data_bytes(7 << 20);
    assert_eq!(run(), Err(TOO_LARGE.into()));
    assert_eq!(memory.used_bytes(), 0);
}
