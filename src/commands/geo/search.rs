//! GEOSEARCH and its variants: find the members of a sorted set within an area.

use ringfort_cluster::Old;
use std::ops::Range;

use ringfort_protocol::Reply;
use ringfort_store::{Deadline, Keyspace, ScoreBound, ScoreRange, Value, ZSet};

use super::area::{Area, GeoShape};
use super::places::{self, write_distance, write_position};
use super::polygon::Polygon;
use super::position::GeoPosition;
use crate::events::{GENERIC, SORTED_SET};
use crate::{Call, CommandError, CommandResult};

/// The command variant, which determines the positions of the arguments.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Radius,
    RadiusByMember,
    Search,
    SearchStore,
}

impl Form {
    fn is_search(self) -> bool {
        matches!(self, Form::Search | Form::SearchStore)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Nearest,
    Farthest,
}

/// A parsed search. The centre may be unset if the source key does not exist.
struct Query<'a> {
    middle: Option<GeoPosition>,
    shape: Option<(GeoShape, f64)>,
    /// The options that have set the centre and the shape.
    middle_option: Option<&'static str>,
    shape_option: Option<&'static str>,
    order: Option<Order>,
    count: Option<usize>,
    any: bool,
    distances: bool,
    scores: bool,
    positions: bool,
    /// The destination key, and whether to store distances as the scores.
    target: Option<(&'a [u8], bool)>,
}

/// A member that was found.
struct Found {
    member: Box<[u8]>,
    score: f64,
    place: GeoPosition,
    distance_m: f64,
}

impl<'a> Query<'a> {
    fn parse(
        call: &Call<'a>,
        form: Form,
        source: Option<&ZSet>,
        stores: bool,
    ) -> Result<Self, CommandError> {
        let mut query = Query {
            middle: None,
            shape: None,
            middle_option: None,
            shape_option: None,
            order: None,
            count: None,
            any: false,
            distances: false,
            scores: false,
            positions: false,
            target: None,
        };
        let mut at = match form {
            Form::Radius => {
                query.middle = Some(places::position(call, 2)?);
                query.shape = Some(circle(call, 4)?);
                6
            }
            Form::RadiusByMember => {
                if let Some(source) = source {
                    query.middle = Some(member_at(source, call.arg(2))?);
                    query.shape = Some(circle(call, 3)?);
                }
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                query.target = Some((call.arg(1), false));
                3
            }
        };
        while at < call.len() {
            at += query.option(call, at, form, source, stores)?;
        }
        query.check(call, form)?;
        Ok(query)
    }

    /// Parses the option at `at`, and returns its number of arguments.
    fn option(
        &mut self,
        call: &Call<'a>,
        at: usize,
        form: Form,
        source: Option<&ZSet>,
        stores: bool,
    ) -> Result<usize, CommandError> {
        let is = |word: &str, behind: usize| call.is_word(at, word) && at + behind < call.len();
        // An option may be repeated, and the last one counts. It excludes the other option for the same purpose.
        let sets = |word: &'static str, behind: usize, before: Option<&str>| {
            let is_free =
                before.is_none_or(|before| before == word && !call.has(Old::GeoOptionsDoNotRepeat));
            form.is_search() && is(word, behind) && is_free
        };
        let mut taken = 1;
        match () {
            () if is("WITHDIST", 0) => self.distances = true,
            () if is("WITHHASH", 0) => self.scores = true,
            () if is("WITHCOORD", 0) => self.positions = true,
            () if is("ANY", 0) => self.any = true,
            () if is("ASC", 0) => self.order = Some(Order::Nearest),
            () if is("DESC", 0) => self.order = Some(Order::Farthest),
            () if is("COUNT", 1) => {
                let count = call.int(at + 1)?;
                let count = usize::try_from(count).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(CommandError::new("ERR COUNT must be > 0"))?);
                taken = 2;
            }
            () if !form.is_search() && stores && (is("STORE", 1) || is("STOREDIST", 1)) => {
                self.target = Some((call.arg(at + 1), is("STOREDIST", 1)));
                taken = 2;
            }
            () if form == Form::SearchStore && is("STOREDIST", 0) => {
                self.target = Some((call.arg(1), true));
            }
            () if sets("FROMMEMBER", 1, self.middle_option) => {
                self.middle = source
                    .map(|source| member_at(source, call.arg(at + 1)))
                    .transpose()?;
                self.middle_option = Some("FROMMEMBER");
                taken = 2;
            }
            () if sets("FROMLONLAT", 2, self.middle_option) => {
                self.middle = Some(places::position(call, at + 1)?);
                self.middle_option = Some("FROMLONLAT");
                taken = 3;
            }
            () if sets("BYRADIUS", 2, self.shape_option) => {
                self.shape_option = Some("BYRADIUS");
                self.shape = Some(circle(call, at + 1)?);
                taken = 3;
            }
            () if sets("BYBOX", 3, self.shape_option) => {
                self.shape_option = Some("BYBOX");
                self.shape = Some(rectangle(call, at + 1)?);
                taken = 4;
            }
            () if sets("BYPOLYGON", 2, self.shape_option.or(self.middle_option))
                && !call.has(Old::GeosearchHasNoPolygon) =>
            {
                let polygon = polygon(call, at + 1)?;
                taken = 2 + 2 * polygon.vertices.len();
                (self.shape_option, self.middle_option) = (Some("BYPOLYGON"), Some("BYPOLYGON"));
                self.middle = Some(polygon.centroid());
                self.shape = Some((GeoShape::Polygon(polygon), 1.0));
            }
            () => return Err(CommandError::Syntax),
        }
        Ok(taken)
    }

    fn check(&self, call: &Call, form: Form) -> CommandResult {
        let shows = self.distances || self.scores || self.positions;
        let name = String::from_utf8_lossy(call.arg(0));
        let wrong = match () {
            () if self.target.is_some() && shows => {
                let what = match form {
                    Form::SearchStore => "GEOSEARCHSTORE",
                    _ => "STORE option in GEORADIUS",
                };
                format!("{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
            }
            () if form.is_search() && self.middle_option.is_none() => {
                format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
            }
            () if form.is_search() && self.shape.is_none() => {
                format!("exactly one of BYRADIUS and BYBOX can be specified for {name}")
            }
            () if self.any && self.count.is_none() => {
                "the ANY argument requires COUNT argument".into()
            }
            () => return Ok(()),
        };
        Err(CommandError::new(format!("ERR {wrong}")))
    }

    /// The area, and the ranks of the members that may be inside it.
    fn candidates(&self, source: &ZSet) -> Option<(Area<'_>, Vec<Range<usize>>)> {
        let (middle, (shape, unit_m)) = (self.middle?, self.shape.as_ref()?);
        let area = Area::new(middle, shape, *unit_m);
        let ranks = area.cells().into_iter().map(|cell| {
            let (min, max) = cell.scores();
            source.ranks_by_score(&ScoreRange {
                min: ScoreBound::Inclusive(min as f64),
                max: ScoreBound::Exclusive(max as f64),
            })
        });
        let ranks = ranks.collect();
        Some((area, ranks))
    }

    /// The matching members, in reply order.
    ///
    /// # Errors
    /// If the search is large and must be offloaded.
    fn run(&self, source: Option<&ZSet>, reply: &mut Reply) -> Result<Vec<Found>, CommandError> {
        let candidates = source.and_then(|source| Some((source, self.candidates(source)?)));
        let Some((source, (area, cells))) = candidates else {
            return Ok(Vec::new());
        };
        reply.expect(cells.iter().map(Range::len).sum::<usize>() * area.cost())?;
        let most = self.count.unwrap_or(usize::MAX);
        let enough = if self.any { most } else { usize::MAX };
        let mut found = Vec::new();
        for ranks in cells {
            if found.len() >= enough {
                break;
            }
            let within = source.pairs(ranks).filter_map(|(member, score)| {
                let place = GeoPosition::of_score(score);
                let distance_m = area.distance_m(place)?;
                Some(Found {
                    member: member.to_box(),
                    score,
                    place,
                    distance_m,
                })
            });
            found.extend(within.take(enough - found.len()));
        }
        // COUNT without ANY or an explicit order selects the nearest members.
        let usual = self.count.filter(|_| !self.any).map(|_| Order::Nearest);
        match self.order.or(usual) {
            Some(Order::Nearest) => found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m)),
            Some(Order::Farthest) => found.sort_by(|a, b| b.distance_m.total_cmp(&a.distance_m)),
            None => {}
        }
        found.truncate(most);
        Ok(found)
    }

    fn unit_m(&self) -> f64 {
        self.shape.as_ref().map_or(1.0, |(_, unit_m)| *unit_m)
    }

    fn write(&self, found: &[Found], reply: &mut Reply) {
        let unit_m = self.unit_m();
        let shown = [self.distances, self.scores, self.positions];
        let details = shown.into_iter().filter(|shows| *shows).count();
        reply.array(found.len());
        for one in found {
            if details > 0 {
                reply.array(1 + details);
            }
            reply.bulk(&one.member);
            if self.distances {
                write_distance(reply, one.distance_m / unit_m);
            }
            if self.scores {
                reply.int(one.score as i64);
            }
            if self.positions {
                write_position(reply, one.place);
            }
        }
    }

    /// Stores the result at the destination key. An empty result removes the key.
    fn store(
        &self,
        keyspace: &mut Keyspace,
        call: &Call,
        found: &[Found],
        event: &'static str,
    ) -> i64 {
        let Some((target, distances)) = self.target else {
            return 0;
        };
        if found.is_empty() {
            if keyspace.remove(target, call.now) {
                keyspace.notify(GENERIC, "del", target);
            }
            return 0;
        }
        let (limits, unit_m) = (*keyspace.limits(), self.unit_m());
        let mut zset = ZSet::expecting(found.len(), 0, &limits);
        for one in found {
            let score = if distances {
                one.distance_m / unit_m
            } else {
                one.score
            };
            zset.insert(&one.member, score, &limits);
        }
        keyspace.set(target, Value::ZSet(zset), Deadline::None, call.now);
        keyspace.notify(SORTED_SET, event, target);
        found.len() as i64
    }
}

fn member_at(source: &ZSet, member: &[u8]) -> Result<GeoPosition, CommandError> {
    let score = source.score(member).map(GeoPosition::of_score);
    score.ok_or(CommandError::new(
        "ERR could not decode requested zset member",
    ))
}

fn number(call: &Call, at: usize, wrong: &'static str) -> Result<f64, CommandError> {
    let number = ringfort_protocol::parse_f64(call.arg(at));
    number.ok_or(CommandError::new(wrong))
}

/// `radius unit`.
fn circle(call: &Call, at: usize) -> Result<(GeoShape, f64), CommandError> {
    let radius = number(call, at, "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(CommandError::new("ERR radius cannot be negative"));
    }
    Ok((
        GeoShape::Circle { radius },
        places::unit_m(call.arg(at + 1))?,
    ))
}

/// `width height unit`.
fn rectangle(call: &Call, at: usize) -> Result<(GeoShape, f64), CommandError> {
    let width = number(call, at, "ERR need numeric width")?;
    let height = number(call, at + 1, "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::new("ERR height or width cannot be negative"));
    }
    Ok((
        GeoShape::Box { width, height },
        places::unit_m(call.arg(at + 2))?,
    ))
}

/// `num-vertices longitude latitude [longitude latitude ...]`.
fn polygon(call: &Call, at: usize) -> Result<Polygon, CommandError> {
    let count = call.int_at_least(at, i64::MIN, "ERR invalid number of vertices")?;
    if !(3..=(call.len() - at - 1) as i64 / 2).contains(&count) {
        return Err(CommandError::new(
            "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices",
        ));
    }
    let vertices = (0..count as usize).map(|it| places::position(call, at + 1 + 2 * it));
    let vertices = vertices.collect::<Result<_, _>>()?;
    Ok(Polygon { vertices })
}

fn read(keyspace: &Keyspace, call: &Call, reply: &mut Reply, form: Form) -> CommandResult {
    let source = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    let query = Query::parse(call, form, source, false)?;
    let found = query.run(source, reply)?;
    query.write(&found, reply);
    Ok(())
}

pub(super) fn georadius_ro(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    read(keyspace, call, reply, Form::Radius)
}

pub(super) fn georadiusbymember_ro(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    read(keyspace, call, reply, Form::RadiusByMember)
}

pub(super) fn geosearch(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    read(keyspace, call, reply, Form::Search)
}

fn write(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    (form, event): (Form, &'static str),
) -> CommandResult {
    let source_at = if form == Form::SearchStore { 2 } else { 1 };
    let source = keyspace.get_as::<ZSet>(call.arg(source_at), call.now)?;
    let query = Query::parse(call, form, source, true)?;
    let found = query.run(source, reply)?;
    if query.target.is_none() {
        query.write(&found, reply);
        return Ok(());
    }
    let stored = query.store(keyspace, call, &found, event);
    reply.int(stored);
    Ok(())
}

pub(super) fn georadius(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    write(keyspace, call, reply, (Form::Radius, "georadiusstore"))
}

pub(super) fn georadiusbymember(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    write(
        keyspace,
        call,
        reply,
        (Form::RadiusByMember, "georadiusstore"),
    )
}

pub(super) fn geosearchstore(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    write(keyspace, call, reply, (Form::SearchStore, "geosearchstore"))
}
