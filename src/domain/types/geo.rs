//! Places on the earth, as members of a sorted set whose scores are geohashes.
//!
//! A geohash interleaves 26 bits of the longitude with 26 bits of the latitude (Morton order). So each cell of a coarser grid is
//! one range of scores, and a search reads only the few cells around its area. The constants are those of Redis, so scores and
//! distances are equal. Its latitudes end where Web Mercator does, which is why libraries for standard geohashes do not fit.

use std::f64::consts::FRAC_PI_2;
use std::ops::{Bound, Range, RangeInclusive};

use crate::Score;

use super::sorted_set::{ScoreRange, Scored, SortedSet};

/// The radius of the earth, in meters.
const EARTH_RADIUS: f64 = 6_372_797.560_856;

/// The number of bits of each coordinate in a geohash.
const BITS: u32 = 26;
const CELLS: f64 = (1_u32 << BITS) as f64;

const LONGITUDE: Axis = Axis { max: 180.0 };
const LATITUDE: Axis = Axis { max: 85.051_128_78 };
const STANDARD_LATITUDE: Axis = Axis { max: 90.0 };

/// How many degrees a search reads beyond its area, to allow for rounding errors.
const MARGIN: f64 = 1e-6;

/// A place, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Point {
    longitude: f64,
    latitude: f64,
}

/// An area around a point, in meters.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Shape {
    /// A circle with this radius.
    Circle(f64),
    /// A box with this width and height. The width is measured at the latitude of each place.
    Box(f64, f64),
}

/// The degrees from `-max` to `max`, divided into [`CELLS`].
#[derive(Clone, Copy)]
struct Axis {
    max: f64,
}

impl Point {
    /// Creates a point. `None` if the coordinates are outside the range of a geohash.
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let is_valid = longitude.abs() <= LONGITUDE.max && latitude.abs() <= LATITUDE.max;
        is_valid.then_some(Self { longitude, latitude })
    }

    /// The middle of the cell that a score stands for. That is less than half a meter from the point that was stored.
    pub fn of_score(score: Score) -> Self {
        let hash = hash_of(score);
        Self {
            longitude: LONGITUDE.middle(even_bits(hash >> 1)),
            latitude: LATITUDE.middle(even_bits(hash)),
        }
    }

    /// The longitude and the latitude.
    pub const fn degrees(self) -> [f64; 2] {
        [self.longitude, self.latitude]
    }

    /// The geohash that is its score.
    pub fn hash(self) -> u64 {
        interleave(LONGITUDE.cell(self.longitude), LATITUDE.cell(self.latitude))
    }

    /// Its standard geohash of 11 characters. The last one is always `0`, because a score has too few bits for it.
    pub fn text(self) -> Vec<u8> {
        let hash =
            interleave(LONGITUDE.cell(self.longitude), STANDARD_LATITUDE.cell(self.latitude));
        let digits = (1..=10).map(|place| (hash >> (2 * BITS - 5 * place) & 31) as usize);
        let alphabet = b"0123456789bcdefghjkmnpqrstuvwxyz";
        digits.chain([0]).filter_map(|digit| alphabet.get(digit).copied()).collect()
    }

    /// The distance to another point in meters, by the haversine formula.
    pub fn distance(self, other: Self) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let north = ((to - from) / 2.0).sin();
        let east = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        let haversine = north * north + from.cos() * to.cos() * east * east;
        2.0 * EARTH_RADIUS * haversine.sqrt().min(1.0).asin()
    }
}

impl Shape {
    /// The members in this area, each with its distance from the center in meters.
    pub fn search(self, center: Point, set: &SortedSet) -> impl Iterator<Item = (Scored<'_>, f64)> {
        let near = self.cells(center).into_iter().flat_map(|hashes| {
            let (from, to) = (score_of(hashes.start), score_of(hashes.end));
            set.range(set.ranks(ScoreRange::Scores(Bound::Included(from), Bound::Excluded(to))))
        });
        near.filter_map(move |member| {
            Some((member, self.distance_within(center, Point::of_score(member.1))?))
        })
    }

    /// The distance of a point from the center. `None` if the point is outside the area.
    fn distance_within(self, center: Point, point: Point) -> Option<f64> {
        let distance = center.distance(point);
        let is_inside = match self {
            Self::Circle(radius) => distance <= radius,
            Self::Box(width, height) => {
                let corner = Point { longitude: center.longitude, latitude: point.latitude };
                center.distance(corner) <= height / 2.0 && point.distance(corner) <= width / 2.0
            }
        };
        is_inside.then_some(distance)
    }

    /// How many degrees of longitude and of latitude the area extends from its center.
    fn reach(self, center: Point) -> [f64; 2] {
        let latitude = center.latitude.abs().to_radians();
        // The longitudes that an arc spans at a latitude. Near 1, the arcsine magnifies rounding errors.
        let span =
            |arc: f64, at: f64| (arc.min(FRAC_PI_2).sin() / at.cos() + 1e-12).min(1.0).asin();
        let radians = match self {
            Self::Circle(radius) => {
                let arc = radius / EARTH_RADIUS;
                let has_pole = latitude + arc >= FRAC_PI_2;
                [span(arc, latitude) * if has_pole { 2.0 } else { 1.0 }, arc]
            }
            Self::Box(width, height) => {
                let north = height / 2.0 / EARTH_RADIUS;
                let farthest = (latitude + north).min(LATITUDE.max.to_radians());
                [2.0 * span(width / 4.0 / EARTH_RADIUS, farthest), north]
            }
        };
        radians.map(|it| it.to_degrees() + MARGIN)
    }

    /// The geohash ranges of a few cells that cover the area. The cell of the center comes first, since it is the most
    /// likely to have matches.
    fn cells(self, center: Point) -> Vec<Range<u64>> {
        let [east, north] = self.reach(center);
        // The finest grid whose cells are at least half as large as the area.
        let wanted = (east / LONGITUDE.max).max(north / LATITUDE.max) / 2.0 * CELLS;
        let shift = (0..BITS).find(|shift| f64::from(1_u32 << shift) >= wanted).unwrap_or(BITS - 1);
        let mut cells = Vec::new();
        // The area may cross the date line.
        let columns = [-360.0, 0.0, 360.0]
            .into_iter()
            .filter_map(|turn| LONGITUDE.cells_around(center.longitude + turn, east, shift));
        for column in columns.flatten() {
            let rows = LATITUDE.cells_around(center.latitude, north, shift).into_iter().flatten();
            cells.extend(rows.map(|row| interleave(column, row)));
        }
        let first = center.hash() >> (2 * shift);
        cells.sort_unstable_by_key(|cell| (*cell != first, *cell));
        cells.dedup();
        cells.into_iter().map(|cell| cell << (2 * shift)..(cell + 1) << (2 * shift)).collect()
    }
}

impl Axis {
    /// The index of the cell that contains a coordinate. `max` itself falls into one extra cell.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it rounds down")]
    fn cell(self, degrees: f64) -> u32 {
        ((degrees.clamp(-self.max, self.max) + self.max) / (2.0 * self.max) * CELLS) as u32
    }

    fn middle(self, cell: u32) -> f64 {
        let edge = |cell: f64| cell / CELLS * (2.0 * self.max) - self.max;
        edge(cell.into()).midpoint(edge(f64::from(cell) + 1.0)).min(self.max)
    }

    /// The cells within `reach` degrees, in a grid with `shift` fewer bits. `None` if there are none.
    fn cells_around(self, degrees: f64, reach: f64, shift: u32) -> Option<RangeInclusive<u32>> {
        (degrees.abs() - reach <= self.max)
            .then(|| self.cell(degrees - reach) >> shift..=self.cell(degrees + reach) >> shift)
    }
}

/// The geohash that a score stands for.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "any score is a place")]
pub const fn hash_of(score: Score) -> u64 {
    score.as_f64() as u64
}

#[expect(clippy::cast_precision_loss, reason = "only hashes on the date line have over 53 bits")]
fn score_of(hash: u64) -> Score {
    Score::new(hash as f64).unwrap_or(Score::MIN)
}

fn interleave(odd: u32, even: u32) -> u64 {
    let spread = |bits: u32| (0..32).fold(0, |all, at| all | u64::from(bits >> at & 1) << (2 * at));
    spread(odd) << 1 | spread(even)
}

fn even_bits(hash: u64) -> u32 {
    (0..32).fold(0, |all, at| all | u32::from(hash >> (2 * at) & 1 == 1) << at)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(longitude: f64, latitude: f64) -> Point {
        Point::of_score(score_of(Point::new(longitude, latitude).unwrap().hash()))
    }

    #[test]
    fn geohashes_and_distances_match_redis_manual() {
        let (palermo, catania) = (stored(13.361_389, 38.115_556), stored(15.087_269, 37.502_669));
        assert_eq!(
            (palermo.hash(), palermo.text()),
            (3_479_099_956_230_698, b"sqc8b49rny0".into())
        );
        let degrees = palermo.degrees().map(|it| format!("{it:.17}"));
        assert_eq!(degrees, ["13.36138933897018433", "38.11555639549629859"]);
        assert_eq!(format!("{:.4}", palermo.distance(catania)), "166274.1516");
        assert_eq!([Point::new(-180.1, 0.0), Point::new(0.0, 85.06)], [None, None]);
    }

    #[test]
    fn a_few_cells_cover_an_area_also_at_the_poles_and_the_date_line() {
        let longitudes = [-180.0, -179.999, -100.0, -0.001, 0.0, 44.0, 46.0, 179.9, 180.0];
        let latitudes = [-LATITUDE.max, -70.0, -0.001, 0.0, 42.0, 43.0, 85.0, LATITUDE.max];
        let points = longitudes.map(|x| latitudes.map(|y| stored(x, y))).concat();
        for (center, point) in points.iter().flat_map(|a| points.iter().map(move |b| (*a, *b))) {
            let corner = Point { longitude: center.longitude, ..point };
            let (east, north) = (point.distance(corner), center.distance(corner));
            // The point is on the edge of both.
            for shape in
                [Shape::Circle(center.distance(point)), Shape::Box(2.0 * east, 2.0 * north)]
            {
                let cells = shape.cells(center);
                let covering = cells.iter().filter(|cell| cell.contains(&point.hash())).count();
                assert!(covering == 1 && cells.len() <= 12, "{center:?} {point:?} {shape:?}");
                assert!(shape.distance_within(center, point).is_some());
            }
            for smaller in [Shape::Box(1.99 * east - 0.1, 1e9), Shape::Box(1e9, 1.99 * north - 0.1)]
            {
                assert_eq!(smaller.distance_within(center, point), None);
            }
        }
    }
}
