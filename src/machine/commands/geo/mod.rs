//! `GEOADD`, `GEODIST`, `GEOSEARCH` and so on: positions on the map, stored as the scores of sorted sets.

mod point;
mod polygon;
pub(super) mod search;

use bytes::Bytes;

use super::args::{Args, parse_f64};
use super::{Done, View, zsets};
use crate::values::{ValueRef, zset};
use point::Point;
use quorate_base::Reply;

commands! {
    "geoadd" "Adds members with their places." {
        run: Called(geoadd), arity: -5, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, Each(Events::ZSET, "zadd"), Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: geo 1 1 x#; linear: geo (11.# 51.# x#)",
        since: Rules::FIRST, version: "3.2.0", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
    "geodist" "Returns the distance between two members." {
        run: Called(geodist), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: geo m1 mN",
        since: Rules::FIRST, version: "3.2.0", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
    "geohash" "Returns the geohashes of members." {
        run: Called(geohash), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: geo m#; linear: geo (m#)",
        since: Rules::FIRST, version: "3.2.0", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
    "geopos" "Returns longitude and latitude of members." {
        run: Called(|view, a| of_members(view, a, &Reply::NilArray, coordinates)),
        arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: geo m#; linear: geo (m#)",
        since: Rules::FIRST, version: "3.2.0", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
}

/// The metres of a unit.
fn unit(name: &[u8]) -> Result<f64, Reply> {
    match name.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(Reply::err(
            "ERR unsupported unit provided. please use M, KM, FT, MI",
        )),
    }
}

fn float(text: &[u8]) -> Result<f64, Reply> {
    parse_f64(text).ok_or_else(super::float::not_a_float)
}

/// Parses a longitude and a latitude.
fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Reply> {
    Point::new(float(longitude)?, float(latitude)?)
}

fn coordinates(point: Point) -> Reply {
    let number = |number: f64| {
        let text = format!("{number:.17}");
        Reply::Number(
            text.trim_end_matches('0')
                .trim_end_matches('.')
                .to_string()
                .into(),
        )
    };
    Reply::Array(vec![number(point.longitude), number(point.latitude)])
}

fn distance(metres: f64, unit: f64) -> Reply {
    Reply::bulk(format!("{:.4}", metres / unit))
}

fn place(value: Option<ValueRef<'_>>, member: &[u8]) -> Option<Point> {
    let score = zset::score(value?, member)?;
    Some(Point::of_score(score.into_inner()))
}

fn geoadd(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let rest = a.all();
    let is_option = |word: &&Bytes| {
        [&b"NX"[..], b"XX", b"CH"]
            .iter()
            .any(|option| word.eq_ignore_ascii_case(option))
    };
    let options = rest.iter().take_while(is_option).count();
    let (options, places) = rest.split_at(options);
    if places.is_empty() || !places.len().is_multiple_of(3) {
        return Err(Reply::syntax());
    }
    let given = |word: &[u8]| options.iter().any(|option| option.eq_ignore_ascii_case(word));
    if given(b"NX") && given(b"XX") {
        return Err(Reply::syntax());
    }
    let mut args = vec![key];
    args.extend(options.iter().cloned());
    for place in places.chunks_exact(3) {
        let score = point(&place[0], &place[1])?.score();
        args.extend([score.to_string().into(), place[2].clone()]);
    }
    zsets::zadd(view, &mut Args::new("zadd", &args))
}

fn geodist(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, first, second) = (a.key()?, a.key()?, a.key()?);
    if a.remaining() > 1 {
        return Err(Reply::syntax());
    }
    let unit = match a.next() {
        Ok(name) => unit(name)?,
        Err(_) => 1.0,
    };
    let value = zsets::read(view, &key)?;
    let both = place(value, &first).zip(place(value, &second));
    Ok(both.map_or(Reply::Nil, |(first, second)| {
        distance(first.distance(second), unit)
    }))
}

/// Replies `show` of each member's position, and `missing` for members that don't exist.
fn of_members(view: View<'_, '_>, a: &mut Args<'_>, missing: &Reply, show: impl Fn(Point) -> Reply) -> Done {
    let key = a.key()?;
    let value = zsets::read(view, &key)?;
    let one = |member: &Bytes| place(value, member).map_or_else(|| missing.clone(), &show);
    Ok(Reply::Array(a.all().iter().map(one).collect()))
}

fn geohash(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    of_members(view, a, &Reply::Nil, |point| Reply::bulk(point.letters()))
}
