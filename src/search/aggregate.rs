//! The steps of FT.AGGREGATE. They run in one place, on the rows of all parts.

use std::collections::{BTreeMap, BTreeSet};

use crate::arguments::{invalid, quoted, unsupported, upper, Arguments};
use crate::cell::Cell;
use crate::definition::named;
use crate::expression::{is_true, Expression};
use crate::part::{check_size, Row};
use crate::query::{parse_limit, without_at, Columns, Source, COLUMNS_MAX, RESULTS_MAX};
use crate::{Budget, Result};

const STEPS_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Function {
    Count,
    CountDistinct,
    Sum,
    Average,
    Min,
    Max,
}

const FUNCTIONS: [(&str, Function); 6] = [
    ("COUNT", Function::Count),
    ("COUNT_DISTINCT", Function::CountDistinct),
    ("SUM", Function::Sum),
    ("AVG", Function::Average),
    ("MIN", Function::Min),
    ("MAX", Function::Max),
];

/// A reducer with its input and its name.
type ReducerText<'a> = (Function, Option<&'a [u8]>, Vec<u8>);

/// A step as it was given, with properties by name.
pub enum StepText<'a> {
    Group(&'a [Vec<u8>], Vec<ReducerText<'a>>),
    Apply(&'a [u8], &'a [u8]),
    Filter(&'a [u8]),
    /// True for a descending order.
    Sort(Vec<(&'a [u8], bool)>),
    Limit(usize, usize),
}

/// The same with properties by position. An expression comes with its length, which stands for its cost.
enum Step {
    Group(Vec<usize>, Vec<(Function, Option<usize>)>),
    Apply(Expression, usize, usize),
    Filter(Expression, usize),
    Sort(Vec<(usize, bool)>),
    Limit(usize, usize),
}

pub struct Pipeline {
    steps: Vec<Step>,
    /// The properties of the resulting rows.
    pub names: Vec<Vec<u8>>,
}

impl<'a> StepText<'a> {
    pub fn is_group(&self) -> bool {
        matches!(self, Self::Group(..))
    }

    /// Adds the step that starts with `keyword`.
    pub fn parse(keyword: &[u8], args: &mut Arguments<'a>, steps: &mut Vec<Self>) -> Result<()> {
        match &upper(keyword)[..] {
            _ if steps.len() >= STEPS_MAX => {
                return Err(invalid(format!(
                    "an aggregation may have at most {STEPS_MAX} steps"
                )))
            }
            "GROUPBY" => steps.push(Self::Group(
                args.counted("GROUPBY", COLUMNS_MAX)?,
                Self::reducers(args)?,
            )),
            "FILTER" => steps.push(Self::Filter(args.value("FILTER")?)),
            "LIMIT" => steps.push(parse_limit(args).map(|it| Self::Limit(it.0, it.1))?),
            "APPLY" => {
                let text = args.value("APPLY")?;
                steps.push(Self::Apply(
                    text,
                    if args.takes("AS") {
                        args.value("AS")?
                    } else {
                        text
                    },
                ));
            }
            "SORTBY" => {
                let (mut list, mut keys) =
                    (Arguments(args.counted("SORTBY", COLUMNS_MAX)?), Vec::new());
                while let Some(name) = list.next() {
                    keys.push((without_at(name), !list.takes("ASC") && list.takes("DESC")));
                }
                steps.push(Self::Sort(keys));
                let max = if args.takes("MAX") {
                    args.integer("MAX", 0, RESULTS_MAX)?
                } else {
                    0
                };
                steps.extend((max > 0).then_some(Self::Limit(0, max)));
            }
            _ => return Err(unsupported("FT.AGGREGATE option", keyword)),
        }
        Ok(())
    }

    fn reducers(args: &mut Arguments<'a>) -> Result<Vec<ReducerText<'a>>> {
        let mut reducers = Vec::new();
        while reducers.len() < COLUMNS_MAX && args.takes("REDUCE") {
            let name = args.value("REDUCE")?;
            let function = named("reducer", &FUNCTIONS, name)?;
            let input = args.counted("REDUCE", 1)?.first().map(|it| without_at(it));
            if input.is_some() == (function == Function::Count) {
                return Err(invalid(format!(
                    "wrong number of arguments for reducer {}",
                    upper(name)
                )));
            }
            let generated = || {
                [b"__generated_alias", name, input.unwrap_or_default()]
                    .concat()
                    .to_ascii_lowercase()
            };
            reducers.push((
                function,
                input,
                if args.takes("AS") {
                    args.value("AS")?.to_vec()
                } else {
                    generated()
                },
            ));
        }
        Ok(reducers)
    }
}

/// The properties of the rows before a step.
struct Layout<'c, 'a> {
    /// Until the first GROUPBY, a property is loaded when a step first uses it.
    columns: &'c mut Columns<'a>,
    loads_all: bool,
    grouped: Option<Vec<Vec<u8>>>,
}

impl Layout<'_, '_> {
    fn position(&mut self, name: &[u8]) -> Result<usize> {
        match &self.grouped {
            None if self.loads_all => self.columns.load(name, name),
            None => self.columns.position(name),
            Some(names) => (names.iter().position(|it| it == name)).ok_or_else(|| {
                invalid(format!(
                    "Property `{}` not loaded nor in pipeline",
                    quoted(name)
                ))
            }),
        }
    }

    fn add(&mut self, name: &[u8]) -> Result<usize> {
        let Some(names) = &mut self.grouped else {
            return self.columns.add(name, Source::Nothing);
        };
        Ok(names.iter().position(|it| it == name).unwrap_or_else(|| {
            names.push(name.to_vec());
            names.len() - 1
        }))
    }

    fn resolve(&mut self, step: &StepText) -> Result<Step> {
        let mut expression = |text| Expression::parse(text, &mut |name| self.position(name));
        Ok(match step {
            StepText::Filter(text) => Step::Filter(expression(text)?, text.len()),
            StepText::Apply(text, name) => {
                Step::Apply(expression(text)?, text.len(), self.add(name)?)
            }
            StepText::Limit(offset, count) => Step::Limit(*offset, *count),
            StepText::Sort(keys) => Step::Sort(
                keys.iter()
                    .map(|it| Ok((self.position(it.0)?, it.1)))
                    .collect::<Result<_>>()?,
            ),
            StepText::Group(keys, reducers) => {
                let keys = keys.iter().map(|it| without_at(it));
                let positions = keys
                    .clone()
                    .map(|it| self.position(it))
                    .collect::<Result<_>>()?;
                let inputs = reducers
                    .iter()
                    .map(|it| Ok((it.0, it.1.map(|name| self.position(name)).transpose()?)));
                let step = Step::Group(positions, inputs.collect::<Result<_>>()?);
                self.grouped = Some(
                    keys.map(<[u8]>::to_vec)
                        .chain(reducers.iter().map(|it| it.2.clone()))
                        .collect(),
                );
                step
            }
        })
    }
}

impl Pipeline {
    pub(crate) fn new(steps: &[StepText], columns: &mut Columns, loads_all: bool) -> Result<Self> {
        let mut layout = Layout {
            columns,
            loads_all,
            grouped: None,
        };
        let steps = steps
            .iter()
            .map(|it| layout.resolve(it))
            .collect::<Result<_>>()?;
        let loaded = || {
            layout
                .columns
                .list
                .iter()
                .map(|it| it.name.clone())
                .collect()
        };
        Ok(Self {
            steps,
            names: layout.grouped.unwrap_or_else(loaded),
        })
    }

    /// Returns the rows, and how many there were before the last LIMIT steps.
    pub(crate) fn run(&self, mut rows: Vec<Row>, budget: &Budget) -> Result<(Vec<Row>, u64)> {
        let mut total = rows.len();
        for step in &self.steps {
            budget.spend(rows.len())?;
            match step {
                Step::Group(keys, reducers) => rows = group(&rows, keys, reducers, budget)?,
                Step::Apply(expression, length, at) => {
                    let mut bytes = 0;
                    for row in &mut rows {
                        budget.spend(*length)?;
                        let value = expression.evaluate(&row.cells)?;
                        row.cells.resize(row.cells.len().max(at + 1), Cell::Missing);
                        row.cells[*at] = value;
                        bytes += row.bytes() as u64;
                        check_size(bytes)?;
                    }
                }
                Step::Filter(expression, length) => {
                    for row in std::mem::take(&mut rows) {
                        budget.spend(*length)?;
                        rows.extend(is_true(&expression.evaluate(&row.cells)?).then_some(row));
                    }
                }
                Step::Sort(keys) => rows.sort_by(|a, b| {
                    let mut orders = keys.iter().map(|(at, is_descending)| {
                        a.cells[*at].compare(&b.cells[*at], *is_descending)
                    });
                    orders
                        .find(|it| it.is_ne())
                        .unwrap_or(std::cmp::Ordering::Equal)
                }),
                Step::Limit(offset, count) => {
                    rows = rows.into_iter().skip(*offset).take(*count).collect()
                }
            }
            if matches!(step, Step::Group(..) | Step::Filter(..)) {
                total = rows.len();
            }
        }
        Ok((rows, total as u64))
    }
}

fn group(
    rows: &[Row],
    keys: &[usize],
    reducers: &[(Function, Option<usize>)],
    budget: &Budget,
) -> Result<Vec<Row>> {
    let (mut groups, mut bytes) = (BTreeMap::<Vec<&Cell>, Vec<&Row>>::new(), 0);
    for row in rows {
        budget.spend(1 + keys.len())?;
        let members = groups
            .entry(keys.iter().map(|at| &row.cells[*at]).collect())
            .or_default();
        if members.is_empty() {
            let key_bytes: usize = keys.iter().map(|at| row.cells[*at].bytes()).sum();
            bytes += (size_of::<Row>() + key_bytes + reducers.len() * size_of::<Cell>()) as u64;
            check_size(bytes)?;
        }
        members.push(row);
    }
    let to_row = |(key, members): (Vec<&Cell>, Vec<&Row>)| {
        let mut cells: Vec<Cell> = key
            .into_iter()
            .map(|it| {
                if it.is_absent() {
                    Cell::Null
                } else {
                    it.clone()
                }
            })
            .collect();
        for (function, input) in reducers {
            budget.spend(members.len())?;
            let values = members
                .iter()
                .filter_map(|row| Some(&row.cells[(*input)?]))
                .filter(|it| !it.is_absent());
            let numbers = values.clone().filter_map(Cell::number);
            cells.push(Cell::Number(match function {
                Function::Count => members.len() as f64,
                Function::CountDistinct => values.collect::<BTreeSet<_>>().len() as f64,
                Function::Sum => numbers.sum(),
                Function::Average => numbers.clone().sum::<f64>() / numbers.count() as f64,
                Function::Min => numbers.fold(f64::INFINITY, f64::min),
                Function::Max => numbers.fold(f64::NEG_INFINITY, f64::max),
            }));
        }
        Ok(Row {
            cells,
            ..Row::default()
        })
    };
    groups.into_iter().map(to_row).collect()
}
