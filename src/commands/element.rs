//! Writes container elements to a reply, and checks the size of values that are traversed in full.

use ringfort_protocol::{Reply, TooLong};
use ringfort_store::listpack::Element;
use ringfort_store::ValueRef;

/// The element as a bulk string.
#[inline]
pub fn write_element(reply: &mut Reply, element: Element<'_>) {
    match element {
        Element::Bytes(bytes) => reply.bulk(bytes),
        Element::Int(value) => reply.bulk_int(value),
    }
}

/// Call this before traversing all of these values.
///
/// # Errors
/// If the work must be offloaded; see [`Reply::expect`].
pub fn expect_values<'a>(
    reply: &Reply,
    values: impl Iterator<Item = ValueRef<'a>>,
) -> Result<(), TooLong> {
    let sizes = values.map(|value| (value.elements(), value.bytes()));
    let (elements, bytes) = sizes.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    reply.expect(elements)?;
    reply.expect_bytes(bytes)
}
