//! The values that a query reads from each of its documents, by name.

use ringfort_commands::JsonPath;

use crate::arguments::{invalid, quoted, Arguments};
use crate::limits::COLUMNS_MAX;
use crate::{Definition, Result};

pub(crate) struct Column {
    pub name: Vec<u8>,
    pub source: Source,
    pub usage: Usage,
    /// A step changes its value.
    pub is_written: bool,
}

/// Where a column is first needed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    InParts,
    AfterMerge,
    InReply,
}

pub(crate) enum Source {
    Key,
    Score,
    /// By the position of its name.
    Distance(usize),
    Field(usize),
    /// The tags of a field, as a list.
    Tags(usize),
    HashField(Vec<u8>),
    Path(JsonPath),
    /// No document has it.
    Nothing,
}

/// The columns that a query reads from its documents.
pub(crate) struct Columns<'a> {
    pub definition: &'a Definition,
    pub distances: &'a [Vec<u8>],
    /// Whether `__score` is known without ADDSCORES.
    pub has_score: bool,
    pub list: Vec<Column>,
}

impl Column {
    /// Whether it comes from the search, and not from the document.
    pub fn is_rank(&self) -> bool {
        matches!(self.source, Source::Score | Source::Distance(_))
    }

    /// Whether it can be read once the rows of the reply are known.
    pub fn is_deferrable(&self) -> bool {
        matches!(
            self.source,
            Source::Field(_) | Source::HashField(_) | Source::Path(_)
        ) && self.usage == Usage::InReply
    }
}

impl Columns<'_> {
    /// The source of a name that the index or the query defines.
    pub fn known_source(&self, name: &[u8]) -> Result<Source> {
        let distance = self
            .distances
            .iter()
            .position(|it| it == name)
            .map(Source::Distance);
        let source = distance.or(self.definition.field(name).map(Source::Field));
        let source = source.or((name == b"__key").then_some(Source::Key));
        let source = source.or((name == b"__score" && self.has_score).then_some(Source::Score));
        source.ok_or_else(|| {
            invalid(format!(
                "Property `{}` not loaded nor in schema",
                quoted(name)
            ))
        })
    }

    /// The source of any name. It may be a field or path that is not indexed.
    fn any_source(&self, name: &[u8]) -> Result<Source> {
        self.known_source(name)
            .or_else(|_| match self.definition.is_json {
                false => Ok(Source::HashField(name.to_vec())),
                true if name.starts_with(b"$") => JsonPath::parse(name).map(Source::Path),
                true => Ok(Source::Nothing),
            })
    }

    fn find(&self, name: &[u8]) -> Option<usize> {
        self.list.iter().position(|it| it.name == name)
    }

    /// Adds a column unless there is one with this name, and returns its position.
    pub fn add(&mut self, name: &[u8], source: Source) -> Result<usize> {
        if self.list.len() == COLUMNS_MAX {
            return Err(invalid(format!(
                "a result may have at most {COLUMNS_MAX} properties"
            )));
        }
        Ok(self.find(name).unwrap_or_else(|| {
            self.list.push(Column {
                name: name.to_vec(),
                source,
                usage: Usage::InReply,
                is_written: false,
            });
            self.list.len() - 1
        }))
    }

    /// The position of a column. A field of the schema is loaded if it is not yet.
    pub fn position(&mut self, name: &[u8]) -> Result<usize> {
        self.find(name)
            .map_or_else(|| self.add(name, self.known_source(name)?), Ok)
    }

    /// The same for any field of the document.
    pub fn load(&mut self, name: &[u8], alias: &[u8]) -> Result<usize> {
        self.add(alias, self.any_source(name)?)
    }

    /// `name [AS alias] ...`, where a name may start with `sigil`.
    pub fn load_list(&mut self, list: &[Vec<u8>], sigil: &[u8]) -> Result<()> {
        let mut args = Arguments(list);
        while let Some(name) = args.next() {
            let name = name.strip_prefix(sigil).unwrap_or(name);
            self.load(name, args.option("AS")?.unwrap_or(name))?;
        }
        Ok(())
    }

    pub fn folds_case(&self, at: usize) -> bool {
        matches!(self.list[at].source, Source::Field(it) if self.definition.fields[it].folds_case())
    }
}
