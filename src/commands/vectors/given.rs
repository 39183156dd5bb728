//! A vector among the arguments: `FP32 blob`, or `VALUES count number ...`.

use ringfort_protocol::parse_f64;
use ringfort_store::{VectorForm, VECTOR_DIMENSION_MAX};

use crate::{Call, CommandError};

const WRONG: &str = "ERR invalid vector specification";

/// A vector from a call's arguments, and the index of the argument after it.
pub struct GivenVector {
    pub vector: Vec<f32>,
    pub next: usize,
}

impl GivenVector {
    /// # Errors
    /// If the vector is malformed, or a component is not a finite number.
    pub fn parse(call: &Call, at: usize) -> Result<Self, CommandError> {
        Self::find(call, at).ok_or(CommandError::Fixed(&WRONG))
    }

    fn find(call: &Call, at: usize) -> Option<Self> {
        let given = call.args.get(at + 1)?;
        let (vector, next): (Vec<f32>, usize) = if call.is_word(at, "FP32") {
            let floats = given.chunks_exact(size_of::<f32>());
            if !floats.remainder().is_empty() || floats.len() > VECTOR_DIMENSION_MAX {
                return None;
            }
            let float = |bytes: &[u8]| f32::from_le_bytes(bytes.try_into().expect("four bytes"));
            (floats.map(float).collect(), at + 2)
        } else if call.is_word(at, "VALUES") {
            let count = usize::try_from(call.int(at + 1).ok()?).ok()?;
            if count > VECTOR_DIMENSION_MAX || call.len() < at + 2 + count {
                return None;
            }
            let float = |at: usize| parse_f64(call.arg(at)).map(|value| value as f32);
            let floats = (at + 2..at + 2 + count).map(float);
            (floats.collect::<Option<_>>()?, at + 2 + count)
        } else {
            return None;
        };
        let is_right = !vector.is_empty() && vector.iter().all(|float| float.is_finite());
        is_right.then_some(Self { vector, next })
    }

    /// # Errors
    /// If the vector's dimension does not match that of the set.
    pub fn check(&self, form: &VectorForm) -> Result<(), CommandError> {
        let got = self.vector.len();
        match form.reduced_from {
            Some(given) if got != given => Err(CommandError::new(format!(
                "ERR Input dimension mismatch for projection - got {got} but projection expects {given}"
            ))),
            None if got != form.dimension => Err(mismatch(got, form)),
            _ => Ok(()),
        }
    }
}

pub fn mismatch(got: usize, form: &VectorForm) -> CommandError {
    let has = form.dimension;
    CommandError::new(format!(
        "ERR Vector dimension mismatch - got {got} but set has {has}"
    ))
}
