//! The reply of FT.INFO. Client libraries rebuild their schemas from it, so it names options as Redis does.

use bincode::{Decode, Encode};
use ringfort_protocol::Reply;

use crate::definition::{Field, Kind, COMPONENTS, METRICS};
use crate::Definition;

const MIB: f64 = (1 << 20) as f64;

/// The size and the progress of an index, on one replica or in all.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Summary {
    pub documents: u64,
    /// Documents that are left out, because a value does not suit its field.
    pub failures: u64,
    pub last_failure: String,
    pub bytes: u64,
    pub vector_bytes: u64,
    /// Changes that the vector graphs have yet to make.
    pub vector_backlog: u64,
    /// The share of the keys that are not indexed yet, from 0 to 1.
    pub unindexed: f64,
}

impl Summary {
    pub fn of_all(parts: &[Summary]) -> Self {
        let sum = |figure: fn(&Summary) -> u64| parts.iter().map(figure).sum();
        let failing = parts.iter().find(|it| it.failures > 0);
        Self {
            documents: sum(|it| it.documents),
            failures: sum(|it| it.failures),
            last_failure: failing
                .map(|it| it.last_failure.clone())
                .unwrap_or_default(),
            bytes: sum(|it| it.bytes),
            vector_bytes: sum(|it| it.vector_bytes),
            vector_backlog: sum(|it| it.vector_backlog),
            unindexed: parts.iter().map(|it| it.unindexed).sum::<f64>() / parts.len().max(1) as f64,
        }
    }

    /// An estimate for a share of the documents, from 0 to 1.
    pub fn scaled(self, share: f64) -> Self {
        let scale = |figure: u64| (figure as f64 * share).ceil() as u64;
        Self {
            documents: scale(self.documents),
            failures: scale(self.failures),
            bytes: scale(self.bytes),
            vector_bytes: scale(self.vector_bytes),
            vector_backlog: scale(self.vector_backlog),
            ..self
        }
    }

    /// From 0 to 1.
    pub fn progress(&self) -> f64 {
        (1.0 - self.unindexed)
            * (1.0
                - self.vector_backlog as f64 / self.documents.max(self.vector_backlog + 1) as f64)
    }
}

enum Item<'a> {
    Text(&'a [u8]),
    Integer(u64),
    Double(f64),
    List(Vec<&'a [u8]>),
    Map(Vec<(&'static str, Item<'a>)>),
    Fields(&'a [Field]),
}

use Item::{Double, Integer, List, Map, Text};

pub fn write_info(definition: &Definition, summary: &Summary, reply: &mut Reply) {
    let failure = if summary.failures > 0 {
        &summary.last_failure
    } else {
        "N/A"
    };
    let mut items = vec![
        ("index_name", Text(definition.name.as_bytes())),
        ("index_options", List(Vec::new())),
        (
            "index_definition",
            Map(vec![
                (
                    "key_type",
                    Text(if definition.is_json { b"JSON" } else { b"HASH" }),
                ),
                (
                    "prefixes",
                    List(definition.prefixes.iter().map(|it| &it[..]).collect()),
                ),
                ("default_score", Double(definition.score)),
            ]),
        ),
        ("attributes", Item::Fields(&definition.fields)),
        ("num_docs", Integer(summary.documents)),
        (
            "vector_index_sz_mb",
            Double(summary.vector_bytes as f64 / MIB),
        ),
        (
            "total_index_memory_sz_mb",
            Double(summary.bytes as f64 / MIB),
        ),
        ("hash_indexing_failures", Integer(summary.failures)),
        ("indexing", Integer((summary.progress() < 1.0).into())),
        ("percent_indexed", Double(summary.progress())),
        (
            "Index Errors",
            Map(vec![
                ("indexing failures", Integer(summary.failures)),
                ("last indexing error", Text(failure.as_bytes())),
            ]),
        ),
    ];
    if let Some(words) = &definition.stop_words {
        items.push((
            "stopwords_list",
            List(words.iter().map(|it| &it[..]).collect()),
        ));
    }
    Map(items).write(reply);
}

impl Item<'_> {
    fn write(&self, reply: &mut Reply) {
        match self {
            Text(text) => reply.bulk(text),
            Integer(number) => reply.int(*number as i64),
            Double(number) => reply.double(*number),
            List(texts) => {
                reply.array(texts.len());
                texts.iter().for_each(|it| reply.bulk(it));
            }
            Map(items) => {
                reply.map(items.len());
                write_pairs(items, reply);
            }
            Self::Fields(fields) => {
                reply.array(fields.len());
                fields.iter().for_each(|it| write_field(it, reply));
            }
        }
    }
}

fn write_pairs(items: &[(&str, Item)], reply: &mut Reply) {
    for (name, item) in items {
        reply.bulk(name.as_bytes());
        item.write(reply);
    }
}

fn name_of<T: PartialEq>(choices: &[(&'static str, T)], value: T) -> Item<'static> {
    Text(
        choices
            .iter()
            .find(|it| it.1 == value)
            .map_or("", |it| it.0)
            .as_bytes(),
    )
}

fn write_field(field: &Field, reply: &mut Reply) {
    let mut items = vec![
        ("identifier", Text(&field.identifier)),
        ("attribute", Text(&field.name)),
        ("type", Text(field.kind.name().as_bytes())),
    ];
    match &field.kind {
        Kind::Tag { separator } => items.push(("SEPARATOR", Text(separator.as_slice()))),
        Kind::Text { weight } => items.push(("WEIGHT", Double(*weight))),
        Kind::Numeric | Kind::Geo => {}
        Kind::Vector(options) => {
            items.extend([
                (
                    "algorithm",
                    Text(if options.is_hnsw { b"HNSW" } else { b"FLAT" }),
                ),
                ("data_type", name_of(&COMPONENTS, options.component)),
                ("dim", Integer(options.dimension as u64)),
                ("distance_metric", name_of(&METRICS, options.metric)),
            ]);
            let graph = [
                ("M", options.links),
                ("ef_construction", options.ef_construction),
                ("ef_runtime", options.ef_runtime),
            ];
            items.extend(
                graph
                    .into_iter()
                    .filter(|_| options.is_hnsw)
                    .map(|it| (it.0, Integer(it.1 as u64))),
            );
        }
    }
    if reply.is_resp3() {
        items.push((
            "flags",
            List(field.flags.iter().map(|it| it.as_bytes()).collect()),
        ));
        return Map(items).write(reply);
    }
    reply.array(2 * items.len() + field.flags.len());
    write_pairs(&items, reply);
    field.flags.iter().for_each(|it| reply.bulk(it.as_bytes()));
}
