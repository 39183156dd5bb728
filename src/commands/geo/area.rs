//! A search area: a circle or a box around a point, and the geohash cells that cover it.

use super::position::{degrees_of_m, north_m, radians, GeoCell, GeoPosition, Reach, STEPS_MAX};

/// Half of the earth's circumference on the map of [`super::position`], in metres.
const HALF_AROUND_M: f64 = 20_037_726.37;

#[derive(Clone, Copy, Debug)]
pub(super) enum GeoShape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Area {
    middle: GeoPosition,
    /// In units of `unit_m`.
    shape: GeoShape,
    unit_m: f64,
    /// The radius, if the shape is a circle.
    reach: Reach,
}

impl Area {
    pub fn new(middle: GeoPosition, shape: GeoShape, unit_m: f64) -> Self {
        let radius = match shape {
            GeoShape::Circle { radius } => radius,
            GeoShape::Box { .. } => 0.0,
        };
        Self {
            middle,
            shape,
            unit_m,
            reach: Reach::of_metres(radius * unit_m),
        }
    }

    /// A point's distance from the centre in metres, or `None` if it is outside the area.
    pub fn distance_m(&self, place: GeoPosition) -> Option<f64> {
        match self.shape {
            GeoShape::Circle { .. } => self.middle.distance_within(place, self.reach),
            GeoShape::Box { width, height } => {
                let (width, height) = (width * self.unit_m, height * self.unit_m);
                if north_m(place.latitude, self.middle.latitude) > height / 2.0 {
                    return None;
                }
                let neighbor = GeoPosition {
                    latitude: place.latitude,
                    ..self.middle
                };
                if place.distance_m(neighbor) > width / 2.0 {
                    return None;
                }
                Some(self.middle.distance_m(place))
            }
        }
    }

    /// Half its width and its height, in metres.
    fn halves_m(&self) -> (f64, f64) {
        match self.shape {
            GeoShape::Circle { radius } => (self.unit_m * radius, self.unit_m * radius),
            GeoShape::Box { width, height } => {
                (self.unit_m * (width / 2.0), self.unit_m * (height / 2.0))
            }
        }
    }

    /// The bounding box: west, south, east and north.
    fn ends(&self) -> [f64; 4] {
        let (width, height) = self.halves_m();
        let GeoPosition {
            longitude,
            latitude,
        } = self.middle;
        let north = degrees_of_m(height);
        // Use the edge nearer to the pole, where the same distance spans more degrees of longitude.
        let far = match latitude < 0.0 {
            true => latitude - north,
            false => latitude + north,
        };
        let east = degrees_of_m(width / libm::cos(radians(far)));
        [
            longitude - east,
            latitude - north,
            longitude + east,
            latitude + north,
        ]
    }

    /// The geohash precision, in bisection steps, at which a cell is about as large as the area.
    fn steps(&self) -> u32 {
        let mut reach = match self.shape {
            GeoShape::Circle { radius } => radius,
            GeoShape::Box { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
        } * self.unit_m;
        if reach == 0.0 {
            return STEPS_MAX;
        }
        let mut steps = 1i32;
        while reach < HALF_AROUND_M {
            reach *= 2.0;
            steps += 1;
        }
        steps -= 2;
        let latitude = self.middle.latitude.abs();
        steps -= i32::from(latitude > 66.0) + i32::from(latitude > 80.0);
        steps.clamp(1, STEPS_MAX as i32) as u32
    }

    /// The cells that cover the area, in search order.
    pub fn cells(&self) -> Vec<GeoCell> {
        let [west, south, east, north] = self.ends();
        let mut steps = self.steps();
        let mut own = GeoCell::of(self.middle, steps);
        // An area centred near the edge of its cell may extend beyond the neighbouring cell.
        let is_short = own.neighbor(0, 1).latitudes().max < north
            || own.neighbor(0, -1).latitudes().min > south
            || own.neighbor(1, 0).longitudes().max < east
            || own.neighbor(-1, 0).longitudes().min > west;
        if steps > 1 && is_short {
            steps -= 1;
            own = GeoCell::of(self.middle, steps);
        }
        let (longitudes, latitudes) = (own.longitudes(), own.latitudes());
        let is_needed = |columns: i32, rows: i32| {
            steps < 2
                || !(rows < 0 && latitudes.min < south
                    || rows > 0 && latitudes.max > north
                    || columns < 0 && longitudes.min < west
                    || columns > 0 && longitudes.max > east)
        };
        let places = [
            (0, 0),
            (0, 1),
            (0, -1),
            (1, 0),
            (-1, 0),
            (1, 1),
            (-1, 1),
            (1, -1),
            (-1, -1),
        ];
        let mut cells: Vec<GeoCell> = Vec::new();
        for (columns, rows) in places {
            let cell = own.neighbor(columns, rows);
            if is_needed(columns, rows) && cells.last() != Some(&cell) {
                cells.push(cell);
            }
        }
        cells
    }
}
