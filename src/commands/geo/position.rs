//! Positions as sorted set scores: 26 bits each of longitude and latitude, interleaved. The arithmetic follows Redis
//! operation by operation, so that scores and reported positions match to the last digit.
//!
//! Trigonometry uses the pure-Rust `libm`. The system's library may differ between nodes in the last digit, which would
//! make replicas diverge.

use std::f64::consts::PI;

pub(super) const STEPS_MAX: u32 = 26;

const EARTH_RADIUS_M: f64 = 6_372_797.560856;

/// A minimum and a maximum, in degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub min: f64,
    pub max: f64,
}

pub(super) const LONGITUDES: Bounds = Bounds {
    min: -180.0,
    max: 180.0,
};
/// The latitude range of the Web Mercator projection.
pub(super) const LATITUDES: Bounds = Bounds {
    min: -85.05112878,
    max: 85.05112878,
};
/// The latitude range of standard geohash strings.
const LATITUDES_OF_TEXT: Bounds = Bounds {
    min: -90.0,
    max: 90.0,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct GeoPosition {
    pub longitude: f64,
    pub latitude: f64,
}

impl Bounds {
    pub fn holds(self, value: f64) -> bool {
        (self.min..=self.max).contains(&value)
    }

    /// The index of the interval that contains `value` after `steps` bisections.
    fn part(self, value: f64, steps: u32) -> u32 {
        let share = (value - self.min) / (self.max - self.min);
        (share * (1u64 << steps) as f64) as u32
    }

    pub fn of_part(self, part: u32, steps: u32) -> Bounds {
        let (scale, parts) = (self.max - self.min, (1u64 << steps) as f64);
        Bounds {
            min: self.min + (f64::from(part) / parts) * scale,
            max: self.min + ((f64::from(part) + 1.0) / parts) * scale,
        }
    }

    fn middle(self, within: Bounds) -> f64 {
        ((self.min + self.max) / 2.0).clamp(within.min, within.max)
    }
}

/// Spreads a number's bits over the even bit positions.
fn spread(part: u32) -> u64 {
    let mut bits = u64::from(part);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// The reverse of [`spread`].
fn gather(mut bits: u64) -> u32 {
    bits &= 0x5555_5555_5555_5555;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}

/// A geohash cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GeoCell {
    /// Its column and row, each below 2 to the power of `steps`.
    pub x: u32,
    pub y: u32,
    pub steps: u32,
}

impl GeoCell {
    pub fn of(place: GeoPosition, steps: u32) -> Self {
        Self::within(place, LATITUDES, steps)
    }

    fn within(place: GeoPosition, latitudes: Bounds, steps: u32) -> Self {
        Self {
            x: LONGITUDES.part(place.longitude, steps),
            y: latitudes.part(place.latitude, steps),
            steps,
        }
    }

    pub fn bits(self) -> u64 {
        spread(self.y) | spread(self.x) << 1
    }

    /// The half-open range of the scores in this cell.
    pub fn scores(self) -> (u64, u64) {
        let shift = 2 * (STEPS_MAX - self.steps);
        (self.bits() << shift, (self.bits() + 1) << shift)
    }

    /// The cell at this column and row offset, wrapping around.
    pub fn neighbor(self, columns: i32, rows: i32) -> Self {
        let mask = (1u64 << self.steps) as u32 - 1;
        Self {
            x: self.x.wrapping_add_signed(columns) & mask,
            y: self.y.wrapping_add_signed(rows) & mask,
            ..self
        }
    }

    pub fn longitudes(self) -> Bounds {
        LONGITUDES.of_part(self.x, self.steps)
    }

    pub fn latitudes(self) -> Bounds {
        LATITUDES.of_part(self.y, self.steps)
    }
}

impl GeoPosition {
    /// `None` if the coordinates are out of range.
    pub fn checked(longitude: f64, latitude: f64) -> Option<Self> {
        let is_there = LONGITUDES.holds(longitude) && LATITUDES.holds(latitude);
        is_there.then_some(Self {
            longitude,
            latitude,
        })
    }

    pub fn score(self) -> u64 {
        GeoCell::of(self, STEPS_MAX).bits()
    }

    /// The centre of the cell that a score encodes.
    pub fn of_score(score: f64) -> Self {
        let bits = score as u64;
        let cell = GeoCell {
            x: gather(bits >> 1),
            y: gather(bits),
            steps: STEPS_MAX,
        };
        Self {
            longitude: cell.longitudes().middle(LONGITUDES),
            latitude: cell.latitudes().middle(LATITUDES),
        }
    }

    /// The standard 11-character geohash. The 52 bits fill only ten characters.
    pub fn text(self) -> [u8; 11] {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = GeoCell::within(self, LATITUDES_OF_TEXT, STEPS_MAX).bits();
        std::array::from_fn(|at| match at {
            10 => LETTERS[0],
            _ => LETTERS[(bits >> (52 - 5 * (at + 1)) & 31) as usize],
        })
    }

    /// The great-circle distance to another position, in metres.
    pub fn distance_m(self, other: GeoPosition) -> f64 {
        self.arc_m(other, self.half_chord(other))
    }

    fn arc_m(self, other: GeoPosition, half_chord: Option<f64>) -> f64 {
        match half_chord {
            None => north_m(self.latitude, other.latitude),
            Some(half_chord) => 2.0 * EARTH_RADIUS_M * libm::asin(half_chord),
        }
    }

    /// Like [`GeoPosition::distance_m`], but `None` beyond `most`. Cheaper checks reject positions that are clearly too
    /// far.
    pub fn distance_within(self, other: GeoPosition, most: Reach) -> Option<f64> {
        if north_m(self.latitude, other.latitude) > most.metres * WELL_BEYOND {
            return None;
        }
        let half_chord = self.half_chord(other);
        if half_chord.is_some_and(|half_chord| half_chord > most.half_chord * WELL_BEYOND) {
            return None;
        }
        let distance = self.arc_m(other, half_chord);
        (distance <= most.metres).then_some(distance)
    }

    /// Half the chord between the two points on a unit sphere; `None` if they have the same longitude.
    fn half_chord(self, other: GeoPosition) -> Option<f64> {
        let (from, to) = (radians(self.longitude), radians(other.longitude));
        let east = libm::sin((to - from) / 2.0);
        if east == 0.0 {
            return None;
        }
        let (from, to) = (radians(self.latitude), radians(other.latitude));
        let north = libm::sin((to - from) / 2.0);
        let sum = north * north + libm::cos(from) * libm::cos(to) * east * east;
        Some(sum.sqrt())
    }
}

/// A safety factor that exceeds any rounding error.
const WELL_BEYOND: f64 = 1.000_001;

/// A maximum distance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reach {
    metres: f64,
    half_chord: f64,
}

impl Reach {
    pub fn of_metres(metres: f64) -> Self {
        let angle = metres / (2.0 * EARTH_RADIUS_M);
        let half_chord = if angle < PI / 2.0 {
            libm::sin(angle)
        } else {
            1.0
        };
        Self { metres, half_chord }
    }
}

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

/// The central angle, in degrees, of an arc of this many metres.
pub(super) fn degrees_of_m(metres: f64) -> f64 {
    metres / EARTH_RADIUS_M / (PI / 180.0)
}

/// Metres between two latitudes.
pub(super) fn north_m(from: f64, to: f64) -> f64 {
    EARTH_RADIUS_M * (radians(to) - radians(from)).abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lies_within_is_told_as_by_the_distance() {
        let mut rng = ringfort_store::Rng::new(1);
        let mut draw = |bounds: Bounds| {
            let share = rng.below(1_000_000) as f64 / 1e6;
            bounds.min + share * (bounds.max - bounds.min)
        };
        for _ in 0..20_000 {
            let [from, to] = [(); 2].map(|()| GeoPosition {
                longitude: draw(LONGITUDES),
                latitude: draw(LATITUDES),
            });
            let distance = from.distance_m(to);
            for most in [distance, distance * 1.5, distance * 0.999_999_999, 1e5, 3e7] {
                let expected = (distance <= most).then_some(distance);
                assert_eq!(from.distance_within(to, Reach::of_metres(most)), expected);
            }
        }
    }

    #[test]
    fn scores_texts_and_distances_are_those_of_redis() {
        let palermo = GeoPosition::checked(13.361389, 38.115556).unwrap();
        let catania = GeoPosition::checked(15.087269, 37.502669).unwrap();
        assert_eq!(
            (palermo.score(), catania.score()),
            (3479099956230698, 3479447370796909)
        );
        let [palermo, catania] =
            [palermo, catania].map(|place| GeoPosition::of_score(place.score() as f64));
        assert_eq!(
            (&palermo.text(), &catania.text()),
            (b"sqc8b49rny0", b"sqdtr74hyu0")
        );
        assert_eq!(format!("{:.4}", palermo.distance_m(catania)), "166274.1516");
        assert_eq!(format!("{:.17}", palermo.longitude), "13.36138933897018433");
        assert!(
            GeoPosition::checked(180.1, 0.0).is_none() && GeoPosition::checked(0.0, 86.0).is_none()
        );
    }
}
