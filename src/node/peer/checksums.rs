//! Computes the checksums of outgoing frames. A large log entry goes to several followers in one turn, and is read only once.

use bytes::Bytes;
use crc32fast::Hasher;

/// Combining two checksums takes as long as reading about half of this.
const REMEMBERED_BYTES_MIN: usize = 16 << 10;
const REMEMBERED_PIECES_MAX: usize = 16;

/// The latest large pieces. Holding them keeps their addresses from being reused, so this must not outlive a turn.
#[derive(Default)]
pub(super) struct Checksums(Vec<(Bytes, Hasher)>);

impl Checksums {
    /// The CRC-32 of the concatenated pieces.
    pub fn of(&mut self, pieces: &[Bytes]) -> u32 {
        let mut sum = Hasher::new();
        for piece in pieces {
            match piece.len() < REMEMBERED_BYTES_MIN {
                true => sum.update(piece),
                false => sum.combine(self.of_large(piece)),
            }
        }
        sum.finalize()
    }

    fn of_large(&mut self, piece: &Bytes) -> &Hasher {
        let known = (self.0.iter()).position(|it| std::ptr::eq(&it.0[..], &piece[..]));
        let at = known.unwrap_or_else(|| {
            if self.0.len() == REMEMBERED_PIECES_MAX {
                self.0.remove(0);
            }
            let mut sum = Hasher::new();
            sum.update(piece);
            self.0.push((piece.clone(), sum));
            self.0.len() - 1
        });
        &self.0[at].1
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remembered_piece_gives_the_checksum_of_the_whole_frame() {
        let long = Bytes::from_iter((0..100_000u32).map(|it| (it % 251) as u8));
        let mut checksums = Checksums::default();
        for number in 0..2 * REMEMBERED_PIECES_MAX {
            let other = long.slice(..long.len() - number);
            let pieces = [vec![1; number].into(), long.clone(), "x".into(), other];
            assert_eq!(checksums.of(&pieces), crc32fast::hash(&pieces.concat()));
        }
        assert_eq!(checksums.0.len(), REMEMBERED_PIECES_MAX);
    }
}
