//! A parsed query: what to match, which values to read, and how to arrange the results.

mod columns;

use crate::arguments::without_at;
use crate::limits::{COLUMNS_MAX, RESULTS_MAX};
use std::sync::Arc;

use ringfort_commands::CommandError;

use crate::aggregate::{Pipeline, StepTexts};
use crate::arguments::{invalid, unsupported, upper, Arguments};
use crate::clause::{Clause, Knn, Proximity};
use crate::cursors::{CursorOptions, IDLE_MS_MAX};
use crate::definition::{named, Kind};
use crate::highlight::Markup;
use crate::hybrid::{Hybrid, HybridText};
use crate::language::Language;
use crate::scoring::{Scorer, SCORERS};
use crate::syntax::{self, SyntaxOptions};
use crate::{Definition, Pass, Result};
pub(crate) use columns::{Column, Columns, Source, Usage};

const ARGUMENT_BYTES_MAX: usize = 32 << 20;
const LIST_MAX: usize = 100_000;

/// The rows that FT.SEARCH and FT.HYBRID return without LIMIT.
const DEFAULT_COUNT: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    Search,
    Aggregate,
    Hybrid,
    TagValues,
}

const COMMANDS: [(&str, Command); 4] = [
    ("FT.SEARCH", Command::Search),
    ("FT.AGGREGATE", Command::Aggregate),
    ("FT.HYBRID", Command::Hybrid),
    ("FT.TAGVALS", Command::TagValues),
];

pub struct Query {
    pub definition: Arc<Definition>,
    /// The whole command, from which another node parses the same query.
    pub arguments: Vec<Vec<u8>>,
    /// The client's own limit.
    pub timeout_ms: Option<u64>,
    pub(crate) filter: Clause,
    pub(crate) knn: Option<Knn>,
    pub(crate) hybrid: Option<Hybrid>,
    pub(crate) command: Command,
    pub(crate) language: Language,
    is_dialect_2: bool,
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
    pub has_sort_keys: bool,
    pub markup: Markup,
}

/// The options as they were given. Names in them can be resolved only when the query string is parsed.
#[derive(Default)]
struct Options<'a> {
    syntax: SyntaxOptions<'a>,
    timeout_ms: Option<u64>,
    keys: Option<&'a [Vec<u8>]>,
    scorer: Option<Scorer>,
    has_scores: bool,
    has_sort_keys: bool,
    has_no_content: bool,
    loaded: Option<Vec<Vec<u8>>>,
    loads_all: bool,
    sort: Option<(&'a [u8], bool)>,
    limit: Option<(usize, usize)>,
    steps: StepTexts<'a>,
    markup: Markup,
    /// GEOFILTER.
    places: Vec<Clause>,
    cursor: Option<CursorOptions>,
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
        if arguments.len() < 3 {
            return Err(invalid("the query is missing"));
        } else if arguments.iter().map(|it| it.len() + 16).sum::<usize>() > ARGUMENT_BYTES_MAX {
            return Err(invalid("the arguments of a search may have at most 32 MiB"));
        }
        let command = named("command", &COMMANDS, &arguments[0])?;
        let (mut options, text, hybrid) = Options::parse(command, &arguments[2..], &definition)?;
        let mut parsed = syntax::parse(text, &definition, &options.syntax)?;
        if !options.places.is_empty() {
            options.places.insert(0, parsed.filter);
            parsed.filter =
                Clause::all_of(std::mem::take(&mut options.places), None).expect("it has parts");
        }
        let mut columns = Columns {
            definition: &definition,
            distances: &parsed.distances,
            has_score: hybrid.is_some(),
            list: Vec::new(),
        };
        let hybrid = hybrid
            .map(|it| it.resolve(&parsed, &options.syntax, &mut columns))
            .transpose()?;
        let output = match command {
            Command::Search => Output::Search(options.page(&mut columns)?),
            Command::TagValues => Output::Aggregate(tag_values(&arguments[2], &mut columns)?, None),
            Command::Aggregate | Command::Hybrid => {
                Output::Aggregate(options.pipeline(&mut columns)?, options.cursor)
            }
        };
        options.has_scores |= hybrid.is_some();
        let is_ranked = command == Command::Search
            && options.sort.is_none()
            && options.limit.is_none_or(|it| it.1 > 0);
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
            hybrid,
            command,
            language: options.syntax.language,
            is_dialect_2: options.syntax.is_dialect_2,
            definition,
            arguments,
        })
    }

    /// Whether its scores depend on documents other than the one that is scored.
    pub fn needs_statistics(&self, pass: &Pass) -> bool {
        self.is_scored && self.scorer != Scorer::DocScore && !matches!(pass, Pass::Fields(_))
    }

    /// Whether an [outline](Pass::Outline) of its rows is smaller than they are.
    pub fn has_deferrable_fields(&self) -> bool {
        let can_recompute = !self.columns.iter().any(|it| it.is_rank() && it.is_written);
        can_recompute
            && !self.is_grouped()
            && self.hybrid.is_none()
            && (self.loads_all || self.columns.iter().any(Column::is_deferrable))
    }

    pub(crate) fn is_grouped(&self) -> bool {
        matches!(&self.output, Output::Aggregate(pipeline, _) if pipeline.has_group())
    }

    /// Whether it is an aggregation with SORTBY.
    pub(crate) fn is_sorted(&self) -> bool {
        matches!(&self.output, Output::Aggregate(pipeline, _) if pipeline.is_sorted())
    }

    /// Counts it for FT.INFO.
    pub fn note_use(&self) {
        self.definition.uses[usize::from(self.is_dialect_2)]
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }
}

/// FT.TAGVALS groups all documents by their tags, so it shows a user only those of its own keys.
fn tag_values(field: &[u8], columns: &mut Columns) -> Result<Pipeline> {
    let at = columns
        .definition
        .field(field)
        .ok_or(CommandError::Fixed(&"No such field"))?;
    if !matches!(columns.definition.fields[at].kind, Kind::Tag { .. }) {
        return Err(CommandError::Fixed(&"Not a tag field"));
    }
    columns.add(b"tag", Source::Tags(at))?;
    StepTexts::grouped_by(&[b"tag".to_vec()]).resolve(columns, false)
}

impl<'a> Options<'a> {
    /// `arguments` follow the index's name. Also returns the query string.
    fn parse(
        command: Command,
        arguments: &'a [Vec<u8>],
        definition: &Definition,
    ) -> Result<(Self, &'a [u8], Option<HybridText<'a>>)> {
        let (mut options, mut args) = (Self::default(), Arguments(arguments));
        options.syntax.language = definition.language;
        let hybrid = (command == Command::Hybrid)
            .then(|| HybridText::parse(&mut args))
            .transpose()?;
        let text = match &hybrid {
            Some(hybrid) => {
                (options.scorer, options.syntax.is_dialect_2) = (hybrid.scorer, true);
                hybrid.text
            }
            None => args.value("the query")?,
        };
        while let Some(option) = args.next() {
            options.take(option, &mut args, command, definition)?;
        }
        if hybrid.is_some() {
            options.steps.limit_by_default(DEFAULT_COUNT);
            if !options.loads_all {
                options
                    .loaded
                    .get_or_insert_with(|| vec![b"__key".into(), b"__score".into()]);
            }
        }
        Ok((
            options,
            if command == Command::TagValues {
                b"*"
            } else {
                text
            },
            hybrid,
        ))
    }

    fn take(
        &mut self,
        option: &'a [u8],
        args: &mut Arguments<'a>,
        command: Command,
        definition: &Definition,
    ) -> Result<()> {
        const ANYWHERE: Proximity = Proximity {
            slop: usize::MAX,
            is_in_order: false,
        };
        match (&upper(option)[..], command == Command::Search) {
            ("VERBATIM", _) => self.syntax.is_verbatim = true,
            ("LANGUAGE", _) => self.syntax.language = Language::named(args.value("LANGUAGE")?)?,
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
            ("WITHSORTKEYS", true) => self.has_sort_keys = true,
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
                self.sort = Some((without_at(args.value("SORTBY")?), args.is_descending()))
            }
            ("LIMIT", true) => self.limit = Some(parse_limit(args)?),
            ("LOAD", false) if self.steps.has_group() => {
                return Err(invalid("LOAD cannot follow GROUPBY"))
            }
            ("LOAD", false) if args.takes("*") => self.loads_all = true,
            ("LOAD", false) => self
                .loaded
                .get_or_insert_default()
                .extend_from_slice(args.counted("LOAD", COLUMNS_MAX)?),
            ("WITHCURSOR", false) if command == Command::Aggregate => {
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
            ("HIGHLIGHT", true) => self.markup.parse_highlight(args, definition)?,
            ("SUMMARIZE", true) => self.markup.parse_summary(args, definition)?,
            ("GEOFILTER", true) if self.places.len() < COLUMNS_MAX => {
                self.places.push(syntax::geo_filter(args, definition)?)
            }
            ("NOSORT", false) if command == Command::Hybrid => {}
            (_, false) if command == Command::Hybrid => {
                self.steps.parse("FT.HYBRID option", option, args)?
            }
            (_, false) => self.steps.parse("FT.AGGREGATE option", option, args)?,
            (_, true) => return Err(unsupported("FT.SEARCH option", option)),
        }
        Ok(())
    }

    fn page(&mut self, columns: &mut Columns) -> Result<Page> {
        let (offset, count) = self.limit.unwrap_or((0, DEFAULT_COUNT));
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
            Some(names) => columns.load_list(names, b"")?,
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
            has_sort_keys: self.has_sort_keys,
            markup: std::mem::take(&mut self.markup),
        })
    }

    fn pipeline(&self, columns: &mut Columns) -> Result<Pipeline> {
        for name in columns.distances {
            columns.position(name)?;
        }
        if self.has_scores {
            columns.add(b"__score", Source::Score)?;
        }
        columns.load_list(self.loaded.as_deref().unwrap_or_default(), b"@")?;
        self.steps.resolve(columns, self.loads_all)
    }
}
