//! The 80-bit `long double` that Redis uses for INCRBYFLOAT and HINCRBYFLOAT. Produces the same text as Redis on
//! x86-64, and the same on every replica regardless of its CPU.

use rustc_apfloat::ieee::{Double, X87DoubleExtended};
use rustc_apfloat::{Float, FloatConvert, Status};

use super::float_text;

/// Redis refuses longer text.
const TEXT_BYTES_MAX: usize = 5 * 1024;

/// A binary floating point number with a 64-bit mantissa, or an infinity.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct LongDouble(X87DoubleExtended);

impl std::ops::Neg for LongDouble {
    type Output = Self;

    fn neg(self) -> Self {
        Self(-self.0)
    }
}

impl LongDouble {
    pub const ZERO: Self = Self(X87DoubleExtended::ZERO);

    /// The largest finite number.
    pub fn largest() -> Self {
        Self(X87DoubleExtended::largest())
    }

    pub fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// Reads a number with the strictness of [`super::parse_f64`].
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() >= TEXT_BYTES_MAX {
            return None;
        }
        parse_plain(text)
            .or_else(|| float_text::parse(text))
            .map(Self)
    }

    /// The sum, rounded to nearest; `None` when it is infinite or not a number: "increment would produce NaN
    /// or Infinity".
    pub fn checked_add(self, other: Self) -> Option<Self> {
        let sum = (self.0 + other.0).value;
        sum.is_finite().then_some(Self(sum))
    }

    /// Plain decimal notation with up to 17 decimal places and no trailing zeros. The crate's own `Display` is
    /// unsuitable: it counts significant digits and rounds halves up.
    pub fn to_text(self) -> String {
        const SCALE: u128 = 100_000_000_000_000_000;
        let sign = if self.0.is_negative() { "-" } else { "" };
        if self.0.is_infinite() {
            return format!("{sign}inf");
        }
        let (mantissa, exponent) = self.parts();
        if exponent >= 0 {
            return format!("{sign}{}", whole_digits(mantissa, 2, exponent as u32));
        }
        let scaled = shift_right_rounded(u128::from(mantissa) * SCALE, exponent.unsigned_abs());
        if scaled == 0 {
            return "0".into();
        }
        let text = format!("{sign}{}.{:017}", scaled / SCALE, scaled % SCALE);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }

    /// Rounded to 17 significant digits, as C's `%.17Lg` prints it.
    pub fn to_significant_text(self) -> String {
        let sign = if self.0.is_negative() { "-" } else { "" };
        match () {
            () if self.0.is_nan() => return "nan".into(),
            () if self.0.is_infinite() => return format!("{sign}inf"),
            () if self.0.is_zero() => return format!("{sign}0"),
            () => {}
        }
        let (mantissa, exponent) = self.parts();
        // 2^-n is 5^n / 10^n.
        let base = if exponent < 0 { 5 } else { 2 };
        let exact = whole_digits(mantissa, base, exponent.unsigned_abs());
        let (head, tail) = exact.split_at(exact.len().min(17));
        let (head, tail) = (head.parse::<u64>().unwrap_or(0), tail.trim_end_matches('0'));
        let rounded = head + u64::from(tail > "5" || (tail == "5" && head % 2 == 1));
        let carry = rounded.ilog10() - head.ilog10();
        let power = exact.len() as i32 - 1 + exponent.min(0) + carry as i32;
        let rounded = rounded.to_string();
        let digits = rounded.trim_end_matches('0');
        let with_point = |whole: usize| match digits.len() > whole {
            true => format!("{sign}{}.{}", &digits[..whole], &digits[whole..]),
            false => format!("{sign}{digits:0<whole$}"),
        };
        match power {
            0..17 => with_point(power as usize + 1),
            -4..0 => format!("{sign}0.{}{digits}", "0".repeat((-power - 1) as usize)),
            _ => format!("{}e{power:+03}", with_point(1)),
        }
    }

    /// The integer part, if it fits.
    pub fn truncate(self) -> Option<i64> {
        let integer = self.0.to_i128(64);
        (!integer.status.contains(Status::INVALID_OP)).then_some(integer.value as i64)
    }

    /// The mantissa, and the binary exponent of its lowest bit.
    fn parts(self) -> (u64, i32) {
        let bits = self.0.to_bits();
        (bits as u64, ((bits >> 64) as i32 & 0x7fff).max(1) - 16_446)
    }
}

/// The sum may be infinite or NaN.
impl std::ops::Add for LongDouble {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self((self.0 + other.0).value)
    }
}

impl From<i64> for LongDouble {
    fn from(integer: i64) -> Self {
        Self(X87DoubleExtended::from_i128(integer.into()).value)
    }
}

impl From<f64> for LongDouble {
    fn from(double: f64) -> Self {
        let double = Double::from_bits(double.to_bits().into());
        Self(double.convert(&mut false).value)
    }
}

/// A fast path for the plain decimals that [`LongDouble::to_text`] usually produces; `None` for any other text.
fn parse_plain(text: &[u8]) -> Option<X87DoubleExtended> {
    /// As many digits as a `u128` always holds.
    const BYTES_MAX: usize = 38;
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let point = unsigned.iter().position(|&byte| byte == b'.');
    let (whole, fraction) = match point {
        Some(at) => (&unsigned[..at], &unsigned[at + 1..]),
        None => (unsigned, &[][..]),
    };
    if unsigned.len() > BYTES_MAX || fraction.len() > 17 {
        return None;
    }
    let mut number = 0;
    for digit in whole.iter().chain(fraction) {
        let digit = digit.is_ascii_digit().then(|| digit - b'0')?;
        number = number * 10 + u128::from(digit);
    }
    if number == 0 {
        return None;
    }
    let shift = number.leading_zeros();
    let (number, divisor) = (number << shift, 10u128.pow(fraction.len() as u32));
    // The quotient has at least 71 bits, of which 64 are kept. Its lowest bit is a sticky bit for the remainder, so
    // that rounding does not mistake it for a tie.
    let quotient = (number / divisor) | u128::from(number % divisor != 0);
    let value = X87DoubleExtended::from_u128(quotient).value;
    let value = value.scalbn(-(shift as i32));
    let is_negative = text.len() > unsigned.len();
    Some(if is_negative { -value } else { value })
}

/// `mantissa * factor^exponent` in decimal digits.
fn whole_digits(mantissa: u64, factor: u64, mut exponent: u32) -> String {
    const BASE: u64 = 1_000_000_000;
    // Limbs of nine digits each, least significant first.
    let mut parts = vec![
        mantissa % BASE,
        mantissa / BASE % BASE,
        mantissa / BASE / BASE,
    ];
    while exponent > 0 {
        // Limit the step so that the carry stays below the base.
        let step = exponent.min(BASE.ilog(factor));
        exponent -= step;
        let multiplier = factor.pow(step);
        let mut carry = 0;
        for part in &mut parts {
            carry += *part * multiplier;
            *part = carry % BASE;
            carry /= BASE;
        }
        if carry > 0 {
            parts.push(carry);
        }
    }
    let digits: String = parts
        .iter()
        .rev()
        .map(|part| format!("{part:09}"))
        .collect();
    digits.trim_start_matches('0').to_owned()
}

/// `numerator / 2^shift`, rounded to nearest, ties to even; the numerator is below 2^127.
fn shift_right_rounded(numerator: u128, shift: u32) -> u128 {
    if shift > 127 {
        return 0;
    }
    let kept = numerator >> shift;
    let dropped = numerator - (kept << shift);
    let half = 1u128 << (shift - 1);
    kept + u128::from(dropped > half || (dropped == half && kept & 1 == 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What INCRBYFLOAT answers: `nan` for a text that is not a number, `inf` for a sum that is not finite.
    fn sum(a: &str, b: &str) -> String {
        let parsed = LongDouble::parse(a.as_bytes()).zip(LongDouble::parse(b.as_bytes()));
        match parsed.map(|(a, b)| a.checked_add(b)) {
            None => "nan".into(),
            Some(None) => "inf".into(),
            Some(Some(sum)) => sum.to_text(),
        }
    }

    /// Each line was answered by a Redis on x86-64.
    #[test]
    fn sums_have_the_digits_of_redis() {
        for (a, b, expected) in [
            ("10.5", "0.1", "10.6"),
            ("3.0e3", "200", "3200"),
            ("5.0e3", "0", "5000"),
            ("3200.1", "0", "3200.10000000000000009"),
            ("0.1", "0.2", "0.3"),
            ("1e17", "1", "100000000000000001"),
            ("1e30", "1", "1000000000000000000024696061952"),
            ("1", "-1", "0"),
            ("-1.5", "1.5", "0"),
            ("0", "-0.00000000000000000001", "0"),
            (
                "123456789.123456789",
                "0.000000001",
                "123456789.12345678999554366",
            ),
            ("1e-4940", "0", "0"),
            ("1e4932", "1e4932", "inf"),
            ("1e4933", "0", "nan"),
            ("1e-4960", "1", "nan"),
            ("inf", "1", "inf"),
            ("1", "-inf", "inf"),
            ("0x1p3", "1", "9"),
            ("0x1.8p-20", "0x10", "16.00000143051147461"),
            ("-0", "0", "0"),
            ("-0", "-0", "0"),
            ("1.00000000000000000001", "0", "1"),
            ("99999999999999999999", "1", "100000000000000000000"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("36893488147419103231", "0", "36893488147419103232"),
            ("36893488147419103233", "0", "36893488147419103232"),
            ("0.5e-17", "0", "0"),
            ("1.5e-17", "0", "0.00000000000000002"),
            ("2.5e-17", "0", "0.00000000000000002"),
            ("0.000000000000000005", "0", "0"),
            (" 1", "1", "nan"),
            ("1e", "1", "nan"),
            ("nan", "1", "nan"),
            (
                "-4.891099670263084e67",
                "-0x76ce87b0b125ec1d7da0p-1",
                "-48910996702630840001414041838760088225246382530956936721804075991040",
            ),
            ("3609.98", "801800.9835012455", "805410.96350124550002647"),
            (
                "-256413.28887538565",
                "-2014.93",
                "-258428.21887538565000852",
            ),
            (
                "-7.960511956521692e-45",
                "462367.43355884845",
                "462367.43355884844999082",
            ),
            (
                "262129972200332245.8323640562241",
                "8509151587420428943e3",
                "8509413717392629275136",
            ),
            (
                "-380084.1367937424",
                "2846677991095410117e-17",
                "-380055.67001383144588544",
            ),
            (
                "2040560865690702931375858471954.613",
                "1267779349581667177e-22",
                "2040560865690702931427302834176",
            ),
            (
                "-8301546538981224626e0",
                "4734772482429890300e-21",
                "-8301546538981224626",
            ),
            (
                "-0xf7b3d1ff297d0e4f2e84fcp-79",
                "-0xap33",
                "-85899346415.40484609454870224",
            ),
            ("8.47213631956101e-268", "5530.63", "5530.62999999999999989"),
            (
                "-3.123341973677947e-44",
                "200753292612652064279287757.476216827521748885",
                "200753292612652064279887872",
            ),
            (
                "572045.1592676605",
                "4012861395017210221e6",
                "4012861395017210221559808",
            ),
            (
                "4.089391480134061e-13",
                "45290784547485545.527558282357416299864984032",
                "45290784547485545.52734375",
            ),
            (
                "-1.1786316895377915e-115",
                "5917.32",
                "5917.31999999999999984",
            ),
            (
                "-0xa18061p-110",
                "202152738067569.93350",
                "202152738067569.933502197265625",
            ),
            (
                "7563266957611283554e12",
                "377710.69752231333",
                "7563266957611283553891175628800",
            ),
            ("-2.522406881396373e-264", "2.271281823721891e-203", "0"),
            (
                "-543319053747644356e-3",
                "-7617423114445346714e12",
                "-7617423114445347257387120066560",
            ),
            (
                "2.8459308353641113e78",
                "2969732915.6",
                "2845930835364111299934483014079867423209973324421000007842041725449771820253184",
            ),
            (
                "-347915.65588396776",
                "0.7884721667618262e33",
                "788472166761826199996440489492480",
            ),
        ] {
            assert_eq!(sum(a, b), expected, "{a} + {b}");
        }
    }

    #[test]
    fn a_half_goes_to_the_even_neighbour_and_what_is_more_up() {
        for (text, expected) in [
            ("9223372036854775808.5", "9223372036854775808"),
            ("9223372036854775809.5", "9223372036854775810"),
            (
                "9223372036854775808.50000000000000001",
                "9223372036854775809",
            ),
            (
                "-9223372036854775808.50000000000000001",
                "-9223372036854775809",
            ),
        ] {
            assert_eq!(sum(text, "0"), expected);
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config { failure_persistence: None, ..Default::default() })]
        #[test]
        fn no_text_and_no_sum_panics(
            a in "-?(0x)?[0-9a-f]{0,60}[.]?[0-9]{0,60}([ep]-?[0-9]{0,7})?",
            b in "-?[0-9]{1,30}([.][0-9]{0,30})?e-?[0-9]{1,4}",
        ) {
            sum(&a, &b);
        }

        #[test]
        fn plain_numbers_are_read_like_all_others(text in "-?[0-9]{1,20}[.]?[0-9]{0,17}") {
            if let Some(plain) = parse_plain(text.as_bytes()) {
                let exact = float_text::parse::<X87DoubleExtended>(text.as_bytes());
                proptest::prop_assert_eq!(Some(plain.to_bits()), exact.map(Float::to_bits));
            }
        }
    }
}
