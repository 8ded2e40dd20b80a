//! The area of `GEOSEARCH … BYPOLYGON`. As in Valkey, its edges are straight on a flat map of longitudes and latitudes.

// Not the platform's functions: replicas on different platforms must compute the same distances.
use libm::{atan2, cos, sin};

use super::point;
use super::point::{EARTH_RADIUS, Point};
use crate::commands::args::{Args, parse_i64};
use quorate_base::Reply;

/// Each member near the polygon is compared with each edge, while the shard does nothing else.
const VERTICES_MAX: usize = 10_000;

/// The vertices, at least three.
#[derive(Debug, Clone)]
pub(super) struct Polygon(Vec<Point>);

impl Polygon {
    /// Parses `count longitude latitude …`.
    pub(super) fn parse(a: &mut Args<'_>) -> Result<Polygon, Reply> {
        let count = parse_i64(a.value()?).ok_or_else(|| Reply::err("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).unwrap_or(0);
        if count < 3 || count > a.remaining() / 2 {
            return Err(Reply::err(
                "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices",
            ));
        }
        if count > VERTICES_MAX {
            return Err(Reply::err(format!(
                "ERR GEOSEARCH BYPOLYGON may have at most {VERTICES_MAX} vertices"
            )));
        }
        let vertices = (0..count).map(|_| point(a.next()?, a.next()?));
        vertices.collect::<Result<_, _>>().map(Polygon)
    }

    /// The point from which distances are measured: the mean direction of the vertices, seen from the center of the earth.
    pub(super) fn center(&self) -> Point {
        let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
        for vertex in &self.0 {
            let (longitude, latitude) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            x += cos(latitude) * cos(longitude);
            y += cos(latitude) * sin(longitude);
            z += sin(latitude);
        }
        Point {
            longitude: atan2(y, x).to_degrees(),
            latitude: atan2(z, (x * x + y * y).sqrt()).to_degrees(),
        }
    }

    /// Metres from `center` within which the whole polygon lies: no way is longer than that along a meridian and then the equator.
    pub(super) fn reach(&self, center: Point) -> f64 {
        let degrees =
            |at: &Point| (at.longitude - center.longitude).abs() + (at.latitude - center.latitude).abs();
        EARTH_RADIUS * self.0.iter().map(degrees).fold(0.0, f64::max).to_radians()
    }

    /// Whether a line from the point to the east crosses an odd number of edges.
    pub(super) fn contains(&self, point: Point) -> bool {
        let crosses = |(from, to): &(&Point, &Point)| {
            let part = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + part * (to.longitude - from.longitude)
        };
        let edges = self.0.iter().zip(self.0.iter().cycle().skip(1));
        edges.filter(crosses).count() % 2 == 1
    }
}
