//! Translates the index definitions that Redis' search module stores in a dump into FT.CREATE and FT.ALIASADD.
//!
//! The layout is that of RediSearch 2.6 to 8.x (`IndexSpec_RdbSave`). Every item of module data is tagged with its type, so a
//! layout that differs fails to parse. Only the names are reported then.

use std::io::Read;

use super::shape::{self, ValueBytes};
use super::{read_string, RdbProblem};
use crate::source::ByteSource;

/// The module type under which the definitions are stored.
pub const MODULE: &str = "ft_index0";

/// The most memory that the items may take. Further ones are skipped.
const ITEMS_BYTES_MAX: usize = 64 << 20;

/// The first encoding version with the option INDEXALL.
const VERSION_WITH_INDEX_ALL: u64 = 24;
/// The first one whose vector fields have EPSILON instead of capacities.
const VERSION_WITH_EPSILON: u64 = 25;

/// The bits of an index's flags.
mod index_flag {
    pub const STOP_WORDS: u64 = 0x8;
    pub const SYNONYMS: u64 = 0x100;
    pub const TEMPORARY: u64 = 0x200;
    /// These options clear their bit.
    pub const UNLESS: [(u64, &str); 4] = [
        (0x1, "NOOFFSETS"),
        (0x2, "NOFIELDS"),
        (0x10, "NOFREQS"),
        (0x40, "NOHL"),
    ];
}

/// The bits of a field's options.
mod field_flag {
    pub const SORTABLE: u64 = 0x1;
    pub const PHONETIC: u64 = 0x8;
    pub const UNF: u64 = 0x20;
    pub const PLAIN: [(u64, &str); 6] = [
        (0x2, "NOSTEM"),
        (0x40, "WITHSUFFIXTRIE"),
        (0x100, "INDEXEMPTY"),
        (0x200, "INDEXMISSING"),
        (SORTABLE, "SORTABLE"),
        (0x4, "NOINDEX"),
    ];
}

// These are stored as their position.
const LANGUAGES: &str = "english arabic basque catalan chinese danish dutch finnish french german greek hindi hungarian italian \
    indonesian irish lithuanian nepali norwegian portuguese romanian russian spanish swedish tamil turkish armenian serbian yiddish \
    tagalog malay";
const COMPONENTS: &str = "FLOAT32 FLOAT64 BFLOAT16 FLOAT16 INT8 UINT8";
const METRICS: &str = "L2 IP COSINE";

/// A search index or an alias in a dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbIndex {
    /// The database, and the command that creates it.
    Command(u64, Vec<Vec<u8>>),
    /// The name of an index in database 0 that no command can create, and the reason.
    Unreadable(Vec<u8>, String),
}

enum Item {
    Number(u64),
    Real(f64),
    Text(Vec<u8>),
}

/// Reads the module's data, which has this encoding version.
pub fn read<R: Read>(
    source: &mut ByteSource<R>,
    version: u64,
) -> Result<Vec<RdbIndex>, RdbProblem> {
    let items = items(source)?;
    // The first number says when the data is loaded.
    let [_, Item::Number(count), items @ ..] = &items[..] else {
        return Err(RdbProblem::Module);
    };
    let mut parser = Parser {
        items,
        version,
        words: Vec::new(),
    };
    let parsed = (0..*count)
        .map(|_| parser.index())
        .collect::<Option<Vec<_>>>();
    if let Some(parsed) = parsed.filter(|_| parser.items.is_empty()) {
        return Ok(parsed.concat());
    }
    let mut names = names(items);
    if (names.len() as u64) < *count {
        names.push(b"(unknown)".into());
    }
    let reason = format!("its definition has an unknown format (version {version})");
    let unreadable = |name| RdbIndex::Unreadable(name, reason.clone());
    Ok(names.into_iter().map(unreadable).collect())
}

fn items<R: Read>(source: &mut ByteSource<R>) -> Result<Vec<Item>, RdbProblem> {
    let (mut items, mut bytes, mut scratch) = (Vec::new(), 0, ValueBytes::default());
    loop {
        scratch.clear();
        let item = match shape::length(source, &mut scratch)? {
            0 => return Ok(items),
            1 | 2 => Item::Number(shape::length(source, &mut scratch)?),
            3 => Item::Real(f32::from_le_bytes(source.array()?).into()),
            4 => Item::Real(f64::from_le_bytes(source.array()?)),
            5 => {
                let mut text = Vec::new();
                read_string(source, &mut scratch, &mut text)?;
                bytes += text.len();
                // Most are C strings.
                text.pop_if(|last| *last == 0);
                Item::Text(text)
            }
            _ => return Err(RdbProblem::Module),
        };
        bytes += size_of::<Item>();
        if bytes <= ITEMS_BYTES_MAX {
            items.push(item);
        }
    }
}

/// In all versions, an index starts with its name, its flags, the number of its fields and the first field's name, and later has
/// its key type.
fn names(items: &[Item]) -> Vec<Vec<u8>> {
    use Item::{Number, Text};
    let (mut names, mut expects_name) = (Vec::new(), true);
    for at in 0..items.len() {
        match &items[at..] {
            [Text(name), Number(1..), Number(1..), Text(_), ..] if expects_name => {
                names.push(name.clone());
                expects_name = false;
            }
            [Text(word), ..] => expects_name |= word == b"HASH" || word == b"JSON",
            _ => {}
        }
    }
    names
}

/// Its methods return `None` at an unexpected item.
struct Parser<'a> {
    items: &'a [Item],
    version: u64,
    /// The arguments that have been parsed.
    words: Vec<Vec<u8>>,
}

impl<'a> Parser<'a> {
    /// An index and its aliases.
    fn index(&mut self) -> Option<Vec<RdbIndex>> {
        let (name, flags) = (self.text()?, self.number()?);
        for _ in 0..self.number()? {
            self.field()?;
        }
        let schema = std::mem::take(&mut self.words);
        self.put("FT.CREATE");
        self.put(name);
        self.rule()?;
        if flags & index_flag::STOP_WORDS != 0 {
            let words = self.texts()?;
            self.put_counted("STOPWORDS", &words);
        }
        let has_synonyms = flags & index_flag::SYNONYMS != 0 && self.skip_synonyms()?;
        let timeout_ms = self.number()?;
        if flags & index_flag::TEMPORARY != 0 {
            self.put_option("TEMPORARY", timeout_ms / 1000);
        }
        for (_, option) in index_flag::UNLESS.iter().filter(|it| flags & it.0 == 0) {
            self.put(option);
        }
        self.put("SCHEMA");
        let command = [std::mem::take(&mut self.words), schema].concat();
        let mut found = vec![match has_synonyms {
            true => RdbIndex::Unreadable(name.into(), "synonyms are not supported".into()),
            false => RdbIndex::Command(0, command),
        }];
        for alias in self.texts()? {
            let command = [b"FT.ALIASADD", alias, name].map(Vec::from);
            found.push(RdbIndex::Command(0, command.into()));
        }
        Some(found)
    }

    /// Which keys it covers, and their defaults.
    fn rule(&mut self) -> Option<()> {
        let (key_type, prefixes) = (self.text()?, self.texts()?);
        self.put("ON");
        self.put(key_type);
        if prefixes != [b""] {
            self.put_counted("PREFIX", &prefixes);
        }
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if let Some(value) = self.optional_text()? {
                self.put(option);
                self.put(value);
            }
        }
        let (score, language) = (self.real()?, self.one_of(LANGUAGES)?);
        self.put_option("SCORE", score);
        self.put_option("LANGUAGE", language);
        if self.version >= VERSION_WITH_INDEX_ALL {
            // It changes only the speed of Redis.
            self.number()?;
        }
        Some(())
    }

    /// Returns whether there are any.
    fn skip_synonyms(&mut self) -> Option<bool> {
        let count = self.number()?;
        for _ in 0..count {
            self.text()?;
            self.texts()?;
        }
        Some(count > 0)
    }

    fn field(&mut self) -> Option<()> {
        let name = self.text()?;
        if let Some(path) = self.optional_text()? {
            self.put(path);
            self.put("AS");
        }
        self.put(name);
        let (kind, flags, _sort_position) = (self.number()?, self.number()?, self.number()?);
        match kind {
            0x1 => {
                let (_id, weight) = (self.number()?, self.real()?);
                self.put("TEXT");
                self.put_option("WEIGHT", weight);
            }
            0x2 => self.put("NUMERIC"),
            0x4 => self.put("GEO"),
            0x8 => self.tag()?,
            0x10 => self.vector()?,
            0x20 => self.number().map(|_| self.put("GEOSHAPE"))?,
            _ => return None,
        }
        if flags & field_flag::PHONETIC != 0 {
            self.put_option("PHONETIC", "dm:en");
        }
        for (flag, option) in field_flag::PLAIN.iter().filter(|it| flags & it.0 != 0) {
            self.put(option);
            if *flag == field_flag::SORTABLE && flags & field_flag::UNF != 0 {
                self.put("UNF");
            }
        }
        Some(())
    }

    fn tag(&mut self) -> Option<()> {
        let (flags, separator) = (self.number()?, self.text()?);
        self.put("TAG");
        if !separator.is_empty() {
            self.put("SEPARATOR");
            self.put(separator);
        }
        if flags & 1 != 0 {
            self.put("CASESENSITIVE");
        }
        Some(())
    }

    fn vector(&mut self) -> Option<()> {
        const WITH_BUFFER: u64 = 2;
        let (_bytes, mut algorithm) = (self.number()?, self.number()?);
        if algorithm == WITH_BUFFER {
            algorithm = self.number()?;
            let _threshold = self.number()?;
        }
        let start = self.words.len();
        let (component, dimension) = (self.one_of(COMPONENTS)?, self.number()?);
        let (metric, _is_multi) = (self.one_of(METRICS)?, self.number()?);
        self.put_option("TYPE", component);
        self.put_option("DIM", dimension);
        self.put_option("DISTANCE_METRIC", metric);
        let has_capacity = self.version < VERSION_WITH_EPSILON;
        let (name, skipped, options): (_, u8, &[&str]) = match algorithm {
            0 => ("FLAT", 2 * u8::from(has_capacity), &[]),
            1 => (
                "HNSW",
                has_capacity.into(),
                &["M", "EF_CONSTRUCTION", "EF_RUNTIME"],
            ),
            3 => ("SVS-VAMANA", 5, &[]),
            _ => return None,
        };
        (0..skipped).try_for_each(|_| self.number().map(drop))?;
        for option in options {
            let value = self.number()?;
            self.put_option(option, value);
        }
        if algorithm != 0 && !has_capacity {
            let epsilon = self.real()?;
            self.put_option("EPSILON", epsilon);
        }
        let options = self.words.split_off(start);
        self.put("VECTOR");
        self.put_counted(name, &options);
        Some(())
    }

    fn put(&mut self, word: impl AsRef<[u8]>) {
        self.words.push(word.as_ref().into());
    }

    fn put_option(&mut self, name: &str, value: impl ToString) {
        self.put(name);
        self.put(value.to_string());
    }

    fn put_counted(&mut self, name: &str, words: &[impl AsRef<[u8]>]) {
        self.put_option(name, words.len());
        words.iter().for_each(|word| self.put(word));
    }

    fn number(&mut self) -> Option<u64> {
        match self.items.split_off_first()? {
            Item::Number(number) => Some(*number),
            _ => None,
        }
    }

    fn real(&mut self) -> Option<f64> {
        match self.items.split_off_first()? {
            Item::Real(real) => Some(*real),
            _ => None,
        }
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        match self.items.split_off_first()? {
            Item::Text(text) => Some(text),
            _ => None,
        }
    }

    fn one_of(&mut self, names: &'static str) -> Option<&'static str> {
        names.split(' ').nth(self.number()?.try_into().ok()?)
    }

    fn optional_text(&mut self) -> Option<Option<&'a [u8]>> {
        match self.number()? {
            0 => Some(None),
            1 => self.text().map(Some),
            _ => None,
        }
    }

    fn texts(&mut self) -> Option<Vec<&'a [u8]>> {
        (0..self.number()?).map(|_| self.text()).collect()
    }
}
