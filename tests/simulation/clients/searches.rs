//! Searches beside writes. Each shard has a document whose counter only grows, so a search must return at least the value
//! that was acknowledged or seen before it began. Other documents are deleted or expire, and must not come back.
//! A search sees all groups at one instant, so it finds the same counter in the documents that are only incremented together.
//! In a transaction, a search must agree exactly with the commands around it.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::sim::SimRng;

use super::commands::{atomically, multi};
use super::replies::{Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;

const CREATE: &str = "FT.CREATE idx PREFIX 1 found LANGUAGE_FIELD g SCHEMA n NUMERIC t TEXT g TAG v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
/// The counter of a short-lived document, which every search matches.
const HIGH: i64 = 1_000_000;
/// Begins the keys of the documents that are only incremented together.
const TWIN: &str = "foundtwin";

#[derive(Default)]
pub struct Searches {
    counters: BTreeMap<String, Counter>,
    /// Documents with a TTL that may have ended.
    expiring: Vec<String>,
    /// In the order in which they were known to be gone.
    gone: Vec<String>,
    has_index: bool,
    /// The open cursor of each client.
    cursors: BTreeMap<u32, Cursor>,
}

/// What was known when a search was sent.
#[derive(Clone)]
pub struct Known {
    counters: BTreeMap<String, Counter>,
    /// How many documents were gone.
    gone: usize,
    needs_vector: bool,
}

#[derive(Clone)]
pub struct Cursor {
    id: i64,
    client: u32,
    known: Known,
    rows: Vec<Reply>,
}

#[derive(Clone, Copy, Default)]
pub struct Counter {
    least: i64,
    most: i64,
    has_vector: bool,
}

pub enum SearchCall {
    Increment(Vec<String>),
    Describe(String),
    Delete(String),
    Expire(String),
    Exists(String),
    Search(Known),
    /// A transaction with three searches. Before the second it increments `counter` and creates `brief`, which it then deletes.
    /// At the end it reads `all` counters.
    Transaction {
        counter: String,
        brief: String,
        all: Vec<String>,
    },
    /// Opens a cursor, or reads on.
    Page(Cursor),
    Info(Known),
    /// FT.TAGVALS. A document that has a vector has its key as a tag.
    Tags(Known),
    /// FT._LIST, FT.CURSOR DEL, FT.ALTER and changes of the alias, whose replies depend on other clients.
    Unchecked,
    Define,
}

impl Searches {
    /// `may_disturb`: it may drop the index, and lock all groups.
    pub(super) fn next(
        &mut self,
        client: u32,
        tags: &[String],
        unique: u64,
        may_disturb: bool,
        rng: &mut SimRng,
    ) -> Request {
        let key = |tag: &String| format!("found{{{tag}}}");
        let (one, brief) = (key(&tags[rng.index(tags.len())]), format!("found{unique}"));
        let lines = |lines: &[String]| lines.iter().map(|it| words(it)).collect::<Vec<_>>();
        let create = format!("HSET {brief} n {HIGH} t hello v ab");
        let (commands, call) = match rng.below(16) {
            _ if self.cursors.contains_key(&client) => self.read_cursor(client, rng),
            _ if !self.has_index => (lines(&[CREATE.into()]), SearchCall::Define),
            0 if may_disturb && rng.one_in(4) => (
                lines(&["FT.DROPINDEX idx".into(), CREATE.into()]),
                SearchCall::Define,
            ),
            0 => (
                lines(&[format!("HSET {one} t hello v cd g {one}")]),
                SearchCall::Describe(one),
            ),
            1..=3 => (
                lines(&[format!("HINCRBY {one} n 1")]),
                SearchCall::Increment(vec![one]),
            ),
            drawn @ (4 | 5) => {
                let prefix = if drawn == 4 { "found" } else { TWIN };
                let keys = Vec::from_iter(tags.iter().map(|it| format!("{prefix}{{{it}}}")));
                let increments = Vec::from_iter(keys.iter().map(|it| format!("HINCRBY {it} n 1")));
                (atomically(&increments, rng), SearchCall::Increment(keys))
            }
            6 => (
                lines(&[create, format!("DEL {brief}")]),
                SearchCall::Delete(brief),
            ),
            7 => match self.expiring.pop() {
                Some(key) => (lines(&[format!("EXISTS {key}")]), SearchCall::Exists(key)),
                None => (
                    lines(&[create, format!("PEXPIRE {brief} 50")]),
                    SearchCall::Expire(brief),
                ),
            },
            8 if rng.one_in(2) => {
                let line = match rng.below(6) {
                    0 => "FT.ALIASDEL other".into(),
                    1 => "FT.ALIASADD other idx".into(),
                    2 | 3 => "FT.ALIASUPDATE other idx".into(),
                    _ => format!("FT.ALTER idx SCHEMA ADD n AS m{} NUMERIC", rng.below(3)),
                };
                (lines(&[line]), SearchCall::Unchecked)
            }
            9 if may_disturb => transaction(one, brief, tags.iter().map(key).collect(), rng),
            _ => self.search(client, rng),
        };
        let incremented = match &call {
            SearchCall::Increment(keys) => &keys[..],
            SearchCall::Transaction { counter, .. } => std::slice::from_ref(counter),
            _ => &[],
        };
        for key in incremented {
            self.counters.entry(key.clone()).or_default().most += 1;
        }
        Request {
            commands,
            call: Call::Search(call),
        }
    }

    /// Each form returns the key and the counter of every document.
    fn search(&self, client: u32, rng: &mut SimRng) -> (Vec<Vec<String>>, SearchCall) {
        let least = self
            .counters
            .values()
            .map(|it| it.least)
            .filter(|it| *it > 0)
            .min();
        let (range, fields) = (
            format!("@n:[{},+inf]", least.unwrap_or(1)),
            "2 __key n LIMIT 0 1000",
        );
        let line = match rng.below(14) {
            0 => format!("FT.SEARCH idx {range}~hello RETURN {fields} DIALECT 2"),
            1 => format!("FT.AGGREGATE idx {range} LOAD {fields}"),
            2 => format!(
                "FT.SEARCH idx {range}=>[KNN,1000,@v,$v] PARAMS 2 v ab RETURN {fields} DIALECT 2"
            ),
            3 => format!("FT.AGGREGATE idx {range} LOAD {fields} WITHCURSOR COUNT 3"),
            4 if rng.one_in(3) => "FT._LIST".into(),
            4 => "FT.INFO idx".into(),
            5 => format!("FT.AGGREGATE idx {range} LOAD 2 __key n WITHCURSOR COUNT 2"),
            6 => format!("FT.AGGREGATE idx {range} GROUPBY 1 @__key REDUCE QUANTILE 2 @n 0.5"),
            7 => format!("FT.HYBRID idx SEARCH {range} VSIM @v $v FILTER {range} COMBINE RRF 2 WINDOW 1000 LOAD {fields} PARAMS 2 v ab"),
            8 => "FT.TAGVALS idx g".into(),
            9 => format!("FT.SEARCH other {range} RETURN {fields} HIGHLIGHT"),
            10 => format!("FT.SEARCH idx @m{}>0 RETURN {fields} DIALECT 2", rng.below(3)),
            _ => format!("FT.SEARCH idx {range} SORTBY n RETURN {fields}"),
        };
        let known = Known {
            counters: self.counters.clone(),
            gone: self.gone.len(),
            needs_vector: line.contains("KNN"),
        };
        let call = match &*line {
            "FT._LIST" => SearchCall::Unchecked,
            "FT.TAGVALS idx g" => SearchCall::Tags(known),
            "FT.INFO idx" => SearchCall::Info(known),
            _ if line.contains("WITHCURSOR") => SearchCall::Page(Cursor {
                id: 0,
                client,
                known,
                rows: Vec::new(),
            }),
            _ => SearchCall::Search(known),
        };
        (vec![words(&line)], call)
    }

    fn read_cursor(&mut self, client: u32, rng: &mut SimRng) -> (Vec<Vec<String>>, SearchCall) {
        let cursor = self.cursors.remove(&client).expect("it has a cursor");
        let line = |action| vec![words(&format!("FT.CURSOR {action} idx {}", cursor.id))];
        match rng.one_in(10) {
            true => (line("DEL"), SearchCall::Unchecked),
            false => (line("READ"), SearchCall::Page(cursor)),
        }
    }

    /// `sent` is the number of commands. `replies` ends early if the connection was lost.
    pub fn record(
        &mut self,
        call: &SearchCall,
        sent: usize,
        replies: &[Reply],
        context: &mut Context,
    ) -> Result<(), String> {
        let is_answered = replies.len() == sent && replies.iter().all(|it| it.answered().is_some());
        let Some(reply) = replies.last().filter(|_| is_answered) else {
            return Ok(());
        };
        match (call, reply) {
            (SearchCall::Define, Reply::Status(_)) => self.has_index = true,
            (SearchCall::Define, Reply::Error(text)) if text == "Index already exists" => {
                self.has_index = true
            }
            (SearchCall::Increment(keys), Reply::Int(_)) => {
                self.note_values(keys, std::slice::from_ref(reply))?
            }
            (SearchCall::Increment(keys), Reply::Array(values)) => {
                self.note_values(keys, values)?
            }
            (SearchCall::Describe(key), Reply::Int(_)) => {
                self.counters.entry(key.clone()).or_default().has_vector = true
            }
            (SearchCall::Delete(key), Reply::Int(1)) | (SearchCall::Exists(key), Reply::Int(0)) => {
                self.gone.push(key.clone())
            }
            (SearchCall::Expire(key) | SearchCall::Exists(key), Reply::Int(1)) => {
                self.expiring.push(key.clone())
            }
            (
                SearchCall::Transaction {
                    counter,
                    brief,
                    all,
                },
                Reply::Array(replies),
            ) => {
                let [first, _, _, second, _, third, values @ ..] = &replies[..] else {
                    return Err(UNEXPECTED.into());
                };
                self.note_values(all, values)?;
                self.gone.push(brief.clone());
                let values = values.iter().filter_map(Reply::number);
                let mut expected = BTreeMap::from_iter(all.iter().zip(values));
                expected.insert(brief, 0);
                check_instant(third, &expected, context)?;
                expected.insert(brief, HIGH);
                check_instant(second, &expected, context)?;
                expected.insert(brief, 0);
                *expected.entry(counter).or_default() -= 1;
                check_instant(first, &expected, context)?;
            }
            (SearchCall::Unchecked, _) => {}
            (
                SearchCall::Search(_)
                | SearchCall::Page(_)
                | SearchCall::Info(_)
                | SearchCall::Tags(_),
                Reply::Error(text),
            ) => {
                self.has_index &= !text.starts_with("Unknown index name 'idx'");
                if !is_expected(text) {
                    return Err(UNEXPECTED.into());
                }
            }
            (SearchCall::Search(known), Reply::Array(items)) => {
                let (total, rows) = match &items[..] {
                    [Reply::Status(_), total, _, Reply::Array(fused), ..] => (total, fused),
                    _ => (&items[0], items),
                };
                if Some(self.check(known, rows)? as i64) != total.number() {
                    return Err("a search has miscounted its results".into());
                }
                check_twins(rows)?;
                context.count("searches checked", 1);
            }
            (SearchCall::Page(cursor), Reply::Array(page)) => {
                let [Reply::Array(rows), Reply::Int(id)] = &page[..] else {
                    return Err(UNEXPECTED.into());
                };
                let mut cursor = Cursor {
                    id: *id,
                    ..cursor.clone()
                };
                cursor.rows.extend_from_slice(rows);
                if *id == 0 {
                    self.check(&cursor.known, &cursor.rows)?;
                    context.count("cursors read to their end", 1);
                } else {
                    self.cursors.insert(cursor.client, cursor);
                }
            }
            (SearchCall::Tags(known), Reply::Array(tags)) => check_tags(known, tags)?,
            (SearchCall::Info(known), Reply::Array(items)) => check_info(known, items)?,
            _ => return Err(UNEXPECTED.into()),
        }
        Ok(())
    }

    fn note_values(&mut self, keys: &[String], values: &[Reply]) -> Result<(), String> {
        for (key, value) in keys.iter().zip(values) {
            let counter = self.counters.entry(key.clone()).or_default();
            counter.least = counter.least.max(value.number().ok_or(UNEXPECTED)?);
        }
        Ok(())
    }

    /// Returns the number of documents.
    fn check(&mut self, known: &Known, items: &[Reply]) -> Result<usize, String> {
        let (gone, needs_vector, known) = (known.gone, known.needs_vector, &known.counters);
        let mut found = BTreeSet::new();
        for item in items {
            let Reply::Array(fields) = item else {
                continue;
            };
            let [.., Reply::Text(key), _, value] = &fields[..] else {
                return Err(UNEXPECTED.into());
            };
            let number = value.number().ok_or(UNEXPECTED)?;
            if !found.insert(key) || self.gone[..gone].contains(key) {
                return Err(format!(
                    "a search has returned {key} twice, or after it was gone"
                ));
            }
            if let Some(counter) = self.counters.get_mut(key) {
                if number < known.get(key).map_or(0, |it| it.least) || number > counter.most {
                    return Err(format!(
                        "a search has returned a stale or unwritten value of {key}"
                    ));
                }
                counter.least = counter.least.max(number);
            }
        }
        let is_due = |it: &Counter| it.least > 0 && (it.has_vector || !needs_vector);
        match known
            .iter()
            .find(|(key, counter)| is_due(counter) && !found.contains(key))
        {
            Some((key, _)) => Err(format!(
                "a search has missed an acknowledged write of {key}"
            )),
            None => Ok(found.len()),
        }
    }
}

fn transaction(
    counter: String,
    brief: String,
    all: Vec<String>,
    rng: &mut SimRng,
) -> (Vec<Vec<String>>, SearchCall) {
    let mut search = || {
        let fields = "2 __key n LIMIT 0 1000";
        match rng.below(3) {
            0 => format!("FT.SEARCH idx @n:[1,+inf] RETURN {fields}"),
            1 => format!("FT.AGGREGATE idx @n:[1,+inf] LOAD {fields}"),
            _ => "FT.AGGREGATE idx @n:[1,+inf] GROUPBY 1 @__key REDUCE MAX 1 @n".into(),
        }
    };
    let mut lines = vec![
        search(),
        format!("HINCRBY {counter} n 1"),
        format!("HSET {brief} n {HIGH} t hello v ab"),
        search(),
        format!("DEL {brief}"),
        search(),
    ];
    lines.extend(all.iter().map(|it| format!("HGET {it} n")));
    let call = SearchCall::Transaction {
        counter,
        brief,
        all,
    };
    (multi(&lines), call)
}

/// A cursor is lost with its node or its index, and FT.ALTER may not have added a field yet.
fn is_expected(error: &str) -> bool {
    let expected = ["Unknown index", "ERR Timeout", "Cursor not found"];
    expected.iter().any(|it| error.starts_with(it))
        || error.contains("Unknown field") && error.contains("near m")
}

/// `expected` has the counters of some documents, and 0 for those that the search must not return.
fn check_instant(
    reply: &Reply,
    expected: &BTreeMap<&String, i64>,
    context: &mut Context,
) -> Result<(), String> {
    let rows = match reply.answered() {
        Some(Reply::Array(rows)) => rows,
        Some(Reply::Error(text)) if is_expected(text) => return Ok(()),
        Some(_) => return Err(UNEXPECTED.into()),
        None => return Ok(()),
    };
    for (key, counter) in expected {
        let found = rows.iter().filter_map(|row| match row {
            Reply::Array(fields) => match &fields[..] {
                [.., Reply::Text(it), _, value] if it == *key => value.number(),
                _ => None,
            },
            _ => None,
        });
        let found = Vec::from_iter(found);
        if found != Vec::from_iter(Some(*counter).filter(|it| *it > 0)) {
            return Err(format!(
                "a search in a transaction has returned {found:?} for {key}, instead of {counter}"
            ));
        }
    }
    context.count("searches in MULTI checked", 1);
    Ok(())
}

fn check_twins(rows: &[Reply]) -> Result<(), String> {
    let counters = BTreeSet::from_iter(rows.iter().filter_map(|row| match row {
        Reply::Array(fields) => match &fields[..] {
            [.., Reply::Text(key), _, value] if key.starts_with(TWIN) => value.number(),
            _ => None,
        },
        _ => None,
    }));
    match counters.len() > 1 {
        true => Err(format!(
            "a search has seen half of a transaction: {counters:?}"
        )),
        false => Ok(()),
    }
}

fn check_tags(known: &Known, tags: &[Reply]) -> Result<(), String> {
    let is_listed = |key: &str| {
        tags.iter()
            .any(|it| matches!(it, Reply::Text(tag) if tag.eq_ignore_ascii_case(key)))
    };
    match known
        .counters
        .iter()
        .all(|(key, it)| !it.has_vector || is_listed(key))
    {
        true => Ok(()),
        false => Err("FT.TAGVALS has missed an acknowledged write".into()),
    }
}

/// An index that is built has at least the documents whose creation was acknowledged.
fn check_info(known: &Known, items: &[Reply]) -> Result<(), String> {
    let figure = |name: &str| {
        let is_it = |it: &&[Reply]| matches!(&it[0], Reply::Text(text) | Reply::Status(text) if text == name);
        let pair = items.chunks_exact(2).find(is_it);
        pair.and_then(|it| it[1].number()).ok_or(UNEXPECTED)
    };
    let least = known.counters.values().filter(|it| it.least > 0).count();
    match figure("indexing")? == 0 && figure("num_docs")? < least as i64 {
        true => Err("FT.INFO has missed an acknowledged write".into()),
        false => Ok(()),
    }
}
