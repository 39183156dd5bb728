//! Computes the results of JSON.NUMINCRBY, JSON.NUMMULTBY and JSON.NUMPOWBY. Changes no document.
//!
//! Redis computes integers in signed 64 bits, and uses floats if an operand does not fit. It stores
//! an array of only integers or only floats in a packed form, with other rules: integers there are
//! exact up to the unsigned maximum. Before semantics version 9, all integers have that range.

use ringfort_cluster::Old;
use ringfort_store::json::{Json, Kind, Location, Number};

use super::select::{Match, Selector};
use crate::{Call, CommandError};

const OVERFLOW: CommandError = CommandError::Fixed(&"ERR numeric overflow");
const NOT_A_NUMBER: CommandError = CommandError::Fixed(&"ERR result is not a number");

/// An operation on integers and on floats.
pub type Operation = (fn(i128, i128) -> Option<i128>, fn(f64, f64) -> f64);

/// The calculation of one command.
pub struct Arithmetic {
    operation: Operation,
    operand: Number,
    keeps_exact: bool,
    /// The last container that was inspected, and whether Redis would pack it.
    last_container: Option<(Location, bool)>,
}

impl Arithmetic {
    pub fn new(operation: Operation, operand: Number, call: &Call) -> Self {
        Self {
            operation,
            operand,
            keeps_exact: call.has(Old::JsonIntegersAreExact),
            last_container: None,
        }
    }

    /// The new value of a matched number.
    pub fn apply(&mut self, old: &Match, selector: &mut Selector) -> Result<Json, CommandError> {
        let (on_integers, on_floats) = self.operation;
        let value = old.value.as_number().ok_or(NOT_A_NUMBER)?;
        if let (Number::Integer(a), Number::Integer(b)) = (value, self.operand) {
            let is_signed = |integer: i128| i64::try_from(integer).is_ok();
            let (are_signed, result) = (is_signed(a) && is_signed(b), on_integers(a, b));
            let is_exact = self.keeps_exact
                || are_signed && result.is_some_and(is_signed)
                || self.is_packed(old, selector)?;
            if is_exact {
                return (result.and_then(|it| Json::number(Number::Integer(it)))).ok_or(OVERFLOW);
            }
            if are_signed {
                return Err(OVERFLOW);
            }
        }
        let result = on_floats(value.as_f64(), self.operand.as_f64());
        if result.is_infinite() && !self.keeps_exact && self.is_packed(old, selector)? {
            return Err(OVERFLOW);
        }
        Json::number(Number::Float(result)).ok_or(NOT_A_NUMBER)
    }

    /// Whether the number is in an array whose elements all have the same kind.
    fn is_packed(&mut self, number: &Match, selector: &mut Selector) -> Result<bool, CommandError> {
        let Some(location) = number.location.parent() else {
            return Ok(false);
        };
        if let Some((_, is_packed)) = self.last_container.as_ref().filter(|it| it.0 == location) {
            return Ok(*is_packed);
        }
        let array = (selector.value_at(&location)?).filter(|it| it.kind() == Kind::Array);
        selector.charge(array.and_then(|it| it.member_count()).unwrap_or(0))?;
        let kind = number.value.kind();
        let is_packed = array.is_some_and(|it| it.members().all(|it| it.1.kind() == kind));
        self.last_container = Some((location, is_packed));
        Ok(is_packed)
    }
}
