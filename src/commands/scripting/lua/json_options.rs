//! The settings of `cjson`. They are reset to their defaults before each script.

/// The hard limit on nesting, whatever a script configures: each level uses native stack space.
pub(crate) const DEPTH_MAX: u32 = 1_000;

/// The cjson settings. They apply to one script run, so that no script depends on earlier ones.
#[derive(Clone, Copy, Debug)]
pub struct JsonOptions {
    /// Encode an excessively sparse array as an object instead of failing.
    pub(crate) sparse_convert: bool,
    /// The maximum ratio of an array's length to its number of elements; 0 means no limit.
    pub(crate) sparse_ratio: u32,
    /// Arrays up to this length never count as sparse.
    pub(crate) sparse_safe: u32,
    pub(crate) encode_depth_max: u32,
    pub(crate) decode_depth_max: u32,
    /// The significant digits of a number.
    pub(crate) precision: u32,
    pub(crate) encode_invalid: Invalid,
    pub(crate) decode_invalid: bool,
    /// Has no effect: the buffer is always reused.
    pub(crate) keep_buffer: bool,
}

impl Default for JsonOptions {
    fn default() -> Self {
        Self {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: DEPTH_MAX,
            decode_depth_max: DEPTH_MAX,
            precision: 14,
            encode_invalid: Invalid::Refused,
            decode_invalid: true,
            keep_buffer: true,
        }
    }
}

/// How to encode numbers that JSON cannot represent (NaN and infinity).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    Refused,
    Written,
    Null,
}
