//! A parsed FT.SEARCH or FT.AGGREGATE: what to match, which values to read, and how to arrange the results.

use std::sync::Arc;

use ringfort_commands::JsonPath;

use crate::aggregate::{Pipeline, StepText};
use crate::arguments::{invalid, quoted, unsupported, upper, Arguments};
use crate::clause::{Clause, Knn, Proximity};
use crate::cursors::{CursorOptions, IDLE_MS_MAX};
use crate::definition::named;
use crate::scoring::{Scorer, SCORERS};
use crate::syntax::{self, SyntaxOptions};
use crate::{Definition, Result};

/// The limit for the offset plus the count of LIMIT, and for the count of KNN.
pub const RESULTS_MAX: usize = 1_000_000;
pub const COLUMNS_MAX: usize = 4096;
const ARGUMENT_BYTES_MAX: usize = 32 << 20;
const LIST_MAX: usize = 100_000;

pub struct Query {
    pub definition: Arc<Definition>,
    /// The whole command, from which another node parses the same query.
    pub arguments: Vec<Vec<u8>>,
    /// The client's own limit.
    pub timeout_ms: Option<u64>,
    pub(crate) filter: Clause,
    pub(crate) knn: Option<Knn>,
    /// INKEYS.
    pub(crate) keys: Option<Vec<Vec<u8>>>,
    pub(crate) scorer: Scorer,
    /// Whether the filter gives scores, and they are returned or decide the order.
    pub(crate) is_scored: bool,
    pub(crate) columns: Vec<Column>,
    /// Whether rows have all fields of their documents too.
    pub(crate) loads_all: bool,
    pub(crate) output: Output,
}

pub(crate) enum Output {
    Search(Page),
    Aggregate(Pipeline, Option<CursorOptions>),
}

/// The results that FT.SEARCH returns.
pub(crate) struct Page {
    pub offset: usize,
    pub count: usize,
    pub sort: Option<Source>,
    pub is_descending: bool,
    pub has_content: bool,
    pub has_scores: bool,
}

pub(crate) struct Column {
    pub name: Vec<u8>,
    pub source: Source,
}

pub(crate) enum Source {
    Key,
    Score,
    /// By the position of its name.
    Distance(usize),
    Field(usize),
    HashField(Vec<u8>),
    Path(JsonPath),
    /// No document has it.
    Nothing,
}

/// The columns that a query reads from its documents.
pub(crate) struct Columns<'a> {
    definition: &'a Definition,
    distances: &'a [Vec<u8>],
    pub list: Vec<Column>,
}

/// The options as they were given. Names in them can be resolved only when the query string is parsed.
#[derive(Default)]
struct Options<'a> {
    syntax: SyntaxOptions<'a>,
    timeout_ms: Option<u64>,
    keys: Option<&'a [Vec<u8>]>,
    scorer: Option<Scorer>,
    has_scores: bool,
    has_no_content: bool,
    loaded: Option<Vec<Vec<u8>>>,
    loads_all: bool,
    sort: Option<(&'a [u8], bool)>,
    limit: Option<(usize, usize)>,
    steps: Vec<StepText<'a>>,
    cursor: Option<CursorOptions>,
}

pub(crate) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

pub(crate) fn parse_limit(args: &mut Arguments) -> Result<(usize, usize)> {
    let offset = args.integer("the offset of LIMIT", 0, RESULTS_MAX)?;
    match args.integer("the count of LIMIT", 0, RESULTS_MAX)? {
        0 if offset > 0 => Err(invalid("the offset of LIMIT must be 0 if its count is 0")),
        count => Ok((offset, count)),
    }
}

impl Query {
    /// `arguments` are the command, the index's name, the query string and the options.
    ///
    /// # Errors
    /// They are invalid, unsupported or beyond a limit.
    pub fn parse(definition: Arc<Definition>, arguments: Vec<Vec<u8>>) -> Result<Self> {
        let [command, _, text, rest @ ..] = &arguments[..] else {
            return Err(invalid("the query is missing"));
        };
        if arguments.iter().map(|it| it.len() + 16).sum::<usize>() > ARGUMENT_BYTES_MAX {
            return Err(invalid("the arguments of a search may have at most 32 MiB"));
        }
        let is_search = command.eq_ignore_ascii_case(b"FT.SEARCH");
        let (mut options, mut args) = (Options::default(), Arguments(rest));
        while let Some(option) = args.next() {
            options.take(option, &mut args, is_search, &definition)?;
        }
        let parsed = syntax::parse(text, &definition, &options.syntax)?;
        let mut columns = Columns {
            definition: &definition,
            distances: &parsed.distances,
            list: Vec::new(),
        };
        let output = match is_search {
            true => Output::Search(options.page(&mut columns)?),
            false => Output::Aggregate(options.pipeline(&mut columns)?, options.cursor),
        };
        let is_ranked =
            is_search && options.sort.is_none() && options.limit.is_none_or(|it| it.1 > 0);
        let is_scored = match &parsed.filter {
            // Listing an index must not cost a score for every document.
            Clause::All => options.has_scores && parsed.knn.is_none(),
            filter => filter.has_text() && (options.has_scores || is_ranked),
        };
        Ok(Self {
            timeout_ms: options.timeout_ms,
            keys: options.keys.map(<[_]>::to_vec),
            scorer: options.scorer.unwrap_or(Scorer::Bm25Std),
            is_scored,
            loads_all: options.loads_all,
            columns: columns.list,
            output,
            filter: parsed.filter,
            knn: parsed.knn,
            definition,
            arguments,
        })
    }

    /// Whether its scores depend on documents other than the one that is scored.
    pub fn needs_statistics(&self) -> bool {
        self.is_scored && self.scorer != Scorer::DocScore
    }
}

impl<'a> Options<'a> {
    fn take(
        &mut self,
        option: &'a [u8],
        args: &mut Arguments<'a>,
        is_search: bool,
        definition: &Definition,
    ) -> Result<()> {
        const ANYWHERE: Proximity = Proximity {
            slop: usize::MAX,
            is_in_order: false,
        };
        match (&upper(option)[..], is_search) {
            ("VERBATIM", _) => self.syntax.is_verbatim = true,
            ("LANGUAGE", _) => args.language()?,
            ("SCORER", _) => self.scorer = Some(named("scorer", &SCORERS, args.value("SCORER")?)?),
            ("DIALECT", _) => {
                self.syntax.is_dialect_2 = named(
                    "dialect",
                    &[("1", false), ("2", true)],
                    args.value("DIALECT")?,
                )?
            }
            ("TIMEOUT", _) => {
                self.timeout_ms =
                    Some(args.integer("TIMEOUT", 0, i64::MAX as usize)? as u64).filter(|it| *it > 0)
            }
            ("SLOP", _) if args.takes("-1") => {}
            ("SLOP", _) => {
                self.syntax.proximity.get_or_insert(ANYWHERE).slop =
                    args.integer("SLOP", 0, u32::MAX as usize)?
            }
            ("INORDER", _) => self.syntax.proximity.get_or_insert(ANYWHERE).is_in_order = true,
            ("PARAMS", _) => {
                let pairs = args.counted("PARAMS", LIST_MAX)?.chunks_exact(2);
                if !pairs.remainder().is_empty() {
                    return Err(invalid("Parameters must be specified in PARAM VALUE pairs"));
                }
                self.syntax
                    .parameters
                    .extend(pairs.map(|it| (&it[0][..], &it[1][..])));
            }
            ("WITHSCORES", true) | ("ADDSCORES", false) => self.has_scores = true,
            ("NOCONTENT", true) => self.has_no_content = true,
            ("WITHCOUNT", _) => {}
            ("RETURN", true) => self.loaded = Some(args.counted("RETURN", COLUMNS_MAX)?.to_vec()),
            ("INKEYS", true) => self.keys = Some(args.counted("INKEYS", LIST_MAX)?),
            ("INFIELDS", true) => {
                let (names, mut fields) = (
                    args.counted("INFIELDS", COLUMNS_MAX)?,
                    definition.text_fields(),
                );
                fields.retain(|at| names.contains(&definition.fields[*at].name));
                self.syntax.fields = Some(fields);
            }
            ("SORTBY", true) => {
                self.sort = Some((
                    without_at(args.value("SORTBY")?),
                    !args.takes("ASC") && args.takes("DESC"),
                ))
            }
            ("LIMIT", true) => self.limit = Some(parse_limit(args)?),
            ("LOAD", false) if self.steps.iter().any(StepText::is_group) => {
                return Err(invalid("LOAD cannot follow GROUPBY"))
            }
            ("LOAD", false) if args.takes("*") => self.loads_all = true,
            ("LOAD", false) => self
                .loaded
                .get_or_insert_default()
                .extend_from_slice(args.counted("LOAD", COLUMNS_MAX)?),
            ("WITHCURSOR", false) => {
                self.cursor = Some(CursorOptions {
                    count: 1000,
                    idle_ms: IDLE_MS_MAX,
                })
            }
            (name @ ("COUNT" | "MAXIDLE"), false) if self.cursor.is_some() => {
                let value = args.integer(name, 1, u32::MAX as usize)?;
                self.cursor = self.cursor.map(|cursor| match name {
                    "COUNT" => CursorOptions {
                        count: value,
                        ..cursor
                    },
                    _ => CursorOptions {
                        idle_ms: IDLE_MS_MAX.min(value as u64),
                        ..cursor
                    },
                });
            }
            (_, false) => StepText::parse(option, args, &mut self.steps)?,
            (_, true) => return Err(unsupported("FT.SEARCH option", option)),
        }
        Ok(())
    }

    fn page(&mut self, columns: &mut Columns) -> Result<Page> {
        let (offset, count) = self.limit.unwrap_or((0, 10));
        if offset + count > RESULTS_MAX {
            return Err(invalid(format!("LIMIT exceeds maximum of {RESULTS_MAX}")));
        }
        let sort = self
            .sort
            .map(|(name, _)| columns.known_source(name))
            .transpose()?;
        let has_content =
            !self.has_no_content && self.loaded.as_ref().is_none_or(|it| !it.is_empty());
        match &self.loaded {
            _ if !has_content => {}
            Some(names) => columns.load_list(names)?,
            None => {
                self.loads_all = true;
                let mut names = columns
                    .distances
                    .iter()
                    .map(|it| &it[..])
                    .chain(self.sort.map(|it| it.0));
                names.try_for_each(|name| columns.position(name).map(drop))?;
            }
        }
        let is_descending = self.sort.is_some_and(|it| it.1);
        Ok(Page {
            offset,
            count,
            sort,
            is_descending,
            has_content,
            has_scores: self.has_scores,
        })
    }

    fn pipeline(&self, columns: &mut Columns) -> Result<Pipeline> {
        for name in columns.distances {
            columns.position(name)?;
        }
        if self.has_scores {
            columns.add(b"__score", Source::Score)?;
        }
        columns.load_list(self.loaded.as_deref().unwrap_or_default())?;
        Pipeline::new(&self.steps, columns, self.loads_all)
    }
}

impl Columns<'_> {
    /// The source of a name that the index or the query defines.
    fn known_source(&self, name: &[u8]) -> Result<Source> {
        let distance = self
            .distances
            .iter()
            .position(|it| it == name)
            .map(Source::Distance);
        let source = distance.or(self.definition.field(name).map(Source::Field));
        let source = source.or((name == b"__key").then_some(Source::Key));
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

    /// `name [AS alias] ...`
    fn load_list(&mut self, list: &[Vec<u8>]) -> Result<()> {
        let mut args = Arguments(list);
        while let Some(name) = args.next().map(without_at) {
            let alias = if args.takes("AS") {
                args.value("AS")?
            } else {
                name
            };
            self.load(name, alias)?;
        }
        Ok(())
    }
}
