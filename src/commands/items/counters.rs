//! Counts the requests of memcached clients by outcome, on the node that they are connected to.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringfort_protocol::memcached::{ItemRequest, MetaKind};
use ringfort_protocol::replies::Frame;

/// Declares the counters with their names in `stats`.
macro_rules! counters {
    ($($variant:ident: $name:literal,)*) => {
        #[derive(Clone, Copy)]
        enum Counter { $($variant,)* }

        const NAMES: &[&str] = &[$($name,)*];
    };
}

counters! {
    Gets: "cmd_get",
    Sets: "cmd_set",
    Flushes: "cmd_flush",
    Touches: "cmd_touch",
    GetHits: "get_hits",
    GetMisses: "get_misses",
    DeleteMisses: "delete_misses",
    DeleteHits: "delete_hits",
    IncrMisses: "incr_misses",
    IncrHits: "incr_hits",
    DecrMisses: "decr_misses",
    DecrHits: "decr_hits",
    CasMisses: "cas_misses",
    CasHits: "cas_hits",
    CasConflicts: "cas_badval",
    TouchHits: "touch_hits",
    TouchMisses: "touch_misses",
    TooLarge: "store_too_large",
    NoMemory: "store_no_memory",
    Logins: "auth_cmds",
    FailedLogins: "auth_errors",
    Stored: "total_items",
}

/// How a request is counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Operation {
    #[default]
    Uncounted,
    Get,
    Touch,
    Store,
    Cas,
    Delete,
    Incr,
    Decr,
    Flush,
    TooLarge,
    Login,
}

impl Operation {
    #[inline]
    pub fn of(request: &ItemRequest) -> Self {
        let either = |condition, yes, no| if condition { yes } else { no };
        match request {
            ItemRequest::Get { exptime, .. } | ItemRequest::GetOne { exptime, .. } => {
                either(exptime.is_some(), Self::Touch, Self::Get)
            }
            ItemRequest::Store(store) => either(store.version.is_some(), Self::Cas, Self::Store),
            ItemRequest::Count { is_up, .. } => either(*is_up, Self::Incr, Self::Decr),
            ItemRequest::Touch { .. } => Self::Touch,
            ItemRequest::Delete { .. } => Self::Delete,
            ItemRequest::Flush { .. } => Self::Flush,
            ItemRequest::TooLarge { .. } => Self::TooLarge,
            ItemRequest::Login { .. } => Self::Login,
            ItemRequest::Meta(meta) => match meta.kind {
                MetaKind::Get => either(meta.flags.has(b'T'), Self::Touch, Self::Get),
                MetaKind::Store => either(meta.flags.has(b'C'), Self::Cas, Self::Store),
                MetaKind::Delete => Self::Delete,
                MetaKind::Count => either(meta.mode() == Ok(b'D'), Self::Decr, Self::Incr),
                MetaKind::Debug => Self::Uncounted,
            },
            _ => Self::Uncounted,
        }
    }
}

/// The counters of one worker, on cache lines of their own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct ItemCounters([AtomicU64; NAMES.len()]);

impl ItemCounters {
    pub fn reset(&self) {
        self.0.iter().for_each(|count| count.store(0, Relaxed));
    }

    /// The name of each counter, with its sum over `workers`.
    pub(super) fn totals(workers: &[Self]) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let sum = move |at: usize| workers.iter().map(|it| it.0[at].load(Relaxed)).sum();
        (0..NAMES.len()).map(move |at| (NAMES[at], sum(at)))
    }

    #[inline]
    fn add(&self, counter: Counter) {
        self.0[counter as usize].fetch_add(1, Relaxed);
    }

    /// Counts the reply for one key.
    #[inline]
    pub(super) fn count(&self, operation: Operation, reply: Frame) {
        use Counter::*;
        let is_miss = matches!(
            reply,
            Frame::Null | Frame::Int(0) | Frame::Status(b"NOT_FOUND")
        );
        let lookup = |hit, miss| self.add(if is_miss { miss } else { hit });
        match (operation, reply) {
            (Operation::Uncounted, _) | (_, Frame::Array(_)) => {}
            (Operation::TooLarge, _) => self.add(TooLarge),
            (Operation::Login, _) => {
                self.add(Logins);
                if matches!(reply, Frame::Error(_)) {
                    self.add(FailedLogins);
                }
            }
            (Operation::Store | Operation::Cas, Frame::Error(error)) => {
                if error.starts_with(b"OOM ") {
                    self.add(NoMemory);
                }
            }
            (_, Frame::Error(_)) => {}
            (Operation::Get, _) => {
                self.add(Gets);
                lookup(GetHits, GetMisses);
            }
            (Operation::Touch, _) => {
                self.add(Touches);
                lookup(TouchHits, TouchMisses);
            }
            (Operation::Store | Operation::Cas, _) => {
                self.add(Sets);
                let is_refused = matches!(reply, Frame::Status(b"EXISTS" | b"NOT_STORED"));
                if !is_miss && !is_refused {
                    self.add(Stored);
                }
                if operation == Operation::Cas {
                    lookup(if is_refused { CasConflicts } else { CasHits }, CasMisses);
                }
            }
            (_, Frame::Status(b"EXISTS")) => {}
            (Operation::Delete, _) => lookup(DeleteHits, DeleteMisses),
            (Operation::Incr, _) => lookup(IncrHits, IncrMisses),
            (Operation::Decr, _) => lookup(DecrHits, DecrMisses),
            (Operation::Flush, _) => self.add(Flushes),
        }
    }
}
