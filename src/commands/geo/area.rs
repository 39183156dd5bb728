//! A search area: a circle, a box or a polygon around a point, and the geohash cells that cover it.

use super::polygon::Polygon;
use super::position::{degrees_of_m, north_m, radians, GeoCell, GeoPosition, Reach, STEPS_MAX};

/// Half of the earth's circumference on the map of [`super::position`], in metres.
const HALF_AROUND_M: f64 = 20_037_726.37;

#[derive(Clone, Debug)]
pub(super) enum GeoShape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
    Polygon(Polygon),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Area<'a> {
    middle: GeoPosition,
    /// In units of `unit_m`.
    shape: &'a GeoShape,
    unit_m: f64,
    /// The radius, if the shape is a circle.
    reach: Reach,
}

impl<'a> Area<'a> {
    pub fn new(middle: GeoPosition, shape: &'a GeoShape, unit_m: f64) -> Self {
        let radius = match *shape {
            GeoShape::Circle { radius } => radius,
            GeoShape::Box { .. } | GeoShape::Polygon(_) => 0.0,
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
            GeoShape::Polygon(polygon) => {
                (polygon.contains(place)).then(|| self.middle.distance_m(place))
            }
        }
    }

    /// The work of testing one point, in visited elements.
    pub fn cost(&self) -> usize {
        /// Testing this many edges takes about as long as visiting one element.
        const EDGES_LIKE_ONE: usize = 16;
        match self.shape {
            GeoShape::Polygon(polygon) => 1 + polygon.vertices.len() / EDGES_LIKE_ONE,
            _ => 1,
        }
    }

    /// The bounding box: west, south, east and north.
    fn ends(&self) -> [f64; 4] {
        let (width, height) = match self.shape {
            GeoShape::Circle { radius } => (self.unit_m * radius, self.unit_m * radius),
            GeoShape::Box { width, height } => {
                (self.unit_m * (width / 2.0), self.unit_m * (height / 2.0))
            }
            GeoShape::Polygon(polygon) => return polygon.ends(),
        };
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
        let mut reach = match *self.shape {
            GeoShape::Circle { radius } => radius,
            GeoShape::Box { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
            GeoShape::Polygon(_) => {
                let [west, south, east, north] = self.ends();
                let corners = [(west, south), (west, north), (east, south), (east, north)];
                let distances = corners.map(|(longitude, latitude)| {
                    self.middle.distance_m(GeoPosition {
                        longitude,
                        latitude,
                    })
                });
                distances.into_iter().fold(0.0, f64::max)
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
        let is_polygon = matches!(self.shape, GeoShape::Polygon(_));
        // A polygon's centroid may be nearer to a pole than any cell.
        let middle = match is_polygon {
            true => GeoPosition {
                longitude: self.middle.longitude.clamp(west, east),
                latitude: self.middle.latitude.clamp(south, north),
            },
            false => self.middle,
        };
        let mut steps = self.steps();
        let mut own = GeoCell::of(middle, steps);
        // An area centred near the edge of its cell may extend beyond the neighbouring cell.
        let is_short = |own: GeoCell| {
            own.neighbor(0, 1).latitudes().max < north
                || own.neighbor(0, -1).latitudes().min > south
                || own.neighbor(1, 0).longitudes().max < east
                || own.neighbor(-1, 0).longitudes().min > west
        };
        while steps > 1 && is_short(own) {
            steps -= 1;
            own = GeoCell::of(middle, steps);
            // Redis widens once. That may not suffice for a polygon, which can span more longitudes than its size suggests.
            if !is_polygon {
                break;
            }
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
            // Redis skips only a direct repetition.
            let is_repeated = cells.last() == Some(&cell) || is_polygon && cells.contains(&cell);
            if is_needed(columns, rows) && !is_repeated {
                cells.push(cell);
            }
        }
        cells
    }
}
