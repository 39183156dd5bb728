//! Parses the parts of a query that are lists of values: ranges, comparisons, radii, KNN and attributes.

use ringfort_protocol::parse_f64;

use super::Parser;
use crate::arguments::{integer, invalid, non_negative, quoted, unsupported, upper, Arguments};
use crate::clause::{Clause, Knn, Proximity, VectorTarget};
use crate::definition::{named, Kind, EF_MAX};
use crate::document::checked_point;
use crate::limits::RESULTS_MAX;
use crate::text::{is_word_byte, take_word};
use crate::{Definition, Result};

const METRES: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
const DISTANCES_MAX: usize = 64;

pub fn vector_target(definition: &Definition, name: &[u8], blob: &[u8]) -> Result<VectorTarget> {
    let Some((field, Kind::Vector(options))) = definition
        .field(name)
        .map(|at| (at, &definition.fields[at].kind))
    else {
        return Err(invalid(format!(
            "Expected a VECTOR field near {}",
            quoted(name)
        )));
    };
    let (given, expected) = (blob.len(), options.dimension * options.component.bytes());
    let vector = options.decode(blob).ok_or_else(|| match given == expected {
            true => invalid("the query vector has a component that is not finite"),
            false => invalid(format!("query vector blob size ({given}) does not match index's expected size ({expected})")),
        })?;
    Ok(VectorTarget {
        field,
        vector,
        distance: None,
    })
}

/// What follows the option GEOFILTER.
pub fn geo_filter(args: &mut Arguments, definition: &Definition) -> Result<Clause> {
    let mut next = || args.value("GEOFILTER");
    let name = next()?;
    let field = definition
        .field(name)
        .filter(|at| matches!(definition.fields[*at].kind, Kind::Geo));
    let field =
        field.ok_or_else(|| invalid(format!("Expected a GEO field near {}", quoted(name))))?;
    circle(Some(field), [next()?, next()?, next()?, next()?])
}

fn circle(field: Option<usize>, [longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Clause> {
    let center =
        checked_point(longitude, latitude).ok_or_else(|| invalid("Invalid GeoFilter lat/lon"))?;
    let metres = non_negative("the radius", radius)? * named("unit", &METRES, unit)?;
    Ok(field.map_or(Clause::Nothing, |field| Clause::Radius {
        field,
        center,
        metres,
    }))
}

impl<'a> Parser<'a> {
    /// The words up to `]`.
    fn bracket_words(&mut self) -> Result<Vec<&'a [u8]>> {
        let words = self
            .until(b']')?
            .split(|it| it.is_ascii_whitespace() || *it == b',');
        Ok(words.filter(|it| !it.is_empty()).collect())
    }

    /// A word, or the parameter that it names.
    fn value(&mut self, word: &'a [u8]) -> Result<&'a [u8]> {
        word.strip_prefix(b"$")
            .map_or(Ok(word), |name| self.parameter(name))
    }

    /// What follows `@name:[`.
    pub(super) fn bracket_clause(&mut self, name: &[u8]) -> Result<Clause> {
        let clause = match self.bracket_words()?[..] {
            [keyword, radius, blob] if keyword.eq_ignore_ascii_case(b"VECTOR_RANGE") => {
                let radius =
                    non_negative("the radius of VECTOR_RANGE", self.value(radius)?)? as f32;
                Some(Clause::VectorRange {
                    target: self.vector_target(name, blob)?,
                    radius,
                    epsilon: None,
                })
            }
            [only] if !only.starts_with(b"(") => self.range(name, only, only)?,
            [min, max] => self.range(name, min, max)?,
            [longitude, latitude, radius, unit] => {
                let values = [
                    self.value(longitude)?,
                    self.value(latitude)?,
                    self.value(radius)?,
                    self.value(unit)?,
                ];
                Some(circle(self.field(name, "GEO")?, values)?)
            }
            _ => return Err(self.syntax_error()),
        };
        Ok(clause.unwrap_or(Clause::Nothing))
    }

    /// What follows `@name` if that is no colon.
    pub(super) fn comparison(&mut self, name: &[u8]) -> Result<Clause> {
        let operator = ["==", "!=", ">=", "<=", ">", "<"]
            .into_iter()
            .find(|it| self.takes_text(it.as_bytes()));
        let (operator, rest) = (
            operator.ok_or_else(|| self.syntax_error())?,
            self.rest.trim_ascii_start(),
        );
        let (word, rest) = rest.split_at(
            rest.iter()
                .take_while(|it| is_word_byte(**it) || b"$+-.".contains(it))
                .count(),
        );
        self.rest = rest;
        let number = self.bound(word, std::convert::identity)?;
        let (min, max) = match operator {
            ">" => (number.next_up(), f64::INFINITY),
            ">=" => (number, f64::INFINITY),
            "<" => (f64::NEG_INFINITY, number.next_down()),
            "<=" => (f64::NEG_INFINITY, number),
            _ => (number, number),
        };
        let range = self
            .field(name, "NUMERIC")?
            .map_or(Clause::Nothing, |field| Clause::Range { field, min, max });
        Ok(if operator == "!=" {
            Clause::Not(Box::new(range))
        } else {
            range
        })
    }

    fn range(&mut self, name: &[u8], min: &'a [u8], max: &'a [u8]) -> Result<Option<Clause>> {
        let (min, max) = (
            self.bound(min, f64::next_up)?,
            self.bound(max, f64::next_down)?,
        );
        Ok(self
            .field(name, "NUMERIC")?
            .map(|field| Clause::Range { field, min, max }))
    }

    /// An inclusive bound. `inwards` makes one of an exclusive bound.
    fn bound(&mut self, word: &'a [u8], inwards: fn(f64) -> f64) -> Result<f64> {
        let exclusive = word.strip_prefix(b"(");
        let (sign, word) = match exclusive.unwrap_or(word) {
            [b'-', name @ ..] if name.starts_with(b"$") => (-1.0, name),
            [b'+', name @ ..] if name.starts_with(b"$") => (1.0, name),
            word => (1.0, word),
        };
        let text = self.value(word)?;
        let number = parse_f64(text)
            .ok_or_else(|| invalid(format!("Syntax error: '{}' is not a number", quoted(text))))?;
        Ok(exclusive.map_or(sign * number, |_| inwards(sign * number)))
    }

    fn vector_target(&mut self, name: &[u8], blob: &'a [u8]) -> Result<VectorTarget> {
        self.field(name, "VECTOR")?;
        let blob = self.parameter(blob.strip_prefix(b"$").ok_or_else(|| self.syntax_error())?)?;
        vector_target(self.definition, name, blob)
    }

    fn name_distance(&mut self, target: &mut VectorTarget, name: &[u8]) -> Result<()> {
        if self.distances.iter().any(|it| it == name) || self.definition.field(name).is_some() {
            return Err(invalid(format!(
                "Property `{}` already exists",
                quoted(name)
            )));
        } else if self.distances.len() == DISTANCES_MAX {
            return Err(invalid(format!(
                "a query may yield at most {DISTANCES_MAX} distances"
            )));
        }
        target.distance = Some(self.distances.len());
        self.distances.push(name.to_vec());
        Ok(())
    }

    /// What follows `=>[`.
    pub(super) fn knn(&mut self) -> Result<Knn> {
        let words = self.bracket_words()?;
        let [keyword, count, [b'@', name @ ..], blob, ref options @ ..] = words[..] else {
            return Err(self.syntax_error());
        };
        if !keyword.eq_ignore_ascii_case(b"KNN") || options.len() % 2 == 1 {
            return Err(self.syntax_error());
        }
        let name = take_word(&mut &name[..]);
        let count = integer("the count of KNN", self.value(count)?, 0, RESULTS_MAX)?;
        let mut knn = Knn {
            target: self.vector_target(&name, blob)?,
            count,
            ef: None,
        };
        let options = options
            .chunks(2)
            .map(|it| Ok((upper(it[0]), self.value(it[1])?)));
        let mut options = options.collect::<Result<Vec<_>>>()?;
        if self.takes_arrow(b'{') {
            options.extend(self.attributes()?);
        }
        let mut distance = [b"__", &name[..], b"_score"].concat();
        for (option, value) in options {
            match &option[..] {
                "AS" | "YIELD_DISTANCE_AS" => distance = value.to_vec(),
                "EF_RUNTIME" => knn.ef = Some(integer(&option, value, 1, EF_MAX)?),
                // Hints: the index chooses by the filter's selectivity.
                "HYBRID_POLICY" | "BATCH_SIZE" => {}
                _ => return Err(unsupported("KNN option", option.as_bytes())),
            }
        }
        self.name_distance(&mut knn.target, &distance)?;
        Ok(knn)
    }

    /// What follows `=>{`, with the names in upper case.
    fn attributes(&mut self) -> Result<Vec<(String, &'a [u8])>> {
        let mut attributes = Vec::new();
        let items = self
            .until(b'}')?
            .split(|it| *it == b';')
            .map(<[u8]>::trim_ascii);
        for item in items.filter(|it| !it.is_empty()) {
            let colon = item
                .iter()
                .position(|it| *it == b':')
                .filter(|_| item[0] == b'$');
            let colon = colon.ok_or_else(|| self.syntax_error())?;
            attributes.push((
                upper(item[1..colon].trim_ascii()),
                self.value(item[colon + 1..].trim_ascii())?,
            ));
        }
        Ok(attributes)
    }

    pub(super) fn with_attributes(&mut self, clause: Option<Clause>) -> Result<Option<Clause>> {
        const ANYWHERE: Proximity = Proximity {
            slop: usize::MAX,
            is_in_order: false,
        };
        let (attributes, mut weight) = (self.attributes()?, None);
        let Some(mut clause) = clause else {
            return Ok(None);
        };
        for (name, value) in attributes {
            match (&name[..], &mut clause) {
                ("WEIGHT", _) => weight = Some(non_negative("$weight", value)?),
                ("SLOP", Clause::And(_, near)) => {
                    near.get_or_insert(ANYWHERE).slop =
                        integer("$slop", value, 0, u32::MAX as usize)?
                }
                ("INORDER", Clause::And(_, near)) => {
                    near.get_or_insert(ANYWHERE).is_in_order =
                        named("boolean", &[("true", true), ("false", false)], value)?;
                }
                ("SLOP" | "INORDER", _)
                | ("HYBRID_POLICY" | "BATCH_SIZE" | "EF_RUNTIME", Clause::VectorRange { .. }) => {}
                ("EPSILON", Clause::VectorRange { epsilon, .. }) => {
                    *epsilon = Some(non_negative("$epsilon", value)?)
                }
                ("YIELD_DISTANCE_AS", Clause::VectorRange { target, .. }) => {
                    self.name_distance(target, value)?
                }
                _ => return Err(unsupported("query attribute", name.as_bytes())),
            }
        }
        Ok(Some(match weight {
            Some(weight) => Clause::Weighted(Box::new(clause), weight),
            None => clause,
        }))
    }
}
