//! GEOADD, GEODIST, GEOHASH and GEOPOS, and the parsing and formatting of positions.

use ringfort_protocol::{parse_f64, OwnedArgs, Reply};
use ringfort_store::{Keyspace, ZSet};

use super::position::GeoPosition;
use crate::zsets::zadd;
use crate::{Call, CommandError, CommandResult};

/// `longitude latitude`.
pub(super) fn position(call: &Call, at: usize) -> Result<GeoPosition, CommandError> {
    let number = |at: usize| parse_f64(call.arg(at)).ok_or(CommandError::NotAFloat);
    let (longitude, latitude) = (number(at)?, number(at + 1)?);
    GeoPosition::checked(longitude, latitude).ok_or_else(|| {
        CommandError::new(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    })
}

/// The length of a unit in metres.
pub(super) fn unit_m(name: &[u8]) -> Result<f64, CommandError> {
    match name.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(CommandError::new(
            "ERR unsupported unit provided. please use M, KM, FT, MI",
        )),
    }
}

pub(super) fn write_distance(reply: &mut Reply, distance: f64) {
    reply.bulk(format!("{distance:.4}").as_bytes());
}

pub(super) fn write_position(reply: &mut Reply, place: GeoPosition) {
    reply.array(2);
    reply.double(place.longitude);
    reply.double(place.latitude);
}

/// Runs as the equivalent ZADD.
pub(super) fn geoadd(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let is_option = |at: &usize| {
        ["NX", "XX", "CH"]
            .iter()
            .any(|word| call.is_word(*at, word))
    };
    let first = 2 + (2..call.len()).take_while(is_option).count();
    let has = |word: &str| (2..first).any(|at| call.is_word(at, word));
    if !(call.len() - first).is_multiple_of(3) || has("NX") && has("XX") {
        return Err(CommandError::Syntax);
    }
    let mut words: Vec<Vec<u8>> = vec![b"ZADD".to_vec(), call.arg(1).to_vec()];
    words.extend(call.args.from(2).take(first - 2).map(<[u8]>::to_vec));
    for at in (first..call.len()).step_by(3) {
        let score = position(call, at)?.score();
        words.extend([score.to_string().into_bytes(), call.arg(at + 2).to_vec()]);
    }
    let args = OwnedArgs::new(words);
    let call = Call {
        args: args.as_args(),
        ..*call
    };
    zadd(keyspace, &call, reply)
}

fn place_of(zset: Option<&ZSet>, member: &[u8]) -> Option<GeoPosition> {
    zset?.score(member).map(GeoPosition::of_score)
}

pub(super) fn geodist(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let unit_m = match call.len() {
        4 => 1.0,
        5 => unit_m(call.arg(4))?,
        _ => return Err(CommandError::Syntax),
    };
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    let [from, to] = [2, 3].map(|at| place_of(zset, call.arg(at)));
    match from.zip(to) {
        Some((from, to)) => write_distance(reply, from.distance_m(to) / unit_m),
        None => reply.null(),
    }
    Ok(())
}

pub(super) fn geohash(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.expect_look_ups(call.len() - 2)?;
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    reply.array(call.len() - 2);
    for member in call.args.from(2) {
        match place_of(zset, member) {
            Some(place) => reply.bulk(&place.text()),
            None => reply.null(),
        }
    }
    Ok(())
}

pub(super) fn geopos(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.expect_look_ups(call.len() - 2)?;
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    reply.array(call.len() - 2);
    for member in call.args.from(2) {
        match place_of(zset, member) {
            Some(place) => write_position(reply, place),
            None => reply.null_array(),
        }
    }
    Ok(())
}
