//! A sum of floats without rounding errors, so that it does not depend on the order of its terms or on how they are spread over nodes.
//! It is kept as an expansion (Shewchuk, "Adaptive Precision Floating-Point Arithmetic and Fast Robust Geometric Predicates").

use bincode::{Decode, Encode};

#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct ExactSum {
    /// By increasing magnitude, and without common bits. Just one after an overflow.
    terms: Vec<f64>,
}

/// The rounded sum, and what it lacks.
fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let sum = a + b;
    let from_b = sum - a;
    (sum, (a - (sum - from_b)) + (b - from_b))
}

impl ExactSum {
    pub fn add(&mut self, mut carry: f64) {
        self.terms.retain_mut(|term| {
            (carry, *term) = two_sum(carry, *term);
            *term != 0.0 && carry.is_finite()
        });
        if !carry.is_finite() {
            self.terms.clear();
        }
        self.terms.push(carry);
    }

    pub fn add_product(&mut self, a: f64, b: f64) {
        self.add(a * b);
        self.add(a.mul_add(b, -(a * b)));
    }

    pub fn terms(&self) -> impl Iterator<Item = f64> + '_ {
        self.terms.iter().copied()
    }

    /// The nearest float.
    pub fn rounded(&self) -> f64 {
        let (mut terms, mut sum) = (self.terms.iter().rev(), 0.0);
        while let Some(term) = terms.next() {
            let error;
            (sum, error) = two_sum(sum, *term);
            if error != 0.0 {
                // If that was a tie, the smaller terms decide it.
                let is_beyond = terms.next().is_some_and(|it| it.signum() == error.signum());
                let other = sum + 2.0 * error;
                return if is_beyond && other - sum == 2.0 * error {
                    other
                } else {
                    sum
                };
            }
        }
        sum
    }
}
