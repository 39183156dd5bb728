//! Parses the steps of an aggregation, and resolves the names of their properties.

use super::reducers::{Reducer, ReducerText};
use super::{Arrangement, Grouping, Pipeline, RowStep, Step};
use crate::arguments::{invalid, quoted, unsupported, upper, without_at, Arguments};
use crate::expression::Expression;
use crate::limits::{COLUMNS_MAX, RESULTS_MAX};
use crate::query::{parse_limit, Columns, Source, Usage};
use crate::Result;

const STEPS_MAX: usize = 1024;

/// The steps as they were given, with properties by name.
#[derive(Default)]
pub struct StepTexts<'a>(Vec<StepText<'a>>);

enum StepText<'a> {
    Group(&'a [Vec<u8>], Vec<ReducerText<'a>>),
    Apply(&'a [u8], &'a [u8]),
    Filter(&'a [u8]),
    Arrange(Arrangement<&'a [u8]>),
}

impl<'a> StepTexts<'a> {
    pub fn grouped_by(names: &'a [Vec<u8>]) -> Self {
        Self(vec![StepText::Group(names, Vec::new())])
    }

    pub fn has_group(&self) -> bool {
        self.0.iter().any(|it| matches!(it, StepText::Group(..)))
    }

    /// Adds the step that starts with `keyword`. `kind` names it in an error.
    pub fn parse(&mut self, kind: &str, keyword: &[u8], args: &mut Arguments<'a>) -> Result<()> {
        match &upper(keyword)[..] {
            _ if self.0.len() >= STEPS_MAX => {
                return Err(invalid(format!(
                    "an aggregation may have at most {STEPS_MAX} steps"
                )))
            }
            "GROUPBY" => {
                let (keys, mut reducers) = (args.counted("GROUPBY", COLUMNS_MAX)?, Vec::new());
                while reducers.len() < COLUMNS_MAX && args.takes("REDUCE") {
                    reducers.push(ReducerText::parse(args)?);
                }
                self.0.push(StepText::Group(keys, reducers));
            }
            "FILTER" => self.0.push(StepText::Filter(args.value("FILTER")?)),
            "APPLY" => {
                let text = args.value("APPLY")?;
                self.0
                    .push(StepText::Apply(text, args.option("AS")?.unwrap_or(text)));
            }
            "LIMIT" => self.limit(parse_limit(args)?),
            "SORTBY" => self.sort(args)?,
            _ => return Err(unsupported(kind, keyword)),
        }
        Ok(())
    }

    /// Limits the rows unless a step does.
    pub fn limit_by_default(&mut self, count: usize) {
        if !self
            .0
            .iter()
            .any(|it| matches!(it, StepText::Arrange(it) if it.count < usize::MAX))
        {
            self.limit((0, count));
        }
    }

    /// As in Redis, SORTBY, MAX and LIMIT describe one page, in any order, unless GROUPBY or FILTER separates them.
    fn open_page(&mut self) -> Option<(usize, &mut Arrangement<&'a [u8]>)> {
        match self
            .0
            .iter_mut()
            .enumerate()
            .rfind(|it| !matches!(it.1, StepText::Apply(..)))?
        {
            (at, StepText::Arrange(page)) => Some((at, page)),
            _ => None,
        }
    }

    fn limit(&mut self, (offset, count): (usize, usize)) {
        match self.open_page() {
            Some((_, page)) => (page.offset, page.count) = (offset, count),
            None => self.0.push(StepText::Arrange(Arrangement {
                keys: Vec::new(),
                offset,
                count,
            })),
        }
    }

    fn sort(&mut self, args: &mut Arguments<'a>) -> Result<()> {
        let (mut list, mut page) = (
            Arguments(args.counted("SORTBY", COLUMNS_MAX)?),
            Arrangement::ALL,
        );
        if let Some((at, limit)) = self.open_page().filter(|it| it.1.keys.is_empty()) {
            std::mem::swap(&mut page, limit);
            self.0.remove(at);
        }
        while let Some(name) = list.next() {
            page.keys.push((without_at(name), list.is_descending()));
        }
        if args.takes("MAX") {
            page.count = Some(args.integer("MAX", 0, RESULTS_MAX)?)
                .filter(|it| *it > 0)
                .unwrap_or(page.count);
        }
        self.0.push(StepText::Arrange(page));
        Ok(())
    }

    /// Adds the columns that the steps need, and marks how they use them.
    pub(crate) fn resolve(&self, columns: &mut Columns, loads_all: bool) -> Result<Pipeline> {
        let mut layout = Layout {
            columns,
            loads_all,
            grouped: None,
            usage: Usage::InParts,
            folded: Vec::new(),
        };
        let mut steps = Vec::new();
        for text in &self.0 {
            let step = layout.resolve(text)?;
            if !matches!(step, Step::Row(_)) {
                layout.usage = Usage::AfterMerge;
            }
            steps.push(step);
        }
        let loaded = || {
            layout
                .columns
                .list
                .iter()
                .map(|it| it.name.clone())
                .collect()
        };
        let folds = layout
            .folded
            .iter()
            .map(|at| Step::Row(RowStep::FoldCase(*at)));
        Ok(Pipeline {
            steps: folds.chain(steps).collect(),
            names: layout.grouped.unwrap_or_else(loaded),
        })
    }
}

/// The properties of the rows before a step.
struct Layout<'c, 'a> {
    /// Until the first GROUPBY, a property is loaded when a step first uses it.
    columns: &'c mut Columns<'a>,
    loads_all: bool,
    grouped: Option<Vec<Vec<u8>>>,
    /// Where the current step runs.
    usage: Usage,
    /// The SORTABLE fields that are used without LOAD, which Redis has in lower case.
    folded: Vec<usize>,
}

impl Layout<'_, '_> {
    fn position(&mut self, name: &[u8]) -> Result<usize> {
        if let Some(names) = &self.grouped {
            let unknown = || {
                invalid(format!(
                    "Property `{}` not loaded nor in pipeline",
                    quoted(name)
                ))
            };
            return names.iter().position(|it| it == name).ok_or_else(unknown);
        }
        let known = self.columns.list.len();
        let at = if self.loads_all {
            self.columns.load(name, name)?
        } else {
            self.columns.position(name)?
        };
        if at == known && !self.loads_all && self.columns.folds_case(at) {
            self.folded.push(at);
            self.mark(at, Usage::InParts, true);
        }
        Ok(self.mark(at, self.usage, false))
    }

    fn add(&mut self, name: &[u8]) -> Result<usize> {
        let Some(names) = &mut self.grouped else {
            let at = self.columns.add(name, Source::Nothing)?;
            return Ok(self.mark(at, self.usage, true));
        };
        Ok(names.iter().position(|it| it == name).unwrap_or_else(|| {
            names.push(name.to_vec());
            names.len() - 1
        }))
    }

    fn mark(&mut self, at: usize, usage: Usage, is_written: bool) -> usize {
        let column = &mut self.columns.list[at];
        column.usage = column.usage.min(usage);
        column.is_written |= is_written;
        at
    }

    fn positions(&mut self, names: &[&[u8]]) -> Result<Vec<usize>> {
        names.iter().map(|it| self.position(it)).collect()
    }

    fn resolve(&mut self, step: &StepText) -> Result<Step> {
        let mut expression = |text| Expression::parse(text, &mut |name| self.position(name));
        Ok(match step {
            StepText::Filter(text) => Step::Row(RowStep::Filter(expression(text)?, text.len())),
            StepText::Apply(text, name) => Step::Row(RowStep::Apply(
                expression(text)?,
                text.len(),
                self.add(name)?,
            )),
            StepText::Arrange(page) => Step::Arrange(Arrangement {
                keys: page
                    .keys
                    .iter()
                    .map(|it| Ok((self.position(it.0)?, it.1)))
                    .collect::<Result<_>>()?,
                offset: page.offset,
                count: page.count,
            }),
            StepText::Group(names, texts) => {
                let names = Vec::from_iter(names.iter().map(|it| without_at(it)));
                let keys = self.positions(&names)?;
                let reducers = texts.iter().map(|it| {
                    Ok(Reducer {
                        function: it.function,
                        inputs: self.positions(&it.inputs)?,
                    })
                });
                let reducers = reducers.collect::<Result<_>>()?;
                let results = texts.iter().map(|it| it.name.clone());
                self.grouped = Some(
                    names
                        .into_iter()
                        .map(<[u8]>::to_vec)
                        .chain(results)
                        .collect(),
                );
                Step::Group(Grouping { keys, reducers })
            }
        })
    }
}
