//! Compares random queries with a scan of the documents, and a split index with a whole one.

use std::collections::BTreeMap;

use ringfort_store::Rng;

use super::*;

/// Each word with its stem.
const WORDS: [(&str, &str); 8] = [
    ("run", "run"),
    ("running", "run"),
    ("runs", "run"),
    ("cache", "cach"),
    ("caching", "cach"),
    ("fox", "fox"),
    ("foxes", "fox"),
    ("ünï", "ünï"),
];
const TAGS: [&str; 4] = ["a", "b c", "d-e", "ab"];
const SCHEMA: &str = "idx SCHEMA t TEXT WEIGHT 2 u TEXT g TAG n NUMERIC INDEXMISSING p GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";

struct Model {
    texts: [Vec<usize>; 2],
    tags: Vec<usize>,
    number: Option<usize>,
    latitude: usize,
    vector: [u8; 2],
}

type Test = Box<dyn Fn(&Model) -> bool>;

impl Model {
    fn draw(rng: &mut Rng) -> Self {
        let mut some =
            |most: usize, choices| (0..rng.below(most)).map(|_| rng.below(choices)).collect();
        Self {
            texts: [some(7, WORDS.len()), some(3, WORDS.len())],
            tags: some(3, TAGS.len()),
            number: rng.below(21).checked_sub(1),
            latitude: rng.below(10),
            vector: [0; 2].map(|_| b'a' + rng.below(8) as u8),
        }
    }

    fn document(&self) -> Option<SharedDocument> {
        let text = |at: usize| {
            Vec::from_iter(self.texts[at].iter().map(|it| WORDS[*it].0.to_uppercase()))
                .join(", the ")
        };
        let tags = Vec::from_iter(self.tags.iter().map(|it| TAGS[*it].to_uppercase())).join(" , ");
        let mut fields = vec![
            ("t", text(0)),
            ("u", text(1)),
            ("g", tags),
            ("p", format!("7,{}", self.latitude)),
        ];
        fields.push(("v", String::from_utf8_lossy(&self.vector).into()));
        fields.extend(self.number.map(|it| ("n", it.to_string())));
        hash(&fields)
    }

    /// From the vector `dd`.
    fn distance(&self) -> u32 {
        self.vector
            .iter()
            .map(|it| u32::from(it.abs_diff(b'd')).pow(2))
            .sum()
    }
}

/// A query string, and what it means.
fn clause(rng: &mut Rng, depth: usize) -> (String, Test) {
    let (a, b, low) = (
        rng.below(WORDS.len()),
        rng.below(WORDS.len()),
        rng.below(20),
    );
    let ((word, stem), high) = (WORDS[a], low + rng.below(12));
    let has = |test: Box<dyn Fn(usize) -> bool>| -> Test {
        Box::new(move |it| it.texts.iter().flatten().any(|at| test(*at)))
    };
    match rng.below(if depth == 0 { 10 } else { 18 }) {
        0 => (word.into(), has(Box::new(move |at| WORDS[at].1 == stem))),
        1 => (
            format!("@u:{word}"),
            Box::new(move |it| it.texts[1].iter().any(|at| WORDS[*at].1 == stem)),
        ),
        2 => (
            format!("{word}*"),
            has(Box::new(move |at| WORDS[at].0.starts_with(word))),
        ),
        3 => (
            "*ing".into(),
            has(Box::new(|at| WORDS[at].0.ends_with("ing"))),
        ),
        4 => (
            format!("\"{word} {}\"", WORDS[b].0),
            Box::new(move |it| {
                it.texts
                    .iter()
                    .any(|text| text.windows(2).any(|pair| pair == [a, b]))
            }),
        ),
        5 => (
            format!(
                "@g:{{{} | {}}}",
                TAGS[a % 4],
                TAGS[b % 4].replace('-', "\\-")
            ),
            Box::new(move |it| it.tags.contains(&(a % 4)) || it.tags.contains(&(b % 4))),
        ),
        6 => (
            format!("@n:[({low} {high}]"),
            Box::new(move |it| it.number.is_some_and(|it| low < it && it <= high)),
        ),
        7 => ("ismissing(@n)".into(), Box::new(|it| it.number.is_none())),
        8 => (
            format!("@p:[7 {a} 250 km]"),
            Box::new(move |it| it.latitude.abs_diff(a) <= 2),
        ),
        9 => (
            format!("@v:[VECTOR_RANGE {low} $v]"),
            Box::new(move |it| it.distance() as usize <= low),
        ),
        kind => {
            let ((left, one), (right, other)) = (clause(rng, depth - 1), clause(rng, depth - 1));
            match kind {
                10..=12 => (
                    format!("({left}) ({right})"),
                    Box::new(move |it| one(it) && other(it)),
                ),
                13..=15 => (
                    format!("({left}) | ({right})"),
                    Box::new(move |it| one(it) || other(it)),
                ),
                16 => (format!("-({left})"), Box::new(move |it| !one(it))),
                _ => (format!("({left})=>{{$weight: 3}} ~({right})"), one),
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn results_are_those_of_a_scan_and_do_not_depend_on_the_parts() {
    for seed in 0..8 {
        let (mut rng, definition) = (Rng::new(seed), define(SCHEMA));
        let mut indexes = [0; 4].map(|_| empty_index(definition.clone()));
        let mut models = BTreeMap::new();
        for _ in 0..60 {
            for _ in 0..20 {
                let (number, model) = (
                    rng.below(300),
                    (rng.below(4) > 0).then(|| Model::draw(&mut rng)),
                );
                let key = format!("k{number}");
                for at in [0, 1 + number % 3] {
                    apply(
                        &mut indexes[at],
                        [(key.clone(), model.as_ref().and_then(Model::document))],
                    );
                }
                models.remove(&key);
                models.extend(model.map(|it| (key, it)));
            }
            let (text, test) = clause(&mut rng, 3);
            let (dialect, scorer) = (1 + rng.below(2), crate::scoring::SCORERS[rng.below(6)].0);
            let ask = |command: &str, text: &str, options: &str| {
                let options = words(&format!(
                    "PARAMS 2 v dd DIALECT {dialect} SCORER {scorer} {options}"
                ));
                let query = parse(&definition, command, text, &options).unwrap();
                let [whole, split] =
                    [&indexes[..1], &indexes[1..]].map(|it| run(&query, it).unwrap());
                let found = keys(&whole);
                assert_eq!(resp(whole), resp(split), "seed {seed}: {text}");
                found
            };
            let mut expected: Vec<String> = models
                .iter()
                .filter(|it| test(it.1))
                .map(|it| it.0.clone())
                .collect();
            let mut found = ask("FT.SEARCH", &text, "WITHSCORES LIMIT 0 1000");
            found.sort();
            assert_eq!(found, expected, "seed {seed}: {text}");
            ask(
                "FT.AGGREGATE",
                &text,
                "ADDSCORES GROUPBY 1 @n REDUCE SUM 1 @__score AS s SORTBY 2 @s DESC",
            );

            expected.sort_by_key(|key| std::cmp::Reverse(models[key].number));
            let page: Vec<_> = expected.iter().skip(3).take(5).cloned().collect();
            assert_eq!(
                ask("FT.SEARCH", &text, "SORTBY n DESC LIMIT 3 5"),
                page,
                "seed {seed}: {text}"
            );

            expected.sort_by_key(|key| (models[key].distance(), key.clone()));
            expected.truncate(7);
            assert_eq!(
                ask(
                    "FT.SEARCH",
                    &format!("({text})=>[KNN 7 @v $v AS d]"),
                    "SORTBY d"
                ),
                expected,
                "seed {seed}: {text}"
            );
        }
    }
}
