//! A polygon on the map of longitudes and latitudes, as GEOSEARCH's BYPOLYGON defines it. Its edges are straight on that
//! map, so none crosses the antimeridian.

use super::position::{radians, GeoPosition};

#[derive(Clone, Debug)]
pub(super) struct Polygon {
    /// The last one is joined to the first.
    pub vertices: Vec<GeoPosition>,
}

impl Polygon {
    /// The point from which distances are measured: the direction of the sum of the vertices as vectors from the earth's
    /// centre.
    pub fn centroid(&self) -> GeoPosition {
        let [mut x, mut y, mut z] = [0.0; 3];
        for vertex in &self.vertices {
            let (east, north) = (radians(vertex.longitude), radians(vertex.latitude));
            x += libm::cos(north) * libm::cos(east);
            y += libm::cos(north) * libm::sin(east);
            z += libm::sin(north);
        }
        GeoPosition {
            longitude: libm::atan2(y, x) / radians(1.0),
            latitude: libm::atan2(z, (x * x + y * y).sqrt()) / radians(1.0),
        }
    }

    /// The bounding box: west, south, east and north.
    pub fn ends(&self) -> [f64; 4] {
        let none = [f64::MAX, f64::MAX, f64::MIN, f64::MIN];
        (self.vertices.iter()).fold(none, |[west, south, east, north], it| {
            let (x, y) = (it.longitude, it.latitude);
            [west.min(x), south.min(y), east.max(x), north.max(y)]
        })
    }

    /// The even-odd rule: a point is inside if a ray from it to the east crosses an odd number of edges.
    pub fn contains(&self, point: GeoPosition) -> bool {
        let previous = self.vertices.last().into_iter().chain(&self.vertices);
        let crossed = self.vertices.iter().zip(previous).filter(|(from, to)| {
            let (width, height) = (to.longitude - from.longitude, to.latitude - from.latitude);
            let rise = point.latitude - from.latitude;
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < width * rise / height + from.longitude
        });
        crossed.count() % 2 == 1
    }
}
