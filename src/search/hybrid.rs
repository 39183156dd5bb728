//! FT.HYBRID: its options, and the fusion of the best text matches with the nearest vectors.

use std::collections::BTreeMap;

use ringfort_protocol::parse_i64;

use crate::arguments::without_at;
use crate::arguments::{integer, invalid, non_negative, quoted, unsupported, upper, Arguments};
use crate::cell::Cell;
use crate::clause::{Clause, Knn, VectorTarget};
use crate::definition::{named, Kind, Metric, EF_MAX};
use crate::limits::RESULTS_MAX;
use crate::query::{Column, Columns, Source};
use crate::rows::Row;
use crate::scoring::{Scorer, SCORERS};
use crate::syntax::{self, Parsed, SyntaxOptions};
use crate::Result;

/// Identifies the vector side's distances. It cannot collide with the position of a name in a query string.
pub const DISTANCE: usize = usize::MAX;
/// The score by which a part marks a row of the vector side. Those of text are not negative.
pub const VECTOR_SIDE: f64 = -1.0;
const OPTIONS_MAX: usize = 16;

/// The options up to COMBINE, as they were given.
#[derive(Default)]
pub struct HybridText<'a> {
    pub text: &'a [u8],
    pub scorer: Option<Scorer>,
    field: &'a [u8],
    vector: &'a [u8],
    filter: Option<&'a [u8]>,
    is_range: bool,
    is_linear: bool,
    /// The values in the lists after KNN, RANGE and COMBINE.
    values: Vec<(String, &'a [u8])>,
    /// For the text score, the vector score and the fused one.
    names: [Option<&'a [u8]>; 3],
}

pub struct Hybrid {
    /// Of the vector side. The text side is the query's own filter.
    pub filter: Clause,
    pub knn: Option<Knn>,
    /// How many documents of each side count.
    pub window: usize,
    is_l2: bool,
    fusion: Fusion,
    /// The columns for the scores of the two sides.
    yields: [Option<usize>; 2],
}

enum Fusion {
    ReciprocalRank { constant: f64 },
    Linear { weights: [f64; 2] },
}

impl<'a> HybridText<'a> {
    pub fn parse(args: &mut Arguments<'a>) -> Result<Self> {
        let text = args
            .option("SEARCH")?
            .ok_or_else(|| invalid("SEARCH argument is required"))?;
        let mut hybrid = Self {
            text,
            ..Self::default()
        };
        while !args.takes("VSIM") {
            let option = args
                .next()
                .ok_or_else(|| invalid("VSIM argument is required"))?;
            match &upper(option)[..] {
                "SCORER" => hybrid.scorer = Some(named("scorer", &SCORERS, args.value("SCORER")?)?),
                "YIELD_SCORE_AS" => hybrid.names[0] = Some(args.value("YIELD_SCORE_AS")?),
                _ => return Err(unsupported("SEARCH option", option)),
            }
        }
        hybrid.take_vector_side(args)?;
        if let Some(method) = args.option("COMBINE")? {
            hybrid.is_linear = named("fusion method", &[("RRF", false), ("LINEAR", true)], method)?;
            let known: &[&str] = if hybrid.is_linear {
                &["ALPHA", "BETA", "WINDOW"]
            } else {
                &["CONSTANT", "WINDOW"]
            };
            hybrid.take_list(args, "COMBINE", known, 2)?;
            hybrid.take_name(args, 2)?;
        }
        Ok(hybrid)
    }

    fn take_vector_side(&mut self, args: &mut Arguments<'a>) -> Result<()> {
        (self.field, self.vector) = (without_at(args.value("VSIM")?), args.value("VSIM")?);
        self.is_range = args.takes("RANGE");
        if self.is_range {
            self.take_list(args, "RANGE", &["RADIUS", "EPSILON"], 1)?;
        } else if args.takes("KNN") {
            self.take_list(args, "KNN", &["K", "EF_RUNTIME", "SHARD_K_RATIO"], 1)?;
        }
        self.take_name(args, 1)?;
        if args.takes("FILTER") {
            // Only hints follow the expression: the index chooses by the filter's selectivity.
            self.filter = Some(match args.0.first().and_then(|it| parse_i64(it)) {
                Some(_) => Arguments(args.counted("FILTER", OPTIONS_MAX)?).value("FILTER")?,
                None => args.value("FILTER")?,
            });
            args.option("POLICY")?;
            args.option("BATCH_SIZE")?;
        }
        self.take_name(args, 1)
    }

    fn take_name(&mut self, args: &mut Arguments<'a>, score: usize) -> Result<()> {
        self.names[score] = args.option("YIELD_SCORE_AS")?.or(self.names[score]);
        Ok(())
    }

    fn take_list(
        &mut self,
        args: &mut Arguments<'a>,
        keyword: &str,
        known: &[&str],
        score: usize,
    ) -> Result<()> {
        let mut list = Arguments(args.counted(keyword, OPTIONS_MAX)?);
        while let Some(option) = list.next() {
            let name = upper(option);
            match list.value(&name)? {
                value if name == "YIELD_SCORE_AS" => self.names[score] = Some(value),
                value if known.contains(&&*name) => self.values.push((name, value)),
                _ => return Err(unsupported(&format!("{keyword} option"), option)),
            }
        }
        Ok(())
    }

    /// `text` is the parsed text side.
    pub(crate) fn resolve(
        self,
        text: &Parsed,
        options: &SyntaxOptions,
        columns: &mut Columns,
    ) -> Result<Hybrid> {
        let value = |name: &str| self.values.iter().rfind(|it| it.0 == name).map(|it| it.1);
        let count = |name, max| value(name).map(|it| integer(name, it, 1, max)).transpose();
        let number = |name| value(name).map(|it| non_negative(name, it)).transpose();
        let definition = columns.definition;
        let parsed = syntax::parse(self.filter.unwrap_or(b"*"), definition, options)?;
        if !parsed.distances.is_empty() || !text.distances.is_empty() {
            return Err(invalid(
                "Vector expressions are not allowed in SEARCH or FILTER of FT.HYBRID",
            ));
        }
        let parameter = self
            .vector
            .strip_prefix(b"$")
            .and_then(|name| options.parameters.get(name));
        let blob = parameter.ok_or_else(|| {
            invalid(format!(
                "No such parameter `{}`: VSIM takes its vector from PARAMS",
                quoted(self.vector)
            ))
        })?;
        let target = VectorTarget {
            distance: Some(DISTANCE),
            ..syntax::vector_target(definition, self.field, blob)?
        };
        let is_l2 = matches!(definition.fields[target.field].kind, Kind::Vector(it) if it.metric == Metric::L2);
        let window = count("WINDOW", RESULTS_MAX)?.unwrap_or(20);
        let (filter, knn) = if self.is_range {
            let radius = number("RADIUS")?.ok_or_else(|| invalid("RANGE needs RADIUS"))? as f32;
            let range = Clause::VectorRange {
                target,
                radius,
                epsilon: number("EPSILON")?,
            };
            (Clause::And(vec![parsed.filter, range], None), None)
        } else {
            let (count, ef) = (
                count("K", RESULTS_MAX)?.unwrap_or(10).min(window),
                count("EF_RUNTIME", EF_MAX)?,
            );
            (parsed.filter, Some(Knn { target, count, ef }))
        };
        let fusion = match self.is_linear {
            true => Fusion::Linear {
                weights: [
                    number("ALPHA")?.unwrap_or(0.3),
                    number("BETA")?.unwrap_or(0.7),
                ],
            },
            false => Fusion::ReciprocalRank {
                constant: number("CONSTANT")?.unwrap_or(60.0),
            },
        };
        let mut add = |score: usize, source| {
            self.names[score]
                .map(|name| columns.add(name, source))
                .transpose()
        };
        let yields = [add(0, Source::Nothing)?, add(1, Source::Nothing)?];
        add(2, Source::Score)?;
        Ok(Hybrid {
            filter,
            knn,
            window,
            is_l2,
            fusion,
            yields,
        })
    }
}

impl Hybrid {
    /// `rows` are those of all parts, by distance and key. Returns one row for each document, the best first.
    pub(crate) fn fuse(&self, rows: Vec<Row>, columns: &[Column]) -> Vec<Row> {
        let (mut nearest, mut texts): (Vec<Row>, Vec<Row>) = rows
            .into_iter()
            .partition(|it| it.rank.score == VECTOR_SIDE);
        let by_score = |a: &Row, b: &Row| {
            b.rank
                .score
                .total_cmp(&a.rank.score)
                .then_with(|| a.key.cmp(&b.key))
        };
        Row::sort(&mut texts, &by_score);
        texts.truncate(self.window);
        nearest.truncate(self.knn.as_ref().map_or(self.window, |it| it.count));
        nearest
            .iter_mut()
            .for_each(|it| it.rank.score = self.similarity(it.rank.distance.into()));
        let mut fused = BTreeMap::new();
        for (side, rows) in [texts, nearest].into_iter().enumerate() {
            for (rank, mut row) in (1u32..).zip(rows) {
                let score = std::mem::take(&mut row.rank.score);
                let row = fused.entry(row.key.clone()).or_insert(row);
                row.rank.score += match self.fusion {
                    Fusion::ReciprocalRank { constant } => 1.0 / (constant + f64::from(rank)),
                    Fusion::Linear { weights } => weights[side] * score,
                };
                for (at, (cell, column)) in row.cells.iter_mut().zip(columns).enumerate() {
                    if self.yields[side] == Some(at) {
                        *cell = Cell::Number(score);
                    } else if matches!(column.source, Source::Score) {
                        *cell = Cell::Number(row.rank.score);
                    }
                }
            }
        }
        let mut rows = Vec::from_iter(fused.into_values());
        Row::sort(&mut rows, &by_score);
        rows
    }

    /// From 0 to 1, for vectors of unit length.
    fn similarity(&self, distance: f64) -> f64 {
        if self.is_l2 {
            1.0 / (1.0 + distance)
        } else {
            1.0 - distance / 2.0
        }
    }
}
