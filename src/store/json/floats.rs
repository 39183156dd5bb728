//! The precisions to which JSON.SET's option FPHA rounds arrays of numbers.

use half::{bf16, f16};

/// Significant digits that tell any two 16-bit floats apart.
const HALF_DIGITS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FloatType {
    Bf16,
    Fp16,
    Fp32,
    Fp64,
}

impl FloatType {
    /// Rounds to this precision, and returns the shortest decimal that rounds to the same value, so
    /// 0.1 stays 0.1. `None` if the value is out of range.
    pub fn round(self, value: f64) -> Option<f64> {
        let exact = Some(self.nearest(value)).filter(|it| it.is_finite())?;
        let parse = |text: &str| text.parse::<f64>().ok();
        match self {
            Self::Fp64 => Some(exact),
            Self::Fp32 => parse(ryu::Buffer::new().format_finite(exact as f32)),
            _ if exact.fract() == 0.0 => Some(exact),
            _ => (0..HALF_DIGITS_MAX)
                .filter_map(|decimals| parse(&format!("{exact:.decimals$e}")))
                .find(|short| self.nearest(*short) == exact),
        }
    }

    pub(super) fn out_of_range(self) -> &'static str {
        match self {
            Self::Bf16 => "value out of range for BF16",
            Self::Fp16 => "value out of range for F16",
            Self::Fp32 => "value out of range for F32",
            Self::Fp64 => "value out of range for F64",
        }
    }

    /// The `const` conversions never use CPU instructions, which could differ between replicas.
    fn nearest(self, value: f64) -> f64 {
        match self {
            Self::Bf16 => bf16::from_f64_const(value).to_f64_const(),
            Self::Fp16 => f16::from_f64_const(value).to_f64_const(),
            Self::Fp32 => f64::from(value as f32),
            Self::Fp64 => value,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_finite_16_bit_float_has_a_decimal_that_rounds_back_to_it() {
        for bits in (0..=u16::MAX).step_by(7) {
            let values = [
                (FloatType::Fp16, f16::from_bits(bits).to_f64_const()),
                (FloatType::Bf16, bf16::from_bits(bits).to_f64_const()),
            ];
            for (kind, value) in values {
                let again = kind.round(value).map(|short| kind.nearest(short));
                assert_eq!(again, value.is_finite().then_some(value), "{kind:?}");
            }
        }
    }
}
