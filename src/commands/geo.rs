//! Declarations of the geospatial commands, which store locations as members of sorted sets. The handlers are in the
//! submodules.

mod area;
mod places;
mod polygon;
mod position;
mod search;

use crate::framework::spec::{
    Acl, Arg, Arity, Begin, Command, CommandFamily, Find, Flags, KeyFlags, KeySpec, Run,
};
use crate::propagation::parts::PLACED;

/// The great-circle distance in metres between two pairs of longitude and latitude.
pub fn distance_m(a: (f64, f64), b: (f64, f64)) -> f64 {
    let [a, b] = [a, b].map(|(longitude, latitude)| position::GeoPosition {
        longitude,
        latitude,
    });
    a.distance_m(b)
}

const BASE: Command = Command {
    since: "3.2.0",
    family: CommandFamily::Geo,
    complexity: "O(N + log M), N: members near the area, M: those found",
    acl: Acl::GEO,
    semantics: 3,
    ..Command::BASE
};

/// The specification of the key of STORE or STOREDIST. `other` is the other of the two.
const fn destination(word: &'static str, other: &'static str, from: i32) -> KeySpec {
    KeySpec {
        begin: Begin::LastOption { word, other, from },
        find: Find::Range {
            last: 0,
            step: 1,
            limit: 0,
        },
        flags: KeyFlags::OW_UPDATE,
        notes: None,
    }
}

const SOURCE: KeySpec = KeySpec::one(1, KeyFlags::RO_ACCESS);
const UNIT: Arg = Arg::one_of(
    "unit",
    &[
        Arg::word("m", "M"),
        Arg::word("km", "KM"),
        Arg::word("ft", "FT"),
        Arg::word("mi", "MI"),
    ],
);
const COUNT: Arg = Arg::block(
    "count-block",
    &[
        Arg::int("count").after("COUNT"),
        Arg::word("any", "ANY").optional().since("6.2.0"),
    ],
)
.optional();
const ORDER: Arg = Arg::one_of(
    "order",
    &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")],
)
.optional();
const WITH_COORD: Arg = Arg::word("withcoord", "WITHCOORD").optional();
const WITH_DIST: Arg = Arg::word("withdist", "WITHDIST").optional();
const WITH_HASH: Arg = Arg::word("withhash", "WITHHASH").optional();
const STORE: Arg = Arg::one_of(
    "store",
    &[
        Arg::key("storekey").after("STORE").spec(1),
        Arg::key("storedistkey").after("STOREDIST").spec(2),
    ],
)
.optional();
const FROM: Arg = Arg::one_of(
    "from",
    &[
        Arg::string("member").after("FROMMEMBER"),
        Arg::block(
            "fromlonlat",
            &[Arg::double("longitude"), Arg::double("latitude")],
        )
        .after("FROMLONLAT"),
    ],
)
.optional();
const BY: Arg = Arg::one_of(
    "by",
    &[
        Arg::block("circle", &[Arg::double("radius").after("BYRADIUS"), UNIT]),
        Arg::block(
            "box",
            &[
                Arg::double("width").after("BYBOX"),
                Arg::double("height"),
                UNIT,
            ],
        ),
        Arg::block(
            "polygon",
            &[
                Arg::int("num-vertices").after("BYPOLYGON"),
                Arg::block(
                    "vertices",
                    &[Arg::double("longitude"), Arg::double("latitude")],
                )
                .multiple(),
            ],
        ),
    ],
);

pub static COMMANDS: &[Command] = &[
    Command {
        name: "GEOADD",
        complexity: "O(log N) for each member, N: members",
        summary: "Adds members with their coordinates to a geospatial index.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")])
                .optional()
                .since("6.2.0"),
            Arg::word("change", "CH").optional().since("6.2.0"),
            Arg::block(
                "data",
                &[
                    Arg::double("longitude"),
                    Arg::double("latitude"),
                    Arg::string("member"),
                ],
            )
            .multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(places::geoadd),
        propagation: PLACED,
        history: &[("6.2.0", "CH, NX and XX.")],
        ..BASE
    },
    Command {
        name: "GEODIST",
        complexity: "O(1)",
        summary: "Returns the distance between two members.",
        arity: Arity::AtLeast(4),
        keys: &[SOURCE],
        args: &[
            Arg::key("key"),
            Arg::string("member1"),
            Arg::string("member2"),
            UNIT.optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(places::geodist),
        ..BASE
    },
    Command {
        name: "GEOHASH",
        complexity: "O(N), N: members requested",
        summary: "Returns the positions of members as geohashes.",
        arity: Arity::AtLeast(2),
        keys: &[SOURCE],
        args: &[Arg::key("key"), Arg::string("member").optional().multiple()],
        flags: Flags::READONLY,
        run: Run::Read(places::geohash),
        ..BASE
    },
    Command {
        name: "GEOPOS",
        complexity: "O(N), N: members requested",
        summary: "Returns the longitudes and latitudes of members.",
        arity: Arity::AtLeast(2),
        keys: &[SOURCE],
        args: &[Arg::key("key"), Arg::string("member").optional().multiple()],
        flags: Flags::READONLY,
        run: Run::Read(places::geopos),
        ..BASE
    },
    Command {
        name: "GEORADIUS",
        summary: "Finds the members within a radius of a position, optionally storing them.",
        arity: Arity::AtLeast(6),
        keys: &[
            SOURCE,
            destination("STORE", "STOREDIST", 6),
            destination("STOREDIST", "STORE", 6),
        ],
        args: &[
            Arg::key("key"),
            Arg::double("longitude"),
            Arg::double("latitude"),
            Arg::double("radius"),
            UNIT,
            WITH_COORD,
            WITH_DIST,
            WITH_HASH,
            COUNT,
            ORDER,
            STORE,
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
        run: Run::Write(search::georadius),
        history: &[("6.2.0", "ANY."), ("7.0.0", "Units in any case.")],
        deprecated: Some(("6.2.0", "GEOSEARCH and GEOSEARCHSTORE with BYRADIUS")),
        ..BASE
    },
    Command {
        name: "GEORADIUSBYMEMBER",
        summary: "Finds the members within a radius of another member, optionally storing them.",
        arity: Arity::AtLeast(5),
        keys: &[
            SOURCE,
            destination("STORE", "STOREDIST", 5),
            destination("STOREDIST", "STORE", 5),
        ],
        args: &[
            Arg::key("key"),
            Arg::string("member"),
            Arg::double("radius"),
            UNIT,
            WITH_COORD,
            WITH_DIST,
            WITH_HASH,
            COUNT,
            ORDER,
            STORE,
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
        run: Run::Write(search::georadiusbymember),
        history: &[("6.2.0", "ANY."), ("7.0.0", "Units in any case.")],
        deprecated: Some((
            "6.2.0",
            "GEOSEARCH and GEOSEARCHSTORE with BYRADIUS and FROMMEMBER",
        )),
        ..BASE
    },
    Command {
        name: "GEORADIUSBYMEMBER_RO",
        since: "3.2.10",
        summary: "Finds the members within a radius of another member.",
        arity: Arity::AtLeast(5),
        keys: &[SOURCE],
        args: &[
            Arg::key("key"),
            Arg::string("member"),
            Arg::double("radius"),
            UNIT,
            WITH_COORD,
            WITH_DIST,
            WITH_HASH,
            COUNT,
            ORDER,
        ],
        flags: Flags::READONLY,
        run: Run::Read(search::georadiusbymember_ro),
        deprecated: Some(("6.2.0", "GEOSEARCH with BYRADIUS and FROMMEMBER")),
        ..BASE
    },
    Command {
        name: "GEORADIUS_RO",
        since: "3.2.10",
        summary: "Finds the members within a radius of a position.",
        arity: Arity::AtLeast(6),
        keys: &[SOURCE],
        args: &[
            Arg::key("key"),
            Arg::double("longitude"),
            Arg::double("latitude"),
            Arg::double("radius"),
            UNIT,
            WITH_COORD,
            WITH_DIST,
            WITH_HASH,
            COUNT,
            ORDER,
        ],
        flags: Flags::READONLY,
        run: Run::Read(search::georadius_ro),
        history: &[("6.2.0", "ANY.")],
        deprecated: Some(("6.2.0", "GEOSEARCH with BYRADIUS")),
        ..BASE
    },
    Command {
        name: "GEOSEARCH",
        since: "6.2.0",
        summary: "Finds the members within a circle or a box.",
        arity: Arity::AtLeast(7),
        keys: &[SOURCE],
        args: &[
            Arg::key("key"),
            FROM,
            BY,
            ORDER,
            COUNT,
            WITH_COORD,
            WITH_DIST,
            WITH_HASH,
        ],
        flags: Flags::READONLY,
        run: Run::Read(search::geosearch),
        history: &[("7.0.0", "Units in any case.")],
        ..BASE
    },
    Command {
        name: "GEOSEARCHSTORE",
        since: "6.2.0",
        summary: "Stores the members within a circle or a box.",
        arity: Arity::AtLeast(8),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::one(2, KeyFlags::RO_ACCESS),
        ],
        args: &[
            Arg::key("destination"),
            Arg::key("source").spec(1),
            FROM,
            BY,
            ORDER,
            COUNT,
            Arg::word("storedist", "STOREDIST").optional(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(search::geosearchstore),
        history: &[("7.0.0", "Units in any case.")],
        ..BASE
    },
];

#[cfg(test)]
mod tests {
    use ringfort_protocol::OwnedArgs;

    use crate::{for_each_key, registry};

    /// Regression: with a repeated option, the key that was written was neither routed nor checked against the ACL.
    #[test]
    fn the_destination_that_is_written_is_among_the_keys() {
        for (options, expected) in [
            ("STORE a", "places a"),
            ("STORE a STORE b", "places b"),
            ("STOREDIST a COUNT 1 STOREDIST b STORE c", "places c b"),
            ("STORE STORE ASC", "places STORE"),
            ("STOREDIST STORE STORE b", "places b STORE"),
        ] {
            for head in [
                "GEORADIUS places 0 0 1 km",
                "GEORADIUSBYMEMBER places STORE 1 km",
            ] {
                let args = OwnedArgs::new(head.split(' ').chain(options.split(' ')));
                let (args, mut keys) = (args.as_args(), Vec::new());
                let command = registry().resolve(&args).unwrap().command;
                for_each_key(command, &args, |at, _| keys.push(args.at(at)));
                assert_eq!(keys.join(&b' '), expected.as_bytes(), "{head} {options}");
            }
        }
    }
}
