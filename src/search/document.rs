//! Reads the fields of a hash or a JSON document, for its index and for results.

use std::borrow::Cow;
use std::sync::Arc;

use half::{bf16, f16};
use ringfort_commands::JsonPath;
use ringfort_protocol::parse_f64;
use ringfort_store::json::{self, JsonRef};
use ringfort_store::listpack::Element;
use ringfort_store::{Timestamp, Value, ValueRef};
use smallvec::{smallvec, SmallVec};

use crate::cell::Cell;
use crate::definition::{Component, Definition, Field, Kind, Metric, VectorOptions};
use crate::language::Language;
use crate::Result;

/// Longitude and latitude.
pub type Point = (f64, f64);

/// A key's value. Hash fields that had expired at `as_of`, by the wall clock, are absent.
#[derive(Clone)]
pub struct Content {
    pub value: Arc<Value>,
    pub as_of: Timestamp,
}

/// What a document has for one field of an index.
#[derive(PartialEq)]
pub enum Values<'a> {
    Missing,
    Strings(SmallVec<[Cow<'a, [u8]>; 1]>),
    Numbers(SmallVec<[f64; 1]>),
    Points(SmallVec<[Point; 1]>),
    /// A JSON path may match several vectors, which then follow each other.
    Vector(Vec<f32>),
}

fn bytes_of(element: Element) -> Cow<[u8]> {
    match element {
        Element::Bytes(bytes) => bytes.into(),
        number => number.to_vec().into(),
    }
}

pub fn checked_point(longitude: &[u8], latitude: &[u8]) -> Option<Point> {
    let point = (parse_f64(longitude)?, parse_f64(latitude)?);
    (point.0.abs() <= 180.0 && point.1.abs() <= 90.0).then_some(point)
}

fn parse_point(text: &[u8]) -> Option<Point> {
    let (longitude, latitude) = text.split_at(text.iter().position(|it| b", ".contains(it))?);
    checked_point(longitude, latitude[1..].trim_ascii())
}

impl Content {
    /// Whether an index with this definition has it.
    pub fn belongs_to(&self, definition: &Definition) -> bool {
        match self.value.as_value_ref() {
            ValueRef::Hash(hash) => {
                !definition.is_json && hash.iter_live(self.as_of).next().is_some()
            }
            ValueRef::Json(_) => definition.is_json,
            _ => false,
        }
    }

    /// When the next of its hash fields expires.
    pub fn field_deadline(&self) -> Option<Timestamp> {
        let ValueRef::Hash(hash) = self.value.as_value_ref() else {
            return None;
        };
        let first = hash.next_deadline()?;
        let later = || {
            hash.deadlines()
                .iter()
                .map(|it| it.1)
                .filter(|at| *at >= self.as_of)
                .min()
        };
        Some(first).filter(|at| *at >= self.as_of).or_else(later)
    }

    /// # Errors
    /// With the position of the first field whose value does not suit its type.
    pub fn all_values(&self, fields: &[Field]) -> std::result::Result<Vec<Values<'_>>, usize> {
        fields
            .iter()
            .enumerate()
            .map(|(at, field)| self.values(field).ok_or(at))
            .collect()
    }

    /// `None` if a value does not suit the field's type.
    pub fn values(&self, field: &Field) -> Option<Values<'_>> {
        if let Some(path) = &field.path {
            return json_values(&field.kind, self.select(path).ok()?);
        }
        let Some(bytes) = self.hash_field(&field.identifier) else {
            return Some(Values::Missing);
        };
        Some(match &field.kind {
            Kind::Tag { .. } | Kind::Text { .. } => Values::Strings(smallvec![bytes]),
            Kind::Numeric => Values::Numbers(smallvec![parse_f64(&bytes)?]),
            Kind::Geo => Values::Points(smallvec![parse_point(&bytes)?]),
            Kind::Vector(options) => Values::Vector(options.decode(&bytes)?),
        })
    }

    /// That of its LANGUAGE_FIELD, or the index's if it has none or an unknown one.
    pub fn language(&self, definition: &Definition) -> Language {
        let own = || {
            Language::named(
                &self
                    .cell(definition.language_field.as_ref()?)
                    .ok()?
                    .text()?,
            )
            .ok()
        };
        own().unwrap_or(definition.language)
    }

    pub fn hash_field(&self, name: &[u8]) -> Option<Cow<'_, [u8]>> {
        match self.value.as_value_ref() {
            ValueRef::Hash(hash) => hash.get_live(name, self.as_of).map(bytes_of),
            _ => None,
        }
    }

    fn select(&self, path: &JsonPath) -> Result<SmallVec<[JsonRef<'_>; 1]>> {
        match self.value.as_value_ref() {
            ValueRef::Json(document) => path.select(document),
            _ => Ok(SmallVec::new()),
        }
    }

    /// The first match of a path.
    pub fn json_cell(&self, path: &JsonPath) -> Result<Cell> {
        let Some(&value) = self.select(path)?.first() else {
            return Ok(Cell::Missing);
        };
        Ok(match (value.as_number(), value.as_bool()) {
            (Some(number), _) => Cell::Stored(number.as_f64(), value.to_text().into()),
            (_, Some(is_true)) => Cell::Number(is_true.into()),
            _ if value.kind() == json::Kind::Null => Cell::Null,
            _ => Cell::Text(value.as_string().unwrap_or_else(|| value.to_text()).into()),
        })
    }

    pub fn cell(&self, field: &Field) -> Result<Cell> {
        if let Some(path) = &field.path {
            return self.json_cell(path);
        }
        let Some(bytes) = self.hash_field(&field.identifier) else {
            return Ok(Cell::Missing);
        };
        Ok(
            match matches!(field.kind, Kind::Numeric)
                .then(|| parse_f64(&bytes))
                .flatten()
            {
                Some(number) => Cell::Stored(number, bytes.into()),
                None => Cell::Text(bytes.into()),
            },
        )
    }

    /// All fields of a hash, or a JSON document under the name `$`.
    pub fn everything(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        match self.value.as_value_ref() {
            ValueRef::Hash(hash) => (hash.iter_live(self.as_of))
                .map(|it| (it.0.to_vec(), it.1.to_vec()))
                .collect(),
            ValueRef::Json(document) => {
                vec![(b"$".to_vec(), document.root().to_text().into_owned())]
            }
            _ => Vec::new(),
        }
    }
}

/// An array stands for its elements, and nulls are skipped.
fn json_values<'a>(kind: &Kind, found: SmallVec<[JsonRef<'a>; 1]>) -> Option<Values<'a>> {
    let mut scalars = SmallVec::<[JsonRef; 4]>::new();
    for value in &found {
        match value.kind() {
            json::Kind::Array => scalars.extend(value.members().map(|it| it.1)),
            _ => scalars.push(*value),
        }
    }
    if found.iter().all(|it| it.kind() == json::Kind::Null) {
        return Some(Values::Missing);
    }
    let present = scalars.iter().filter(|it| it.kind() != json::Kind::Null);
    let number = |value: &JsonRef| Some(value.as_number()?.as_f64());
    let tag = |value: &JsonRef<'a>| {
        value
            .as_string()
            .or_else(|| value.as_bool().map(|_| value.to_text()))
    };
    Some(match kind {
        Kind::Tag { .. } => Values::Strings(present.map(tag).collect::<Option<_>>()?),
        Kind::Text { .. } => {
            Values::Strings(present.map(|it| it.as_string()).collect::<Option<_>>()?)
        }
        Kind::Numeric => Values::Numbers(present.map(number).collect::<Option<_>>()?),
        Kind::Geo => Values::Points(
            present
                .map(|it| parse_point(&it.as_string()?))
                .collect::<Option<_>>()?,
        ),
        Kind::Vector(_) if scalars.is_empty() => Values::Missing,
        Kind::Vector(options) => {
            let mut vectors = Vec::new();
            for array in found.iter().filter(|it| it.kind() != json::Kind::Null) {
                let is_array = array.kind() == json::Kind::Array;
                let members = is_array.then(|| array.members())?;
                let components = members.map(|it| options.component.round(number(&it.1)?));
                vectors.extend(options.prepare(components.collect::<Option<_>>()?)?);
            }
            Values::Vector(vectors)
        }
    })
}

impl Component {
    pub fn bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::Bfloat16 => 2,
            Self::Int8 | Self::Uint8 => 1,
        }
    }

    /// The nearest value of this type. `None` for an integer type that does not have the number.
    fn round(self, number: f64) -> Option<f32> {
        let float = number as f32;
        match self {
            Self::Float32 | Self::Float64 => Some(float),
            Self::Float16 => Some(f16::from_f64(number).to_f32()),
            Self::Bfloat16 => Some(bf16::from_f64(number).to_f32()),
            Self::Int8 => (f64::from(number as i8) == number).then_some(float),
            Self::Uint8 => (f64::from(number as u8) == number).then_some(float),
        }
    }
}

impl VectorOptions {
    /// From little-endian components. `None` if the size is wrong, or a component is not finite.
    pub fn decode(&self, blob: &[u8]) -> Option<Vec<f32>> {
        fn each<const N: usize>(blob: &[u8], read: impl Fn([u8; N]) -> f32) -> Vec<f32> {
            blob.chunks_exact(N)
                .map(|it| read(it.try_into().expect("N bytes")))
                .collect()
        }
        if blob.len() != self.dimension * self.component.bytes() {
            return None;
        }
        self.prepare(match self.component {
            Component::Float32 => each(blob, f32::from_le_bytes),
            Component::Float64 => each(blob, |it| f64::from_le_bytes(it) as f32),
            Component::Float16 => each(blob, |it| f16::from_le_bytes(it).to_f32()),
            Component::Bfloat16 => each(blob, |it| bf16::from_le_bytes(it).to_f32()),
            Component::Int8 => each(blob, |it| i8::from_le_bytes(it).into()),
            Component::Uint8 => each(blob, |[byte]| byte.into()),
        })
    }

    /// Validates a vector, and for the cosine distance normalizes it.
    fn prepare(&self, mut vector: Vec<f32>) -> Option<Vec<f32>> {
        let length = vector
            .iter()
            .map(|it| f64::from(*it).powi(2))
            .sum::<f64>()
            .sqrt();
        if self.metric == Metric::Cosine && length > 0.0 {
            vector
                .iter_mut()
                .for_each(|it| *it = (f64::from(*it) / length) as f32);
        }
        (vector.len() == self.dimension && length.is_finite()).then_some(vector)
    }
}
