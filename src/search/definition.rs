//! The definition of an index, parsed from the arguments of FT.CREATE.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use ringfort_commands::JsonPath;
use ringfort_store::hash_key;

use crate::arguments::{integer, invalid, non_negative, quoted, unsupported, upper, Arguments};
use crate::language::Language;
use crate::text::{lowercase, DEFAULT_STOP_WORDS};
use crate::Result;

const NAME_BYTES_MAX: usize = 240;
const DEFINITION_BYTES_MAX: usize = 256 << 10;
const FIELDS_MAX: usize = 1024;
const LIST_MAX: usize = 4096;
const DIMENSION_MAX: usize = 32_768;
const LINKS_MAX: usize = 512;
pub const EF_MAX: usize = 1_000_000;

pub struct Definition {
    pub name: String,
    /// What it was parsed from.
    pub arguments: Vec<Vec<u8>>,
    /// A hash of the arguments. Equal definitions give equal indexes.
    pub id: u64,
    pub is_json: bool,
    pub prefixes: Vec<Vec<u8>>,
    pub(crate) score: f64,
    /// `None` stands for the default list.
    pub(crate) stop_words: Option<BTreeSet<Vec<u8>>>,
    pub(crate) fields: Vec<Field>,
    pub(crate) language: Language,
    pub(crate) language_field: Option<Field>,
    /// The id that it would have with only its first field, its first two, and so on.
    shorter_ids: Vec<u64>,
    /// The queries of this node's clients, in dialects 1 and 2.
    pub(crate) uses: [AtomicU64; 2],
}

pub(crate) struct Field {
    /// The hash field, or the text of `path`.
    pub identifier: Vec<u8>,
    /// What queries call it.
    pub name: Vec<u8>,
    pub path: Option<JsonPath>,
    pub kind: Kind,
    /// Its options that have no value, such as SORTABLE.
    pub flags: Vec<&'static str>,
}

pub(crate) enum Kind {
    Tag { separator: Option<u8> },
    Text { weight: f64 },
    Numeric,
    Geo,
    Vector(VectorOptions),
}

#[derive(Clone, Copy)]
pub(crate) struct VectorOptions {
    pub is_hnsw: bool,
    pub component: Component,
    pub dimension: usize,
    pub metric: Metric,
    pub links: usize,
    pub ef_construction: usize,
    pub ef_runtime: usize,
    pub epsilon: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Component {
    Float32,
    Float64,
    Float16,
    Bfloat16,
    Int8,
    Uint8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    Cosine,
    L2,
    InnerProduct,
}

pub(crate) const COMPONENTS: [(&str, Component); 6] = [
    ("FLOAT32", Component::Float32),
    ("FLOAT64", Component::Float64),
    ("FLOAT16", Component::Float16),
    ("BFLOAT16", Component::Bfloat16),
    ("INT8", Component::Int8),
    ("UINT8", Component::Uint8),
];
pub(crate) const METRICS: [(&str, Metric); 3] = [
    ("COSINE", Metric::Cosine),
    ("L2", Metric::L2),
    ("IP", Metric::InnerProduct),
];

/// Each flag, with the field types that may have it.
const FLAGS: [(&str, &str); 8] = [
    ("CASESENSITIVE", "TAG"),
    ("SORTABLE", "TAG TEXT NUMERIC GEO"),
    ("UNF", "TAG TEXT NUMERIC GEO"),
    ("NOSTEM", "TEXT"),
    ("WITHSUFFIXTRIE", "TAG TEXT"),
    ("INDEXEMPTY", "TAG TEXT"),
    ("INDEXMISSING", "TAG TEXT NUMERIC GEO VECTOR"),
    ("NOINDEX", "TAG TEXT NUMERIC GEO"),
];

/// The name of an index or an alias.
pub(crate) fn checked_name(name: &[u8]) -> Result<&str> {
    let name = std::str::from_utf8(name)
        .ok()
        .filter(|it| (1..=NAME_BYTES_MAX).contains(&it.len()));
    name.ok_or_else(|| {
        invalid(format!(
            "an index name must be UTF-8 of 1 to {NAME_BYTES_MAX} bytes"
        ))
    })
}

impl Definition {
    /// `arguments` start with the index's name.
    ///
    /// # Errors
    /// They are invalid, unsupported or beyond a limit.
    pub fn parse(arguments: &[Vec<u8>]) -> Result<Self> {
        if arguments.iter().map(|it| it.len() + 1).sum::<usize>() > DEFINITION_BYTES_MAX {
            return Err(invalid("an index definition may have at most 256 KiB"));
        }
        let mut args = Arguments(arguments);
        let name = checked_name(args.value("the index name")?)?;
        let mut definition = Self {
            name: name.into(),
            arguments: arguments.to_vec(),
            id: 0,
            language: Language::default(),
            language_field: None,
            shorter_ids: Vec::new(),
            uses: Default::default(),
            is_json: false,
            prefixes: Vec::new(),
            score: 1.0,
            stop_words: None,
            fields: Vec::new(),
        };
        let mut language_field = None;
        while !args.takes("SCHEMA") {
            match args.option("LANGUAGE_FIELD")? {
                Some(identifier) => language_field = Some(identifier),
                None => {
                    let option = args.next().ok_or_else(|| invalid("No schema found"))?;
                    definition.set_option(option, &mut args)?;
                }
            }
        }
        let as_tag = |it| Field::parse(it, definition.is_json, &mut Arguments(&[b"TAG".into()]));
        definition.language_field = language_field.map(as_tag).transpose()?;
        let mut unhashed = arguments.iter();
        while let Some(identifier) = args.next() {
            let field = Field::parse(identifier, definition.is_json, &mut args)?;
            if definition.field(&field.name).is_some() {
                return Err(invalid(format!(
                    "Duplicate field in schema - {}",
                    quoted(&field.name)
                )));
            } else if definition.fields.len() == FIELDS_MAX {
                return Err(invalid(format!("Schema is limited to {FIELDS_MAX} fields")));
            }
            definition.fields.push(field);
            let taken = unhashed.len() - args.0.len();
            definition.id = unhashed
                .by_ref()
                .take(taken)
                .fold(definition.id, |hash, it| hash_key((hash, 0), it));
            definition.shorter_ids.push(definition.id);
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        match definition.fields.is_empty() {
            true => Err(invalid("Fields arguments are missing")),
            false => Ok(definition),
        }
    }

    fn set_option(&mut self, option: &[u8], args: &mut Arguments) -> Result<()> {
        match &upper(option)[..] {
            "ON" if args.takes("HASH") => self.is_json = false,
            "ON" if args.takes("JSON") => self.is_json = true,
            "ON" => return Err(unsupported("key type", args.value("ON")?)),
            "PREFIX" => self.prefixes = args.counted("PREFIX", LIST_MAX)?.to_vec(),
            "SCORE" => self.score = non_negative("SCORE", args.value("SCORE")?)?,
            "LANGUAGE" => self.language = Language::named(args.value("LANGUAGE")?)?,
            "STOPWORDS" => {
                let words = args.counted("STOPWORDS", LIST_MAX)?.iter();
                self.stop_words = Some(words.map(|it| lowercase(it)).collect());
            }
            // They only change how Redis stores an index.
            "NOHL" | "MAXTEXTFIELDS" => {}
            _ => return Err(unsupported("FT.CREATE option", option)),
        }
        Ok(())
    }

    /// Whether it is the definition with this id, or that one with further fields.
    pub fn extends(&self, id: u64) -> bool {
        self.shorter_ids.contains(&id)
    }

    /// Whether a key has one of its prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|it| key.starts_with(it))
    }

    /// The names and types of its fields.
    pub fn field_types(&self) -> impl Iterator<Item = (&[u8], &'static str)> {
        self.fields.iter().map(|it| (&it.name[..], it.kind.name()))
    }

    pub(crate) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|it| it.name == name)
    }

    pub(crate) fn text_fields(&self) -> Vec<usize> {
        let is_text = |at: &usize| matches!(self.fields[*at].kind, Kind::Text { .. });
        (0..self.fields.len()).filter(is_text).collect()
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.contains(word),
            None => word.len() <= 5 && DEFAULT_STOP_WORDS.iter().any(|it| it.as_bytes() == word),
        }
    }
}

impl Field {
    fn parse(identifier: &[u8], is_json: bool, args: &mut Arguments) -> Result<Self> {
        let name = if args.takes("AS") {
            args.value("AS")?
        } else {
            identifier
        };
        let type_name = args.value(&format!("the type of field '{}'", quoted(name)))?;
        let kind = match &upper(type_name)[..] {
            "TAG" => Kind::Tag {
                separator: (!is_json).then_some(b','),
            },
            "TEXT" => Kind::Text { weight: 1.0 },
            "NUMERIC" => Kind::Numeric,
            "GEO" => Kind::Geo,
            "VECTOR" => Kind::Vector(VectorOptions::parse(args)?),
            _ => return Err(unsupported("field type", type_name)),
        };
        let path = is_json.then(|| JsonPath::parse(identifier)).transpose()?;
        let (identifier, name) = (identifier.to_vec(), name.to_vec());
        let mut field = Self {
            identifier,
            name,
            path,
            kind,
            flags: Vec::new(),
        };
        while field.take_option(args)? {}
        // As in Redis. Stored definitions are parsed again, so this also applies to existing indexes.
        let keeps_case =
            is_json || matches!(field.kind, Kind::Numeric) || field.has("CASESENSITIVE");
        if keeps_case && field.has("SORTABLE") {
            field.flags.push("UNF");
        }
        field
            .flags
            .sort_by_key(|flag| FLAGS.iter().position(|it| it.0 == *flag));
        field.flags.dedup();
        Ok(field)
    }

    /// Returns false if the next argument is not an option.
    fn take_option(&mut self, args: &mut Arguments) -> Result<bool> {
        let mut flags = FLAGS.iter().filter(|it| it.1.contains(self.kind.name()));
        if let Some((flag, _)) = flags.find(|it| args.takes(it.0)) {
            self.flags.push(flag);
            return Ok(true);
        }
        match &mut self.kind {
            Kind::Tag { separator } if args.takes("SEPARATOR") => match args.value("SEPARATOR")? {
                [byte] => *separator = Some(*byte),
                _ => return Err(invalid("Tag separator must be a single character")),
            },
            Kind::Text { weight } if args.takes("WEIGHT") => {
                *weight = non_negative("WEIGHT", args.value("WEIGHT")?)?
            }
            Kind::Text { .. } if args.takes("PHONETIC") => {
                return Err(unsupported("field option", b"PHONETIC"))
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether sorting and grouping see its values in lower case.
    pub fn folds_case(&self) -> bool {
        self.has("SORTABLE") && !self.has("UNF")
    }

    pub fn stems(&self) -> bool {
        matches!(self.kind, Kind::Text { .. }) && !self.has("NOSTEM")
    }

    pub fn weight(&self) -> f64 {
        match self.kind {
            Kind::Text { weight } => weight,
            _ => 0.0,
        }
    }
}

impl Kind {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Tag { .. } => "TAG",
            Self::Text { .. } => "TEXT",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Vector(_) => "VECTOR",
        }
    }
}

pub(crate) fn named<T: Copy>(kind: &str, choices: &[(&str, T)], word: &[u8]) -> Result<T> {
    let found = choices
        .iter()
        .find(|it| word.eq_ignore_ascii_case(it.0.as_bytes()));
    found.map(|it| it.1).ok_or_else(|| unsupported(kind, word))
}

impl VectorOptions {
    fn parse(args: &mut Arguments) -> Result<Self> {
        let is_hnsw = named(
            "vector algorithm",
            &[("FLAT", false), ("HNSW", true)],
            args.value("VECTOR")?,
        )?;
        let mut list = Arguments(args.counted("the vector algorithm", 64)?);
        let (mut component, mut dimension, mut metric) = (None, None, None);
        let (mut links, mut ef_construction, mut ef_runtime, mut epsilon) = (16, 200, 10, 0.01);
        while let Some(option) = list.next() {
            let name = upper(option);
            let value = list.value(&name)?;
            match &name[..] {
                "TYPE" => component = Some(named("vector type", &COMPONENTS, value)?),
                "DIM" => dimension = Some(integer("DIM", value, 1, DIMENSION_MAX)?),
                "DISTANCE_METRIC" => metric = Some(named("distance metric", &METRICS, value)?),
                "M" if is_hnsw => links = integer("M", value, 1, LINKS_MAX)?,
                "EF_CONSTRUCTION" if is_hnsw => ef_construction = integer(&name, value, 1, EF_MAX)?,
                "EF_RUNTIME" if is_hnsw => ef_runtime = integer(&name, value, 1, EF_MAX)?,
                "EPSILON" if is_hnsw => epsilon = non_negative(&name, value)?,
                // Hints for allocation.
                "INITIAL_CAP" | "BLOCK_SIZE" => _ = integer(&name, value, 0, u32::MAX as usize)?,
                _ => return Err(unsupported("vector option", option)),
            }
        }
        let (Some(component), Some(dimension), Some(metric)) = (component, dimension, metric)
        else {
            return Err(invalid(
                "a vector field needs TYPE, DIM and DISTANCE_METRIC",
            ));
        };
        Ok(Self {
            is_hnsw,
            component,
            dimension,
            metric,
            links,
            ef_construction,
            ef_runtime,
            epsilon,
        })
    }
}
