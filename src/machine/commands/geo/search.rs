//! `GEOSEARCH`, `GEOSEARCHSTORE`, and the older `GEORADIUS…` commands.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::point::Point;
use super::polygon::Polygon;
use super::{coordinates, distance, float, place, point, unit};
use crate::Rules;
use crate::commands::args::{Args, parse_i64};
use crate::commands::work::items_for;
use crate::commands::{Command, Done, View, bounded, zsets};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::overlay::room::size_of_new;
use crate::values::zset::{self, Score};
use crate::values::{Item, ValueRef};
use quorate_base::Reply;

commands! {
    "geosearch" "Returns members within a circle, a box or a polygon." {
        run: Called(run), arity: -7, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(items),
        examples: "flat: geo FROMMEMBER far BYRADIUS 1 km; linear: geo FROMLONLAT 10 50 BYBOX 500 500 km ASC WITHDIST; \
            linear: geo BYPOLYGON N/10+1 60 11 (60.# 10.#)/10",
        since: Rules::FIRST, version: "6.2.0", group: "geo", acl: &[Geo, Slow], tags: &[],
        docs: "arguments key,key,#0 from,oneof,?(member,string,=FROMMEMBER longitude_latitude,block,=FROMLONLAT(longitude,double \
            latitude,double)) by,oneof(circle,block(radius,double,=BYRADIUS unit,oneof(m,pure-token,=M km,pure-token,=KM \
            ft,pure-token,=FT mi,pure-token,=MI)) box,block(width,double,=BYBOX height,double unit,oneof(m,pure-token,=M \
            km,pure-token,=KM ft,pure-token,=FT mi,pure-token,=MI)) polygon,block,=BYPOLYGON,+9.0.0(count,integer \
            vertex,block,*(longitude,double latitude,double))) order,oneof,?(asc,pure-token,=ASC desc,pure-token,=DESC) \
            count,block,?(count,integer,=COUNT any,pure-token,=ANY,?) withcoord,pure-token,=WITHCOORD,? \
            withdist,pure-token,=WITHDIST,? withhash,pure-token,=WITHHASH,?",
    }
    "geosearchstore" "Stores members within a circle, a box or a polygon." {
        run: Called(run), arity: -8, keys: At(&[key_at(1, "OW update"), key_at(2, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "geosearchstore"), Verbatim), misses: Sources, reply: AnySize,
        work: Computed(items),
        examples: "flat: new geo FROMMEMBER far BYRADIUS 1 km; linear: new geo FROMMEMBER m1 BYRADIUS 500 km",
        since: Rules::FIRST, version: "6.2.0", group: "geo", acl: &[Geo, Slow], tags: &[],
        docs: "arguments destination,key,#0 source,key,#1 from,oneof,?(member,string,=FROMMEMBER \
            longitude_latitude,block,=FROMLONLAT(longitude,double latitude,double)) by,oneof(circle,block(radius,double,=BYRADIUS \
            unit,oneof(m,pure-token,=M km,pure-token,=KM ft,pure-token,=FT mi,pure-token,=MI)) box,block(width,double,=BYBOX \
            height,double unit,oneof(m,pure-token,=M km,pure-token,=KM ft,pure-token,=FT mi,pure-token,=MI)) \
            polygon,block,=BYPOLYGON,+9.0.0(count,integer vertex,block,*(longitude,double latitude,double))) \
            order,oneof,?(asc,pure-token,=ASC desc,pure-token,=DESC) count,block,?(count,integer,=COUNT any,pure-token,=ANY,?) \
            storedist,pure-token,=STOREDIST,?",
    }
    "georadius" "Returns members around a place; may store them." {
        run: Called(run), arity: -6,
        keys: FoundBy(keys, &[key_at(1, "RO access"), key_after("STORE", 6, "OW update"), key_after("STOREDIST", 6, "OW update")]),
        across: WholeValues,
        access: WritesIf(writes, Amplifies, Stored(Events::ZSET, "georadiusstore"), Verbatim), misses: FirstKey, reply: AnySize,
        work: Computed(items),
        examples: "flat: geo 60 10 1 km; linear: geo 10 50 500 km STORE new",
        since: Rules::FIRST, version: "3.2.0", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
    "georadius_ro" "Returns members around a place." {
        run: Called(run), arity: -6, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(items),
        examples: "flat: geo 60 10 1 km; linear: geo 10 50 500 km WITHCOORD",
        since: Rules::FIRST, version: "3.2.10", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
    "georadiusbymember" "Returns members around another; may store them." {
        run: Called(run), arity: -5,
        keys: FoundBy(keys, &[key_at(1, "RO access"), key_after("STORE", 5, "OW update"), key_after("STOREDIST", 5, "OW update")]),
        across: WholeValues,
        access: WritesIf(writes, Amplifies, Stored(Events::ZSET, "georadiusstore"), Verbatim), misses: FirstKey, reply: AnySize,
        work: Computed(items),
        examples: "flat: geo far 1 km STOREDIST new; linear: geo m1 500 km COUNT 5",
        since: Rules::FIRST, version: "3.2.0", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
    "georadiusbymember_ro" "Returns members around another." {
        run: Called(run), arity: -5, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(items),
        examples: "flat: geo far 1 km; linear: geo m1 500 km DESC",
        since: Rules::FIRST, version: "3.2.10", group: "geo", acl: &[Geo, Slow], tags: &[], docs: AS_REDIS,
    }
}

#[derive(Debug, Clone)]
enum From {
    Member(Bytes),
    Point(Point),
}

/// The area to search, in metres.
#[derive(Debug, Clone)]
enum By {
    Radius(f64),
    Box { width: f64, height: f64 },
    Polygon(Polygon),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    None,
    Nearest,
    Farthest,
}

#[allow(clippy::struct_excessive_bools)] // Each is an option of the command.
#[derive(Debug)]
struct Search {
    key: Bytes,
    from: Option<From>,
    by: Option<By>,
    /// The metres of the unit in which distances are replied.
    unit: f64,
    with_coordinates: bool,
    with_distance: bool,
    with_hash: bool,
    order: Order,
    count: Option<usize>,
    any: bool,
    store: Option<Bytes>,
    store_distance: bool,
}

/// Which options a command has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `GEOSEARCH`, or `GEOSEARCHSTORE`, whose destination is the first argument.
    Search { store: bool },
    /// `GEORADIUS…`, which has `STORE` and `STOREDIST` unless it is a read-only variant.
    Radius { may_store: bool },
}

struct GeoMatch {
    member: Bytes,
    point: Point,
    distance: f64,
    score: Score,
}

fn numeric(text: &[u8], what: &str) -> Result<f64, Reply> {
    float(text).map_err(|_| Reply::err(format!("ERR need numeric {what}")))
}

fn radius(a: &mut Args<'_>) -> Result<(By, f64), Reply> {
    let radius = numeric(a.value()?, "radius")?;
    if radius < 0.0 {
        return Err(Reply::err("ERR radius cannot be negative"));
    }
    let unit = unit(a.value()?)?;
    Ok((By::Radius(radius * unit), unit))
}

impl Search {
    fn new(key: Bytes) -> Search {
        Search {
            key,
            from: None,
            by: None,
            unit: 1.0,
            with_coordinates: false,
            with_distance: false,
            with_hash: false,
            order: Order::None,
            count: None,
            any: false,
            store: None,
            store_distance: false,
        }
    }

    /// Parses the option `word` if it determines the area to search; returns whether it does.
    fn take_place(&mut self, word: &str, view: &Overlay<'_>, a: &mut Args<'_>) -> Result<bool, Reply> {
        match word {
            "FROMMEMBER" | "FROMLONLAT" if self.from.is_some() => return Ok(false),
            "FROMMEMBER" if a.remaining() >= 1 => {
                self.from = Some(From::Member(a.key()?));
                check_member(view, self)?;
            }
            "FROMLONLAT" if a.remaining() >= 2 => self.from = Some(From::Point(point(a.next()?, a.next()?)?)),
            "BYRADIUS" if a.remaining() >= 2 && self.by.is_none() => {
                let (by, unit) = radius(a)?;
                (self.by, self.unit) = (Some(by), unit);
            }
            "BYBOX" if a.remaining() >= 3 && self.by.is_none() => {
                let (width, height) = (numeric(a.next()?, "width")?, numeric(a.next()?, "height")?);
                if width < 0.0 || height < 0.0 {
                    return Err(Reply::err("ERR height or width cannot be negative"));
                }
                self.unit = unit(a.next()?)?;
                let (width, height) = (width * self.unit, height * self.unit);
                self.by = Some(By::Box { width, height });
            }
            "BYPOLYGON" if self.from.is_none() && self.by.is_none() && view.rules() >= Rules::VALKEY_9 => {
                let polygon = Polygon::parse(a)?;
                self.from = Some(From::Point(polygon.center()));
                self.by = Some(By::Polygon(polygon));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn options(&mut self, view: &Overlay<'_>, a: &mut Args<'_>, form: Form) -> Result<(), Reply> {
        while let Some(word) = a.word() {
            match word.as_str() {
                "WITHCOORD" => self.with_coordinates = true,
                "WITHDIST" => self.with_distance = true,
                "WITHHASH" => self.with_hash = true,
                "ANY" => self.any = true,
                "ASC" => self.order = Order::Nearest,
                "DESC" => self.order = Order::Farthest,
                "COUNT" if a.remaining() >= 1 => {
                    let count = parse_i64(a.next()?).ok_or_else(Reply::not_an_integer)?;
                    let count = usize::try_from(count).ok().filter(|count| *count > 0);
                    self.count = Some(count.ok_or_else(|| Reply::err("ERR COUNT must be > 0"))?);
                }
                "STORE" | "STOREDIST" if form == (Form::Radius { may_store: true }) && a.remaining() >= 1 => {
                    self.store = Some(a.key()?);
                    self.store_distance = word == "STOREDIST";
                }
                "STOREDIST" if form == (Form::Search { store: true }) => self.store_distance = true,
                other if matches!(form, Form::Search { .. }) && self.take_place(other, view, a)? => {}
                _ => return Err(Reply::syntax()),
            }
        }
        self.check(&a.name().to_ascii_uppercase(), form)
    }

    fn check(&self, name: &str, form: Form) -> Result<(), Reply> {
        if self.store.is_some() && (self.with_coordinates || self.with_distance || self.with_hash) {
            let what = match form {
                Form::Search { .. } => "GEOSEARCHSTORE",
                Form::Radius { .. } => "STORE option in GEORADIUS",
            };
            return Err(Reply::err(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if self.from.is_none() {
            return Err(Reply::err(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if self.by.is_none() {
            return Err(Reply::err(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if self.any && self.count.is_none() {
            return Err(Reply::err("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn center(&self, value: ValueRef<'_>) -> Option<Point> {
        match self.from.as_ref()? {
            From::Point(point) => Some(*point),
            From::Member(member) => place(Some(value), member),
        }
    }

    fn found(&self, value: ValueRef<'_>, center: Point) -> Vec<GeoMatch> {
        let (Some(by), enough) = (&self.by, self.count.filter(|_| self.any)) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for ranks in squares(value, by, center) {
            for (member, score) in zset::range(value, ranks) {
                let point = Point::of_score(score.into_inner());
                let Some(distance) = within(by, center, point) else {
                    continue;
                };
                let member = member.to_bytes();
                found.push(GeoMatch {
                    member,
                    point,
                    distance,
                    score,
                });
                if enough.is_some_and(|enough| found.len() >= enough) {
                    return found;
                }
            }
        }
        found
    }

    fn sorted(&self, mut found: Vec<GeoMatch>) -> Vec<GeoMatch> {
        let order = match self.order {
            Order::None if self.count.is_some() && !self.any => Order::Nearest,
            order => order,
        };
        match order {
            Order::None => {}
            Order::Nearest => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Order::Farthest => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        found
    }

    fn reply(&self, found: GeoMatch) -> Reply {
        let member = Reply::Bulk(found.member);
        let mut parts = vec![member];
        if self.with_distance {
            parts.push(distance(found.distance, self.unit));
        }
        if self.with_hash {
            #[expect(clippy::cast_possible_truncation, reason = "it has 52 bits")]
            let score = found.score.into_inner() as i64;
            parts.push(Reply::Int(score));
        }
        if self.with_coordinates {
            parts.push(coordinates(found.point));
        }
        match parts.pop() {
            Some(only) if parts.is_empty() => only,
            last => Reply::Array(parts.into_iter().chain(last).collect()),
        }
    }

    fn run(self, view: View<'_, '_>) -> Done {
        let found = match zsets::read(view, &self.key)? {
            None => Vec::new(),
            Some(value) => {
                let center = self
                    .center(value)
                    .ok_or_else(|| Reply::err("ERR could not decode requested zset member"))?;
                self.sorted(self.found(value, center))
            }
        };
        let Some(to) = &self.store else {
            let found = found.into_iter().map(|found| self.reply(found));
            return bounded::replies(view.rules(), found).map(Reply::Array);
        };
        store(view, to, &found, self.store_distance.then_some(self.unit))
    }
}

/// Stores the members with their scores, or with their distances in `unit`.
fn store(view: View<'_, '_>, to: &Bytes, found: &[GeoMatch], unit: Option<f64>) -> Done {
    view.claim(
        to,
        size_of_new(
            crate::values::Kind::Zset,
            found.iter().map(|one| one.member.len()),
        ),
    )?;
    view.remove(to);
    let mut all = Vec::new();
    for one in found {
        let score = match unit {
            Some(unit) => Score::new(one.distance / unit).map_err(|_| super::super::float::not_a_float())?,
            None => one.score,
        };
        all.push((Item::Slice(&one.member), score));
    }
    if !all.is_empty() {
        view.put(to, zset::of(all), None);
    }
    Ok(Reply::count(found.len()))
}

fn within(by: &By, center: Point, point: Point) -> Option<f64> {
    let distance = center.distance(point);
    match by {
        By::Radius(radius) => (distance <= *radius).then_some(distance),
        By::Polygon(polygon) => polygon.contains(point).then_some(distance),
        By::Box { width, height } => {
            if center.distance_north(point) > height / 2.0 {
                return None;
            }
            let same_latitude = Point {
                longitude: center.longitude,
                latitude: point.latitude,
            };
            (point.distance(same_latitude) <= width / 2.0).then_some(distance)
        }
    }
}

/// Parses the arguments of any of these commands.
fn parse(view: &Overlay<'_>, a: &mut Args<'_>) -> Result<Search, Reply> {
    let name = a.name();
    if name.starts_with("georadius") {
        return around(view, a, !name.ends_with("_ro"), name.contains("bymember"));
    }
    let store = name == "geosearchstore";
    let to = store.then(|| a.key()).transpose()?;
    let mut search = Search::new(a.key()?);
    search.store = to;
    zsets::read(view, &search.key)?;
    search.options(view, a, Form::Search { store })?;
    Ok(search)
}

fn run(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    parse(view, a)?.run(view)
}

/// The items for the members in the squares that a search reads.
fn items(command: &Command, keyspace: &Keyspace) -> usize {
    /// A member is compared with each edge of a polygon. The edges of so many arguments double its cost.
    const ITEM_ARGS: usize = 256;
    let count = || {
        let (view, args) = (Overlay::new(keyspace, 0, 0), command.args());
        let search = parse(&view, &mut Args::new(command.spec()?.name, args)).ok()?;
        let value = keyspace.get(&search.key)?.value();
        let squares = squares(value, search.by.as_ref()?, search.center(value)?);
        let members: usize = squares.iter().map(ExactSizeIterator::len).sum();
        Some(items_for(members / 2, value).saturating_mul(1 + args.len() / ITEM_ARGS))
    };
    count().unwrap_or(0)
}

/// The ranks of the members in each of the squares that cover an area.
fn squares(value: ValueRef<'_>, by: &By, center: Point) -> Vec<Range<usize>> {
    // A box lies within the circle whose radius is half the sum of its sides.
    let reach = match by {
        By::Radius(radius) => *radius,
        By::Box { width, height } => f64::midpoint(*width, *height),
        By::Polygon(polygon) => polygon.reach(center),
    };
    let before = |limit: u64| zset::partition_point(value, |score, _| score.into_inner() < limit as f64);
    let scores = center.scores_around(reach);
    let adjacent = scores.chunk_by(|one, next| one.1 == next.0);
    adjacent
        .map(|all| before(all[0].0)..before(all[all.len() - 1].1))
        .collect()
}

fn around(view: &Overlay<'_>, a: &mut Args<'_>, may_store: bool, by_member: bool) -> Result<Search, Reply> {
    let mut search = Search::new(a.key()?);
    // Like in Redis, the type of the key is checked before all other arguments.
    zsets::read(view, &search.key)?;
    search.from = Some(if by_member {
        From::Member(a.key()?)
    } else {
        From::Point(point(a.next()?, a.next()?)?)
    });
    check_member(view, &search)?;
    if by_member && zsets::read(view, &search.key)?.is_none() {
        // Like in Redis, radius and unit are not checked if there is nothing to search.
        a.next()?;
        a.next()?;
        search.by = Some(By::Radius(0.0));
    } else {
        let (by, unit) = radius(a)?;
        (search.by, search.unit) = (Some(by), unit);
    }
    search.options(view, a, Form::Radius { may_store })?;
    Ok(search)
}

/// An error if the member in the center of the search doesn't exist. Redis replies it before it checks the radius.
fn check_member(view: &Overlay<'_>, search: &Search) -> Result<(), Reply> {
    match (zsets::read(view, &search.key)?, &search.from) {
        (Some(value), Some(From::Member(member))) if place(Some(value), member).is_none() => {
            Err(Reply::err("ERR could not decode requested zset member"))
        }
        _ => Ok(()),
    }
}

/// The destination key of `GEORADIUS…`, if it stores its result.
fn stored(args: &[Bytes]) -> Option<&Bytes> {
    let (mut at, mut to) = (4, None);
    while let Some(word) = args.get(at) {
        if word.eq_ignore_ascii_case(b"STORE") || word.eq_ignore_ascii_case(b"STOREDIST") {
            // The key may have the name of an option.
            at += 1;
            to = args.get(at);
        }
        at += 1;
    }
    to
}

pub(crate) fn keys(args: &[Bytes]) -> SmallVec<&Bytes, 2> {
    args.first().into_iter().chain(stored(args)).collect()
}

pub(crate) fn writes(args: &[Bytes]) -> bool {
    stored(args).is_some()
}
