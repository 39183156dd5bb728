//! What the client's node must know to undo a blocking command, if the client is gone when the reply arrives. It is appended to the
//! reply, and removed before a client sees that:
//!
//! ```text
//! reply | (key, u32 key length, u64 expiry time, EXPIRY)* | Waited
//! ```
//!
//! A reply ends with a line feed, and these tags differ from that.

use ringfort_store::Timestamp;

const EXPIRY: u8 = 3;

/// Whether a command was blocked before it got its data. If not, Redis would have answered it before it noticed a disconnect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Waited {
    #[default]
    No = 0,
    /// When it arrived, the write with its data was not acknowledged yet. That may be a write of its own connection.
    ForUnacknowledged = 1,
    Yes = 2,
}

impl Waited {
    /// Whether it counts as blocked. `is_alone` says that its connection had no other command in flight.
    pub fn was_blocked(self, is_alone: bool) -> bool {
        self == Self::Yes || self == Self::ForUnacknowledged && is_alone
    }
}

/// The circumstances in which a blocking command got its data.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Handover {
    pub waited: Waited,
    /// Those of its keys that had a TTL.
    pub expiries: Vec<(Box<[u8]>, Timestamp)>,
}

impl Handover {
    /// Whether a reply has data. Errors and internal markers are recognized by all their bytes, so nothing may follow them.
    pub fn may_follow(reply: &[u8]) -> bool {
        matches!(reply.first(), Some(b'*' | b'$' | b'%' | b':'))
    }

    pub fn append_to(&self, reply: &mut Vec<u8>) {
        for (key, at) in &self.expiries {
            reply.extend_from_slice(key);
            reply.extend_from_slice(&(key.len() as u32).to_le_bytes());
            reply.extend_from_slice(&at.0.to_le_bytes());
            reply.push(EXPIRY);
        }
        reply.push(self.waited as u8);
    }

    /// Separates a reply from its handover, which is the default if it has none.
    pub fn split(reply: &[u8]) -> (&[u8], Self) {
        let (mut rest, waited) = match reply {
            [rest @ .., 0] => (rest, Waited::No),
            [rest @ .., 1] => (rest, Waited::ForUnacknowledged),
            [rest @ .., 2] => (rest, Waited::Yes),
            _ => return (reply, Self::default()),
        };
        let expiries = std::iter::from_fn(|| {
            let (before, at) = rest.strip_suffix(&[EXPIRY])?.split_last_chunk()?;
            let (before, len) = before.split_last_chunk()?;
            let start = (before.len()).checked_sub(u32::from_le_bytes(*len) as usize)?;
            rest = &before[..start];
            Some((before[start..].into(), Timestamp(u64::from_le_bytes(*at))))
        });
        let expiries = expiries.collect();
        (rest, Self { waited, expiries })
    }

    pub fn expiry_of(&self, key: &[u8]) -> Option<Timestamp> {
        let found = self.expiries.iter().rfind(|(of, _)| **of == *key);
        found.map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: with a handover, the marker was not recognized, and reached the client in place of a reply.
    #[test]
    fn nothing_follows_the_marker_of_a_deposed_leader() {
        assert!(!Handover::may_follow(crate::request::identity::IN_DOUBT));
        assert!(!Handover::may_follow(b"-WRONGTYPE\r\n") && Handover::may_follow(b"$1\r\na\r\n"));
    }

    #[test]
    fn a_reply_comes_back_unchanged_whatever_its_bytes() {
        let reply = b"$2\r\n\x03\x02\r\n";
        assert_eq!(Handover::split(reply), (&reply[..], Handover::default()));
        let keys = [&b"\x03\r\n"[..], b""].map(|key| (key.into(), Timestamp(2570)));
        let handover = Handover {
            waited: Waited::Yes,
            expiries: keys.into(),
        };
        let mut sent = reply.to_vec();
        handover.append_to(&mut sent);
        let (received, read) = Handover::split(&sent);
        assert_eq!((received, read.waited), (&reply[..], Waited::Yes));
        assert_eq!(read.expiry_of(b"\x03\r\n"), Some(Timestamp(2570)));
        assert_eq!((read.expiries.len(), read.expiry_of(b"other")), (2, None));
    }
}
