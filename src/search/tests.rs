//! Tests of whole queries, and what they share.

mod brute_force;
mod cursors;
mod parser;
mod passes;
mod vectors;
mod views;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfort_cluster::SlotSet;
use ringfort_protocol::{Proto, Reply};
use ringfort_store::{Hash, Limits, SharedDocument, Timestamp, Value};

use crate::*;

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(Vec::from).collect()
}

fn define(line: &str) -> Arc<Definition> {
    Arc::new(Definition::parse(&words(line)).unwrap())
}

fn budget() -> Budget {
    budget_of(usize::MAX)
}

fn budget_of(bytes: usize) -> Budget {
    Budget::new(
        Instant::now() + Duration::from_secs(600),
        SearchMemory::default().account(bytes, 0),
    )
}

fn hash<V: AsRef<[u8]>>(fields: &[(&str, V)]) -> Option<SharedDocument> {
    let mut hash = Hash::new();
    for (name, value) in fields {
        hash.set(name.as_bytes(), value.as_ref(), &Limits::default());
    }
    Some(SharedDocument {
        value: Arc::new(Value::Hash(hash)),
        deadline: None,
    })
}

fn apply(index: &mut Index, documents: impl IntoIterator<Item = (String, Option<SharedDocument>)>) {
    for (key, document) in documents {
        index.set(key.as_bytes(), document);
    }
    index.free_hidden(usize::MAX);
    index.prepare(&SlotSet::all(), Clock::default());
}

fn empty_index(definition: Arc<Definition>) -> Index {
    let mut index = Index::new(definition);
    apply(&mut index, []);
    index
}

fn parse(
    definition: &Arc<Definition>,
    command: &str,
    text: &str,
    options: &[Vec<u8>],
) -> Result<Arc<Query>> {
    let arguments = [command, "idx", text]
        .map(Vec::from)
        .into_iter()
        .chain(options.iter().cloned());
    Query::parse(definition.clone(), arguments.collect()).map(Arc::new)
}

/// Runs a query as a cluster of these parts does.
fn run(query: &Arc<Query>, indexes: &[Index]) -> Result<Table> {
    run_on(
        query,
        &Vec::from_iter(indexes.iter().map(|it| it.view([&SlotSet::all()]))),
    )
}

fn run_on(query: &Arc<Query>, views: &[View]) -> Result<Table> {
    run_pass(query, views, &Pass::Whole, &budget())
}

fn run_pass(query: &Arc<Query>, views: &[View], pass: &Pass, budget: &Budget) -> Result<Table> {
    let table = query.finish(merged(query, views, pass, budget)?, pass, budget)?;
    filled_in(table, views, budget)
}

fn filled_in(table: Table, views: &[View], budget: &Budget) -> Result<Table> {
    let Some(pass) = table.missing_fields() else {
        return Ok(table);
    };
    let all = merged(&table.query, views, &pass, budget)?;
    table.fill(all, budget)
}

/// The first view is that of the client's node. The others are counted only when their parts arrive.
fn merged(query: &Query, views: &[View], pass: &Pass, budget: &Budget) -> Result<Part> {
    let mut statistics = Statistics::default();
    for view in views {
        statistics.add(query.statistics(view, budget)?);
    }
    let run =
        |view, earlier, budget| query.run(view, earlier, pass, Some(&statistics), None, budget);
    let (mut others, mut all, remote) = (Part::default(), Part::default(), self::budget());
    for view in &views[1..] {
        let part = run(view, Part::default(), &remote)?;
        (budget.memory).set(budget.memory.bytes() + part.bytes() as usize);
        query.merge(&mut others, part, pass, &budget.memory)?;
    }
    let part = run(&views[0], others, budget)?;
    query.merge(&mut all, part, pass, &budget.memory)?;
    Ok(all)
}

fn keys(table: &Table) -> Vec<String> {
    table
        .keys()
        .map(|it| String::from_utf8_lossy(it).into_owned())
        .collect()
}

fn resp(table: Table) -> String {
    let mut out = Vec::new();
    table
        .write(
            Duration::ZERO,
            &budget(),
            &mut Reply::new(&mut out, Proto::Resp2),
        )
        .unwrap();
    out.escape_ascii().to_string()
}

fn search(index: &Index, text: &str) -> Vec<String> {
    let query = parse(&index.definition, "FT.SEARCH", text, &words("DIALECT 2")).unwrap();
    keys(&run(&query, std::slice::from_ref(index)).unwrap())
}

#[test]
fn bm25_follows_the_documented_formula() {
    let mut index = Index::new(define("idx SCHEMA t TEXT NOSTEM"));
    let texts = ["red red fox", "red", "grey wolf", "blue whale"];
    apply(
        &mut index,
        texts.map(|it| (it.to_string(), hash(&[("t", it)]))),
    );
    let query = parse(&index.definition, "FT.SEARCH", "red", &[]).unwrap();
    let scores: Vec<f64> = run(&query, &[index])
        .unwrap()
        .rows
        .iter()
        .map(|it| it.rank.score)
        .collect();
    // Half of the documents have the term, and the mean length is 2.
    let expected = [2.2 / (1.0 + 1.2 * 0.625), 4.4 / (2.0 + 1.2 * 1.375)].map(|it| it * 2f64.ln());
    assert_eq!(scores.len(), 2);
    assert!(
        scores
            .iter()
            .zip(expected)
            .all(|(a, b)| (a - b).abs() < 1e-7),
        "{scores:?}"
    );
}

/// The figure for TFIDF is from the tests of redis-py. Under BM25STD, a document of mean length scores 1.
#[test]
fn the_wildcard_scores_like_a_term_that_every_document_has() {
    let mut indexes = [Index::new(define("idx SCHEMA t TEXT WEIGHT 5"))];
    let documents = ["bar", "foo"].map(|it| (it.to_string(), hash(&[("t", it)])));
    apply(&mut indexes[0], documents);
    for (scorer, score) in [("TFIDF", 0.2), ("BM25STD", 1.0)] {
        let options = words(&format!("WITHSCORES SCORER {scorer}"));
        let query = parse(&indexes[0].definition, "FT.SEARCH", "*", &options).unwrap();
        let rows = run(&query, &indexes).unwrap().rows;
        let scores: Vec<f64> = rows.iter().map(|it| it.rank.score).collect();
        assert_eq!(scores, [score; 2], "{scorer}");
    }
}

#[test]
fn a_limit_of_no_rows_takes_no_offset() {
    let definition = define("idx SCHEMA t TEXT");
    for command in ["FT.SEARCH", "FT.AGGREGATE"] {
        assert!(parse(&definition, command, "*", &words("LIMIT 0 0")).is_ok());
        assert!(parse(&definition, command, "*", &words("LIMIT 5 0")).is_err());
    }
}

/// The figures are from the tests of redis-py, which run against Redis.
#[test]
fn the_other_scorers_give_the_scores_of_redis() {
    let mut indexes = [Index::new(define("idx SCHEMA t TEXT"))];
    let texts = ["The quick brown fox jumps over the lazy dog",
"Quick alice was beginning to get very tired of sitting by her quick sister on the bank, and of having nothing to do."];
    apply(
        &mut indexes[0],
        texts.map(|it| (it.to_string(), hash(&[("t", it)]))),
    );
    for (scorer, best) in [
        ("TFIDF", 1.0),
        ("TFIDF.DOCNORM", 1.0 / 7.0),
        ("BM25", 0.224_719_094_200_697_97),
        ("DISMAX", 2.0),
    ] {
        let query = parse(
            &indexes[0].definition,
            "FT.SEARCH",
            "quick",
            &words(&format!("SCORER {scorer}")),
        )
        .unwrap();
        assert_eq!(
            run(&query, &indexes).unwrap().rows[0].rank.score,
            best,
            "{scorer}"
        );
    }
}

#[test]
fn expired_keys_and_fields_leave_the_index() {
    let mut index = Index::new(define("idx SCHEMA a TAG b TAG"));
    let mut fields = Hash::new();
    for (name, deadline) in [(b"a", 200), (b"b", 300)] {
        fields.set(name, b"x", &Limits::default());
        fields.set_deadline(name, Some(Timestamp(deadline)), &Limits::default());
    }
    let brief = hash(&[("a", "x")]).map(|it| SharedDocument {
        deadline: Some(Timestamp(100)),
        ..it
    });
    let timed = SharedDocument {
        value: Arc::new(Value::Hash(fields)),
        deadline: None,
    };
    apply(
        &mut index,
        [("brief".into(), brief), ("timed".into(), Some(timed))],
    );
    for (now, with_a, all) in [(100, 2, 2), (101, 1, 1), (201, 0, 1), (301, 0, 0)] {
        index.prepare(
            &SlotSet::all(),
            Clock {
                shard: Timestamp(now),
                wall: Timestamp(now),
            },
        );
        assert_eq!(
            [search(&index, "@a:{x}").len(), search(&index, "*").len()],
            [with_a, all],
            "at {now}"
        );
    }
}

#[test]
fn hidden_documents_that_are_not_set_again_are_freed() {
    let mut index = Index::new(define("idx SCHEMA t TEXT n NUMERIC"));
    let all: Vec<_> = (0..100)
        .map(|it| {
            (
                format!("k{it}"),
                hash(&[("t", format!("running w{it}")), ("n", it.to_string())]),
            )
        })
        .collect();
    apply(&mut index, all.clone());
    index.hide(&SlotSet::all());
    apply(&mut index, all[..60].to_vec());
    assert_eq!(
        (index.summary().documents, search(&index, "@n:[59 60] run")),
        (60, vec!["k59".into()])
    );
    index.hide(&SlotSet::all());
    apply(&mut index, all[..2].to_vec());
    assert_eq!(search(&index, "run"), ["k0", "k1"]);
    apply(&mut index, [("k0".into(), None), ("k1".into(), None)]);
    assert_eq!(index.summary().bytes, 0);
}

#[test]
fn a_query_ends_with_an_error_when_its_time_is_up() {
    let mut index = Index::new(define("idx SCHEMA t TEXT"));
    apply(&mut index, [("k".into(), hash(&[("t", "word")]))]);
    let query = parse(&index.definition, "FT.SEARCH", "*", &[]).unwrap();
    let error = query
        .run(
            &index.view([&SlotSet::all()]),
            Part::default(),
            &Pass::Whole,
            None,
            None,
            &Budget::new(Instant::now(), budget().memory),
        )
        .unwrap_err();
    assert_eq!(error.text(), TIMED_OUT);
}
