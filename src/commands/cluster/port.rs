//! Restrictions on the cluster port, other than key routing, which the node checks. Redis Cluster has one database,
//! unless `cluster-databases` says otherwise, and a command may use only the keys of one slot.

use ringfort_cluster::{slot_of, Slot};
use ringfort_protocol::Args;
use ringfort_store::canonical_int;

use super::super::generic::OUT_OF_RANGE;
use crate::framework::registry::Registered;

/// The error of a write at a node that is listed as a replica.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// The error for a command marked [`super::super::Flags::CLUSTER_LIMITED`] on the cluster port, or `None` if it may
/// run. `databases` holds the number of databases on this port, and the total number.
pub fn refusal(command: &Registered, args: &Args, databases: [u32; 2]) -> Option<&'static str> {
    let [here, all] = databases;
    // The handler reports any other invalid number.
    let is_beyond = |number: Option<i64>| {
        number.is_some_and(|number| (i64::from(here)..i64::from(all)).contains(&number))
    };
    match command.command.name {
        "MOVE" if here == 1 => Some("ERR MOVE is not allowed in cluster mode"),
        "MOVE" if is_beyond(args.get(2).and_then(canonical_int)) => Some(OUT_OF_RANGE),
        "SWAPDB" => Some("ERR SWAPDB is not allowed in cluster mode"),
        "COPY" if is_beyond(copied_to(args)) => Some(match here {
            1 => "ERR Copying to another database is not allowed in cluster mode",
            _ => OUT_OF_RANGE,
        }),
        "SORT" | "SORT_RO" => sort_refusal(args),
        _ => None,
    }
}

/// The destination database of COPY, if it names one. If it names several, the last one counts.
fn copied_to(args: &Args) -> Option<i64> {
    (3..args.len().saturating_sub(1))
        .rfind(|&at| args.at(at).eq_ignore_ascii_case(b"DB"))
        .and_then(|at| canonical_int(args.at(at + 1)))
}

/// The error for the first option whose keys may be in another slot. A syntax error before it is left to the handler.
fn sort_refusal(args: &Args) -> Option<&'static str> {
    let (mut at, slot) = (2, Some(slot_of(args.at(1))));
    while at < args.len() {
        let is = |word: &[u8]| args.at(at).eq_ignore_ascii_case(word);
        let more = args.len() - at - 1;
        let is_elsewhere = || slot_of_pattern(args.at(at + 1)) != slot;
        at += match () {
            () if is(b"BY") && more >= 1 && args.at(at + 1).contains(&b'*') && is_elsewhere() => {
                return Some("ERR BY option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots.");
            }
            () if is(b"GET") && more >= 1 && args.at(at + 1) != b"#" && is_elsewhere() => {
                return Some("ERR GET option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots.");
            }
            () if is(b"BY") || is(b"GET") || is(b"STORE") => 2,
            () if is(b"LIMIT") => 3,
            () if is(b"ASC") || is(b"DESC") || is(b"ALPHA") => 1,
            () => return None,
        };
    }
    None
}

/// The slot of all keys that match a pattern, if its hash tag ends before the first wildcard, or it has no wildcard.
fn slot_of_pattern(pattern: &[u8]) -> Option<Slot> {
    let Some(wildcard) = pattern.iter().position(|it| b"*?[\\".contains(it)) else {
        return Some(slot_of(pattern));
    };
    let fixed = &pattern[..wildcard];
    let tag = &fixed[memchr::memchr(b'{', fixed)? + 1..];
    (memchr::memchr(b'}', tag)? > 0).then(|| slot_of(fixed))
}

#[cfg(test)]
mod tests {
    use super::super::super::registry;
    use super::*;
    use ringfort_protocol::OwnedArgs;

    fn refused(line: &str) -> Option<&'static str> {
        refused_with(1, line)
    }

    fn refused_with(databases: u32, line: &str) -> Option<&'static str> {
        let args = OwnedArgs::new(line.split(' '));
        let command = registry().resolve(&args.as_args()).expect("a command");
        refusal(command, &args.as_args(), [databases, 16])
    }

    #[test]
    fn there_is_one_database_by_default() {
        assert!(refused("MOVE k 1").is_some_and(|text| text.contains("MOVE is not allowed")));
        assert!(refused("SWAPDB 0 1").is_some_and(|text| text.contains("SWAPDB is not allowed")));
        let other = Some("ERR Copying to another database is not allowed in cluster mode");
        assert_eq!(refused("COPY a b db 1 REPLACE"), other);
        assert_eq!(refused("COPY a b REPLACE DB 15"), other);
        assert_eq!(refused("COPY a b DB 0 DB 1"), other);
        for fine in [
            "COPY a b",
            "COPY a b DB 0",
            "COPY a b DB 16",
            "COPY a b DB x",
            "COPY a b DB",
        ] {
            assert_eq!(refused(fine), None, "{fine}");
        }
    }

    #[test]
    fn there_are_more_databases_where_the_setting_says_so() {
        for line in ["MOVE k 3", "MOVE k x", "MOVE k 16", "COPY a b DB 3"] {
            assert_eq!(refused_with(4, line), None, "{line}");
        }
        for line in ["MOVE k 4", "COPY a b DB 15"] {
            assert_eq!(refused_with(4, line), Some(OUT_OF_RANGE), "{line}");
        }
        assert!(refused_with(4, "SWAPDB 0 1").is_some());
    }

    #[test]
    fn sort_makes_no_keys_in_other_slots() {
        let by = Some("ERR BY option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots.");
        let get = Some("ERR GET option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots.");
        for (line, expected) in [
            ("SORT l BY w_*", by),
            ("SORT_RO l DESC by w_* GET #", by),
            ("SORT l LIMIT 0 1 ALPHA GET # GET {l}*->f BY w{l}*", None),
            ("SORT l GET # GET {m}*", get),
            ("SORT l BY *{l}", by),
            ("SORT l BY {}{l}*", by),
            ("SORT l BY nosort GET x", get),
            ("SORT l BY nosort STORE d", None),
            ("SORT l LIMIT BY GET", None),
            ("SORT l nonsense BY w_*", None),
            ("SORT l GET", None),
        ] {
            assert_eq!(refused(line), expected, "{line}");
        }
    }
}
