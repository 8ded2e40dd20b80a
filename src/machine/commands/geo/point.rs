//! Positions on a sphere, and their scores in sorted sets: numbers of 52 bits, in which those of latitude and longitude
//! alternate. As in Redis, all positions in one square of the map thereby have a common prefix.

// Not the platform's functions: replicas on different platforms must compute the same distances.
use libm::{asin, cos, sin};

use quorate_base::Reply;

/// In metres, as in Redis.
pub(super) const EARTH_RADIUS: f64 = 6_372_797.560_856;
pub(crate) const LONGITUDE_MAX: f64 = 180.0;
/// The limit of Web Mercator (EPSG:3857).
pub(crate) const LATITUDE_MAX: f64 = 85.051_128_78;
/// Number of bits for each of the two coordinates.
pub(crate) const STEPS: u32 = 26;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

/// The mask at `n` has groups of 2^n ones and as many zeros in turns.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Inserts a zero in front of each bit of a number.
fn spread(number: u32) -> u64 {
    let halve = |bits: u64, n: usize| (bits | (bits << (1_u32 << n))) & GROUPS[n];
    (0..5).rev().fold(u64::from(number), halve)
}

/// The inverse of [`spread`]: drops every other bit.
fn gather(bits: u64) -> u32 {
    let join = |bits: u64, n: usize| (bits | (bits >> (1_u32 << n))) & GROUPS[n + 1];
    (0..5).fold(bits & GROUPS[0], join) as u32
}

/// The number of the cell that contains a coordinate, if the range from -`most` to `most` has 2^`steps` cells.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "within 0 and 2^26, and cut as Redis does"
)]
fn cell(at: f64, most: f64, steps: u32) -> u32 {
    let cells = f64::from(1_u32 << steps);
    (((at + most) / (2.0 * most)) * cells) as u32
}

/// Alternates the bits of two cells.
pub(crate) fn interleaved(longitude: u32, latitude: u32) -> u64 {
    spread(latitude) | spread(longitude) << 1
}

/// The coordinate in the middle of a cell.
fn middle(cell: u32, most: f64) -> f64 {
    let cells = f64::from(1_u32 << STEPS);
    let edge = |cell: f64| -most + (cell / cells) * (2.0 * most);
    let middle = f64::midpoint(edge(f64::from(cell)), edge(f64::from(cell) + 1.0));
    middle.clamp(-most, most)
}

impl Point {
    /// # Errors
    /// The position is not on the map.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Result<Point, Reply> {
        let on_map = longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX;
        let point = Point { longitude, latitude };
        on_map.then_some(point).ok_or_else(|| {
            Reply::err(format!(
                "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            ))
        })
    }

    fn bits(self, latitude_max: f64) -> u64 {
        let longitude = cell(self.longitude, LONGITUDE_MAX, STEPS);
        interleaved(longitude, cell(self.latitude, latitude_max, STEPS))
    }

    pub(crate) fn score(self) -> u64 {
        self.bits(LATITUDE_MAX)
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "what is no place is some place, as in Redis"
    )]
    pub(crate) fn of_score(score: f64) -> Point {
        let bits = score as u64;
        Point {
            longitude: middle(gather(bits >> 1) & ((1 << STEPS) - 1), LONGITUDE_MAX),
            latitude: middle(gather(bits) & ((1 << STEPS) - 1), LATITUDE_MAX),
        }
    }

    /// The standard geohash of eleven letters. Unlike in scores, latitudes go up to the poles.
    pub(crate) fn letters(self) -> String {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = self.bits(90.0);
        let letter = |n: u32| {
            // Only two bits are left for the last letter, which Redis always replies as `0`.
            let five = if n == 10 {
                0
            } else {
                bits >> (52 - (n + 1) * 5) & 31
            };
            char::from(ALPHABET[usize::try_from(five).unwrap_or(0)])
        };
        (0..11).map(letter).collect()
    }

    /// In metres, by the haversine formula.
    pub(crate) fn distance(self, other: Point) -> f64 {
        let v = sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        if v == 0.0 {
            return self.distance_north(other);
        }
        let (here, there) = (self.latitude.to_radians(), other.latitude.to_radians());
        let u = sin((there - here) / 2.0);
        let a = u * u + cos(here) * cos(there) * v * v;
        2.0 * EARTH_RADIUS * asin(a.sqrt())
    }

    /// The distance along a meridian, in metres.
    pub(crate) fn distance_north(self, other: Point) -> f64 {
        EARTH_RADIUS * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }

    /// Ranges of scores that contain all positions within `metres`. They are the smallest squares of which a few are enough.
    pub(crate) fn scores_around(self, metres: f64) -> Vec<(u64, u64)> {
        let angle = metres / EARTH_RADIUS;
        let north = angle.to_degrees();
        let lean = sin(angle) / cos(self.latitude.to_radians());
        let over_pole = self.latitude.abs() + north >= 90.0 || lean >= 1.0;
        let east = if over_pole {
            LONGITUDE_MAX
        } else {
            asin(lean).to_degrees()
        };
        // Slightly more, to make up for rounding errors.
        let (north, east) = (north * 1.000_001 + 1e-6, east * 1.000_001 + 1e-6);
        let fits = |steps: &u32| {
            let cells = f64::from(1_u32 << steps);
            2.0 * east <= 2.0 * 2.0 * LONGITUDE_MAX / cells && 2.0 * north <= 2.0 * 2.0 * LATITUDE_MAX / cells
        };
        let steps = (1..=STEPS).rev().find(fits).unwrap_or(1);
        let shift = 2 * (STEPS - steps);
        let mut squares = Vec::new();
        let last = (1_u32 << steps) - 1;
        let lowest = (self.latitude - north).max(-LATITUDE_MAX);
        let highest = (self.latitude + north).min(LATITUDE_MAX);
        let rows = cell(lowest, LATITUDE_MAX, steps)..=cell(highest, LATITUDE_MAX, steps).min(last);
        for latitude in rows {
            for longitude in columns(self.longitude, east, steps, last) {
                let bits = interleaved(longitude, latitude);
                squares.push((bits << shift, (bits + 1) << shift));
            }
        }
        squares.sort_unstable();
        squares.dedup();
        squares
    }
}

/// The columns of squares from west to east of a longitude, beyond the meridian of 180 degrees if necessary.
fn columns(longitude: f64, east: f64, steps: u32, last: u32) -> Vec<u32> {
    if east >= LONGITUDE_MAX {
        return (0..=last).collect();
    }
    let around = |at: f64| {
        let at = if at > LONGITUDE_MAX {
            at - 2.0 * LONGITUDE_MAX
        } else if at < -LONGITUDE_MAX {
            at + 2.0 * LONGITUDE_MAX
        } else {
            at
        };
        cell(at, LONGITUDE_MAX, steps).min(last)
    };
    let (first, end) = (around(longitude - east), around(longitude + east));
    if first <= end {
        (first..=end).collect()
    } else {
        (first..=last).chain(0..=end).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn squares_contain_all_positions_within_a_radius_even_at_the_edges_of_the_map() {
        let mut state = 7_u64;
        let mut unit = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            f64::from((state >> 33) as u32) / f64::from(u32::MAX >> 1)
        };
        let mut within = 0;
        for n in 0..60_000 {
            let metres = 10_f64.powf(1.0 + 6.3 * unit());
            let edge = if n % 3 == 0 { 0.999 } else { 0.0 };
            let center = Point {
                longitude: (edge + (1.0 - edge) * (2.0 * unit() - 1.0)) * LONGITUDE_MAX,
                latitude: (2.0 * unit() - 1.0) * LATITUDE_MAX,
            };
            let reach = (metres / 100_000.0).min(60.0);
            let far = center.longitude + (2.0 * unit() - 1.0) * reach * 3.0;
            let other = Point {
                longitude: if far > 180.0 {
                    far - 360.0
                } else if far < -180.0 {
                    far + 360.0
                } else {
                    far
                },
                latitude: (center.latitude + (2.0 * unit() - 1.0) * reach).clamp(-LATITUDE_MAX, LATITUDE_MAX),
            };
            let other = Point::of_score(other.score() as f64);
            let squares = center.scores_around(metres);
            assert!(squares.len() <= 16, "{} squares for {metres} m", squares.len());
            if center.distance(other) <= metres {
                within += 1;
                let score = other.score();
                assert!(
                    squares.iter().any(|(from, to)| (*from..*to).contains(&score)),
                    "{other:?} is within {metres} m of {center:?}"
                );
            }
        }
        assert!(within > 5000, "{within} were within");
    }
}
