//! Clients of several nodes read a key while it expires. Once one has found it missing, no later
//! read may find it, whatever the clock of its node shows.

use ringfort_cluster::sim::{Micros, SimRng};

use super::replies::{Outcome, Reply};
use super::{Call, Request};
use crate::context::Context;
use crate::plan::MILLISECOND;

/// The key is read for this long after its TTL.
const READ_AFTER_US: Micros = 100 * MILLISECOND;

#[derive(Clone, Copy)]
pub enum ShortLivedCall {
    Set { key: u64, ttl_ms: u64 },
    Get { key: u64, sent_at: Micros },
}

#[derive(Default)]
pub struct ShortLived {
    /// The key that was set last, and until when it is read.
    key: u64,
    read_until: Micros,
    /// When a reply first showed that it has expired.
    missing_since: Option<Micros>,
}

impl ShortLived {
    pub fn next(&self, unique: u64, context: &Context, rng: &mut SimRng) -> Request {
        let (now, (shortest_ms, longest_ms)) = (context.now(), context.plan.short_ttl_ms);
        let (line, call) = if now < self.read_until {
            let (key, sent_at) = (self.key, now);
            (
                format!("GET short{key}"),
                ShortLivedCall::Get { key, sent_at },
            )
        } else {
            let (key, ttl_ms) = (unique, rng.between(shortest_ms, longest_ms));
            let line = format!("SET short{key} 1 PX {ttl_ms}");
            (line, ShortLivedCall::Set { key, ttl_ms })
        };
        Request::new(&line, Call::ShortLived(call))
    }

    pub fn record(
        &mut self,
        call: ShortLivedCall,
        outcome: &Outcome,
        context: &mut Context,
    ) -> Result<(), String> {
        let (Outcome::Answered(reply), now) = (outcome, context.now()) else {
            return Ok(());
        };
        match call {
            ShortLivedCall::Set { key, ttl_ms } if now >= self.read_until => {
                let read_until = now + ttl_ms * MILLISECOND + READ_AFTER_US;
                (self.key, self.read_until, self.missing_since) = (key, read_until, None);
            }
            ShortLivedCall::Get { key, sent_at } if key == self.key => match reply {
                Reply::Nil => {
                    context.count("expiries seen", self.missing_since.is_none().into());
                    self.missing_since.get_or_insert(now);
                }
                _ if self.missing_since.is_some_and(|since| since < sent_at) => {
                    return Err("a key that had expired is back".into());
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}
