//! The `GEO` commands. Their keys are sorted sets, whose scores are [geohashes](lally_domain::types::geo).

use lally_domain::types::geo::{Point, Shape, hash_of};
use lally_domain::types::list::End;
use lally_domain::types::sorted_set::{Scored, SortedSet, select};
use lally_domain::{Collection, KeyType, Score};

use crate::execution::context::{CommandResult, Context, float, integer, is};
use crate::protocol::numbers::parse_float;
use crate::protocol::reply::{CommandError, Reply};

use super::sorted_sets;

/// The arguments of `GEOSEARCH`, `GEORADIUS` and their relatives.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
struct Search<'a> {
    /// The center of the search, unless `member` gives it.
    point: Option<Point>,
    member: Option<&'a [u8]>,
    /// The search area, and the length of its unit in meters.
    shape: Option<(Shape, f64)>,
    /// The sort order. `Left` puts the nearest match first.
    first: Option<End>,
    count: Option<usize>,
    /// Whether `ANY` was given: any matches may be returned, not only the nearest.
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    store: Option<&'a [u8]>,
    stores_distance: bool,
}

impl<'a> Search<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Self, CommandError> {
        let (mut parsed, name) = (Self::default(), args[0].to_ascii_lowercase());
        let is_search = name.starts_with(b"geosearch");
        let options = match (name.strip_suffix(b"_ro").unwrap_or(&name), args) {
            (b"georadius", [_, _, x, y, radius, unit, options @ ..]) => {
                (parsed.point, parsed.shape) = (Some(point(x, y)?), Some(circle(radius, unit)?));
                options
            }
            (b"georadiusbymember", [_, _, member, radius, unit, options @ ..]) => {
                (parsed.member, parsed.shape) = (Some(*member), Some(circle(radius, unit)?));
                options
            }
            (b"geosearchstore", [_, destination, _, options @ ..]) => {
                parsed.store = Some(destination);
                options
            }
            (b"geosearch", [_, _, options @ ..]) => options,
            _ => return Err(CommandError::SYNTAX),
        };
        let mut words = options.iter().copied();
        while let Some(word) = words.next() {
            let mut next = || words.next().ok_or(CommandError::SYNTAX);
            match word.to_ascii_uppercase().as_slice() {
                b"WITHDIST" => parsed.with_distance = true,
                b"WITHHASH" => parsed.with_hash = true,
                b"WITHCOORD" => parsed.with_point = true,
                b"ANY" => parsed.takes_any = true,
                b"ASC" => parsed.first = Some(End::Left),
                b"DESC" => parsed.first = Some(End::Right),
                b"COUNT" => {
                    let count = usize::try_from(integer(next()?)?).ok().filter(|it| *it > 0);
                    parsed.count = Some(count.ok_or(CommandError::new("ERR COUNT must be > 0"))?);
                }
                b"STORE" | b"STOREDIST" if !is_search && !name.ends_with(b"_ro") => {
                    (parsed.store, parsed.stores_distance) = (Some(next()?), is(word, "STOREDIST"));
                }
                _ if !is_search => return Err(CommandError::SYNTAX),
                b"STOREDIST" if parsed.store.is_some() => parsed.stores_distance = true,
                b"FROMMEMBER" if parsed.point.is_none() => parsed.member = Some(next()?),
                b"FROMLONLAT" if parsed.member.is_none() => {
                    parsed.point = Some(point(next()?, next()?)?);
                }
                b"BYRADIUS" if !matches!(parsed.shape, Some((Shape::Box(..), _))) => {
                    parsed.shape = Some(circle(next()?, next()?)?);
                }
                b"BYBOX" if !matches!(parsed.shape, Some((Shape::Circle(_), _))) => {
                    parsed.shape = Some(rectangle(next()?, next()?, next()?)?);
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        parsed.check(&String::from_utf8_lossy(args[0]), is_search).map(|()| parsed)
    }

    /// Fails if the options are incompatible or incomplete.
    fn check(&self, name: &str, is_search: bool) -> CommandResult {
        let text = if self.store.is_some() && self.details() > 0 {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if self.point.is_none() && self.member.is_none() {
            format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
        } else if self.shape.is_none() {
            format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
        } else if self.takes_any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(text.into())
    }

    /// The number of extra fields (distance, hash, coordinates) that the reply has for each member.
    fn details(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_point].map(usize::from).iter().sum()
    }

    /// The matches, each with its distance in the unit of the search.
    fn find<'s>(&self, set: &'s SortedSet) -> Result<Vec<(Scored<'s>, Score)>, CommandError> {
        let Some((shape, unit)) = self.shape.filter(|_| !set.is_empty()) else {
            return Ok(Vec::new());
        };
        let center = self.point.or_else(|| Some(Point::of_score(set.rank(self.member?)?.1)));
        let center =
            center.ok_or(CommandError::new("ERR could not decode requested zset member"))?;
        let count = self.count.unwrap_or(usize::MAX);
        let found = shape
            .search(center, set)
            .filter_map(|(member, meters)| Some((member, Score::new(meters / unit)?)))
            .take(if self.takes_any { count } else { usize::MAX });
        let wants_nearest = self.count.is_some() && !self.takes_any;
        Ok(match self.first.or(wants_nearest.then_some(End::Left)) {
            Some(first) => select(found.map(|it| (it.1, it)), first, 0..count),
            None => found.collect(),
        })
    }
}

pub(crate) fn geoadd(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let is_option = |word: &[u8]| ["NX", "XX", "CH"].iter().any(|option| is(word, option));
    let (head, places) =
        args.split_at(2 + args[2..].iter().take_while(|word| is_option(word)).count());
    let has = |option| head[2..].iter().any(|word| is(word, option));
    if !places.len().is_multiple_of(3) || (has("NX") && has("XX")) {
        return Err(CommandError::SYNTAX);
    }
    let mut scored = Vec::with_capacity(places.len() / 3);
    for place in places.chunks_exact(3) {
        scored.push((point(place[0], place[1])?.hash().to_string(), place[2]));
    }
    let pairs = scored.iter().flat_map(|(score, member)| [score.as_bytes(), member]);
    sorted_sets::zadd(ctx, &head.iter().copied().chain(pairs).collect::<Vec<_>>())
}

/// `GEOPOS` and `GEOHASH`.
pub(crate) fn geopos(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let members = ctx.collection(&ctx.key(args[1])?, KeyType::SortedSet)?;
    ctx.reply.array(args.len() - 2);
    for name in &args[2..] {
        match point_of(&members, name) {
            found if is(args[0], "geohash") => ctx.reply.optional(found.map(Point::text)),
            Some(point) => push_point(&mut ctx.reply, point),
            None => ctx.reply.null_array(),
        }
    }
    Ok(())
}

pub(crate) fn geodist(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let unit = match &args[4..] {
        [] => 1.0,
        [unit] => meters_of(unit)?,
        _ => return Err(CommandError::SYNTAX),
    };
    let members = ctx.collection(&ctx.key(args[1])?, KeyType::SortedSet)?;
    let both = point_of(&members, args[2]).zip(point_of(&members, args[3]));
    ctx.reply.optional(both.map(|(from, to)| format!("{:.4}", from.distance(to) / unit)));
    Ok(())
}

/// Returns the destination key of `STORE` or `STOREDIST`.
pub(crate) fn destination<'a>(args: &[&'a [u8]]) -> Option<&'a [u8]> {
    Search::parse(args).ok()?.store
}

/// `GEOSEARCH`, `GEORADIUS` and their relatives.
pub(crate) fn search(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let (source, event) = if is(args[0], "geosearchstore") {
        (args[2], "geosearchstore")
    } else {
        (args[1], "georadiusstore")
    };
    ctx.counts_reads = true;
    let set = SortedSet::new(ctx.collection(&ctx.key(source)?, KeyType::SortedSet)?);
    let search = Search::parse(args)?;
    let found = search.find(&set)?;
    if let Some(name) = search.store {
        let members = found.iter().map(|&((member, hash), distance)| {
            (member, if search.stores_distance { distance } else { hash })
        });
        return sorted_sets::store(ctx, name, members.collect(), event);
    }
    ctx.reply.array(found.len());
    for ((member, hash), distance) in found {
        if search.details() > 0 {
            ctx.reply.array(1 + search.details());
        }
        ctx.reply.bulk(member);
        if search.with_distance {
            ctx.reply.bulk(format!("{distance:.4}"));
        }
        if search.with_hash {
            ctx.reply.integer(hash_of(hash).cast_signed());
        }
        if search.with_point {
            push_point(&mut ctx.reply, Point::of_score(hash));
        }
        if !ctx.reply.reserve(0) {
            break;
        }
    }
    Ok(())
}

fn point_of(members: &Collection, name: &[u8]) -> Option<Point> {
    members.get(name)?.score().map(Point::of_score)
}

fn push_point(reply: &mut Reply, point: Point) {
    reply.array(2);
    for degrees in point.degrees() {
        reply.decimal(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'));
    }
}

fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, CommandError> {
    let (x, y) = (float(longitude)?, float(latitude)?);
    Point::new(x, y)
        .ok_or_else(|| format!("ERR invalid longitude,latitude pair {x:.6},{y:.6}").into())
}

fn meters_of(unit: &[u8]) -> Result<f64, CommandError> {
    let units = [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)];
    let meters = units.into_iter().find_map(|(name, meters)| is(unit, name).then_some(meters));
    meters.ok_or(CommandError::new("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn circle(radius: &[u8], unit: &[u8]) -> Result<(Shape, f64), CommandError> {
    let radius = parse_float(radius).ok_or(CommandError::new("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(CommandError::new("ERR radius cannot be negative"));
    }
    meters_of(unit).map(|unit| (Shape::Circle(radius * unit), unit))
}

fn rectangle(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Shape, f64), CommandError> {
    let width = parse_float(width).ok_or(CommandError::new("ERR need numeric width"))?;
    let height = parse_float(height).ok_or(CommandError::new("ERR need numeric height"))?;
    if width.min(height) < 0.0 {
        return Err(CommandError::new("ERR height or width cannot be negative"));
    }
    meters_of(unit).map(|unit| (Shape::Box(width * unit, height * unit), unit))
}
