//! The reply of FT.INFO. Client libraries rebuild their schemas from it, and some read it by position, so it has the fields of Redis
//! in their order. Those for structures that an index does not have here, such as term offsets, are zero.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_protocol::Reply;

use crate::cursors::CURSORS_MAX;
use crate::definition::{Field, Kind, COMPONENTS, METRICS};
use crate::index::{Failures, Figure};
use crate::language::Language;
use crate::{Definition, Summary};

const MIB: f64 = (1 << 20) as f64;
/// A document leaves an index at once, so there is no garbage collector.
const GC_FIELDS: [&str; 7] = [
    "bytes_collected",
    "total_ms_run",
    "total_cycles",
    "average_cycle_time_ms",
    "last_run_time_ms",
    "gc_numeric_trees_missed",
    "gc_blocks_denied",
];

/// What the reply is written from.
pub struct Info<'a> {
    pub definition: &'a Definition,
    pub summary: &'a Summary,
    /// The cursors on this node: of all indexes, and of this one.
    pub cursors: (usize, usize),
    /// Whether the client may read all keys of the index.
    pub shows_keys: bool,
}

enum Item<'a> {
    Text(&'a [u8]),
    Integer(u64),
    Double(f64),
    List(Vec<&'a [u8]>),
    Map(Vec<(&'static str, Item<'a>)>),
    Fields(&'a [Field]),
    Message(String),
    Array(Vec<Item<'a>>),
}

use Item::{Double, Integer, List, Map, Text};

impl Info<'_> {
    pub fn write(&self, reply: &mut Reply) {
        let (definition, summary) = (self.definition, self.summary);
        let uses = definition.uses.each_ref().map(|it| it.load(Relaxed));
        let mut items = vec![
            ("index_name", Text(definition.name.as_bytes())),
            ("index_options", List(Vec::new())),
            ("index_definition", self.options()),
            ("attributes", Item::Fields(&definition.fields)),
        ];
        items.extend(self.figures());
        items.extend([
            ("indexing", Integer((summary.progress() < 1.0).into())),
            ("percent_indexed", Double(summary.progress())),
            ("number_of_uses", Integer(uses.iter().sum())),
            ("cleaning", Integer(0)),
            (
                "gc_stats",
                Map(GC_FIELDS.map(|it| (it, Double(0.0))).into()),
            ),
            (
                "cursor_stats",
                Map(vec![
                    ("global_idle", Integer(self.cursors.0 as u64)),
                    ("global_total", Integer(self.cursors.0 as u64)),
                    ("index_capacity", Integer(CURSORS_MAX as u64)),
                    ("index_total", Integer(self.cursors.1 as u64)),
                ]),
            ),
        ]);
        if let Some(words) = &definition.stop_words {
            items.push((
                "stopwords_list",
                List(words.iter().map(|it| &it[..]).collect()),
            ));
        }
        let dialects = [
            ("dialect_1", uses[0]),
            ("dialect_2", uses[1]),
            ("dialect_3", 0),
            ("dialect_4", 0),
        ];
        let fields = definition.fields.iter().enumerate().map(|(at, field)| {
            let failures = || summary.details.failures.iter().filter(|it| it.field == at);
            let errors = self.errors(failures().map(|it| it.count).sum(), failures().next());
            Map(vec![
                ("identifier", Text(&field.identifier)),
                ("attribute", Text(&field.name)),
                ("Index Errors", errors),
            ])
        });
        items.extend([
            (
                "dialect_stats",
                Map(dialects.map(|it| (it.0, Integer(it.1.min(1)))).into()),
            ),
            (
                "Index Errors",
                self.errors(summary.failures, summary.details.failures.first()),
            ),
            ("field statistics", Item::Array(fields.collect())),
        ]);
        Map(items).write(reply);
    }

    fn options(&self) -> Item<'_> {
        let definition = self.definition;
        let mut items = vec![
            (
                "key_type",
                Text(if definition.is_json { b"JSON" } else { b"HASH" }),
            ),
            (
                "prefixes",
                List(definition.prefixes.iter().map(|it| &it[..]).collect()),
            ),
        ];
        if definition.language != Language::default() {
            items.push((
                "default_language",
                Text(definition.language.name().as_bytes()),
            ));
        }
        items.extend(
            definition
                .language_field
                .iter()
                .map(|it| ("language_field", Text(&it.identifier))),
        );
        items.extend([
            ("default_score", Double(definition.score)),
            ("indexes_all", Text(b"false")),
        ]);
        Map(items)
    }

    fn figures(&self) -> Vec<(&'static str, Item<'_>)> {
        let (summary, figure) = (self.summary, |it| self.summary.figure(it));
        let size = |bytes: u64| Double(bytes as f64 / MIB);
        let ratio = |a: u64, b: u64| Double(a as f64 / b.max(1) as f64);
        let (records, inverted_bytes) = (figure(Figure::Records), figure(Figure::InvertedBytes));
        vec![
            ("num_docs", Integer(summary.documents)),
            ("max_doc_id", Integer(figure(Figure::DocumentNumbers))),
            ("num_terms", Integer(figure(Figure::Terms))),
            ("num_records", Integer(records)),
            ("inverted_sz_mb", size(inverted_bytes)),
            ("vector_index_sz_mb", size(summary.vector_bytes)),
            (
                "total_inverted_index_blocks",
                Integer(figure(Figure::Terms) + figure(Figure::Tags)),
            ),
            ("offset_vectors_sz_mb", size(0)),
            ("doc_table_size_mb", size(figure(Figure::DocumentBytes))),
            ("sortable_values_size_mb", size(0)),
            ("key_table_size_mb", size(figure(Figure::KeyBytes))),
            ("tag_overhead_sz_mb", size(0)),
            ("text_overhead_sz_mb", size(0)),
            ("total_index_memory_sz_mb", size(summary.bytes)),
            ("geoshapes_sz_mb", size(0)),
            ("records_per_doc_avg", ratio(records, summary.documents)),
            ("bytes_per_record_avg", ratio(inverted_bytes, records)),
            ("offsets_per_term_avg", Double(0.0)),
            ("offset_bits_per_record_avg", Double(0.0)),
            ("hash_indexing_failures", Integer(summary.failures)),
            (
                "total_indexing_time",
                ratio(figure(Figure::IndexingMicros), 1000),
            ),
        ]
    }

    fn errors<'a>(&self, count: u64, example: Option<&'a Failures>) -> Item<'a> {
        let reason = match example.and_then(|it| self.definition.fields.get(it.field)) {
            Some(field) => field.failure(),
            None if count > 0 && !self.summary.last_failure.is_empty() => {
                self.summary.last_failure.clone()
            }
            None => "N/A".into(),
        };
        let key = example
            .filter(|_| self.shows_keys)
            .map_or(&b"N/A"[..], |it| &it.key);
        Map(vec![
            ("indexing failures", Integer(count)),
            ("last indexing error", Item::Message(reason)),
            ("last indexing error key", Text(key)),
        ])
    }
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
            Self::Message(text) => reply.bulk(text.as_bytes()),
            Self::Array(items) => {
                reply.array(items.len());
                items.iter().for_each(|it| it.write(reply));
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
