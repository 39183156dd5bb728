//! Group ids in transaction records and steps. An id is a u16, or `0xFFFD` followed by a u32, all little-endian. That is
//! the encoding of `ringfort_cluster::wide`, which the store does not depend on.

const ESCAPE: u16 = 0xFFFD;

/// The 16-bit words of these ids.
pub fn words(ids: &[u32]) -> impl Iterator<Item = [u8; 2]> + '_ {
    let words = ids.iter().flat_map(|&id| match u16::try_from(id) {
        Ok(id) if id != ESCAPE => [id, 0, 0].into_iter().take(1),
        _ => [ESCAPE, id as u16, (id >> 16) as u16].into_iter().take(3),
    });
    words.map(u16::to_le_bytes)
}

/// Takes the first id. `None` if it is truncated.
pub fn take(bytes: &mut &[u8]) -> Option<u32> {
    let mut word = || Some(u16::from_le_bytes(bytes.split_off(..2)?.try_into().ok()?));
    match word()? {
        ESCAPE => Some(u32::from(word()?) | u32::from(word()?) << 16),
        id => Some(id.into()),
    }
}

/// All ids in these bytes.
pub fn read(mut bytes: &[u8]) -> impl Iterator<Item = u32> + '_ {
    std::iter::from_fn(move || take(&mut bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_id_that_does_not_fit_is_escaped() {
        let ids = [7, 0x1_0002, 0xFFFF];
        let bytes = Vec::from_iter(words(&ids).flatten());
        assert_eq!(bytes, [7, 0, 0xFD, 0xFF, 2, 0, 1, 0, 0xFF, 0xFF]);
        assert!(read(&bytes).eq(ids));
    }
}
