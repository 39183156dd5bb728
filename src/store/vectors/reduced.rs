//! Dimension reduction. Each output component is a signed sum of all input components, with the same signs on every
//! node.

/// The first `wanted` components of the vector's Walsh-Hadamard transform, scaled as Redis does it.
pub fn reduced(vector: &[f32], wanted: usize) -> Vec<f32> {
    let mut sums = vector.to_vec();
    sums.resize(vector.len().next_power_of_two(), 0.0);
    let mut half = 1;
    while half < sums.len() {
        for pair in sums.chunks_exact_mut(2 * half) {
            let (low, high) = pair.split_at_mut(half);
            for (low, high) in low.iter_mut().zip(high) {
                (*low, *high) = (*low + *high, *low - *high);
            }
        }
        half *= 2;
    }
    let scale = scale(vector.len());
    sums[..wanted].iter().map(|sum| sum * scale).collect()
}

fn scale(given: usize) -> f32 {
    (1.0 / (given as f64).sqrt()) as f32
}

/// The equivalent projection matrix that Redis uses, row by row: the scaled signs of the sums.
pub fn matrix(given: usize, wanted: usize) -> impl Iterator<Item = f32> {
    let scale = scale(given);
    let is_added = |row: usize, column: usize| (row & column).count_ones().is_multiple_of(2);
    let sign = move |row, column| if is_added(row, column) { scale } else { -scale };
    (0..wanted).flat_map(move |row| (0..given).map(move |column| sign(row, column)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sums_are_those_of_the_matrix() {
        for (given, wanted) in [(1, 1), (3, 2), (4, 4), (300, 100)] {
            let vector: Vec<f32> = (0..given).map(|at| (at as f32).sin()).collect();
            let matrix: Vec<f32> = matrix(given, wanted).collect();
            let rows = matrix.chunks(given);
            for (row, sum) in rows.zip(reduced(&vector, wanted)) {
                let wanted: f32 = row.iter().zip(&vector).map(|(a, b)| a * b).sum();
                assert!((sum - wanted).abs() < 1e-5, "{sum} for {wanted}");
            }
        }
    }
}
