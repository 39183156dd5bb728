//! Locks all keys of all groups (RF.LOCKALL), for a transaction that uses whole databases. It then
//! lists keys if it has to, fetches those that it names, and commits in two phases like any other.
//!
//! Every group is probed first. Otherwise one without a leader would keep all others locked until the
//! transaction fails.

use super::Replied;
use ringfort_commands::steps::{LockMode, StepError, StepKind};
use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, GroupMap, SlotSet};
use ringfort_commands::cluster::SlotList;
use ringfort_commands::internal::exclusive::{read_sizes, Extent, Listing};
use ringfort_commands::report::DatabaseSize;
use ringfort_protocol::OwnedArgs;

use super::{Coordinator, CoordinatorAction, Participant, Protocol, Stage, Step};
use crate::multikey::scan::pages::Page;

/// A group leaves at most this many expired keys out of its sizes.
const COUNTED_KEYS_MAX: usize = 4096;

/// What an exclusive transaction needs of the groups.
pub(crate) struct Exclusion {
    pub listings: Vec<Listing>,
    /// At a master on the cluster port: the slots that it covers.
    pub slots: Option<SlotSet>,
    /// Whether groups without any of those take part.
    pub locks_others: bool,
    /// Whether the groups report the sizes of those slots, and in full.
    pub needs_sizes: bool,
}

/// The calls of KEYS, SCAN and RANDOMKEY in a transaction.
#[derive(Default)]
pub(super) struct Listings {
    wanted: Vec<Listing>,
    /// The steps that are left of the listing that was last taken from `wanted`: one for each database.
    begun: Vec<(u16, Listing, Option<Page>)>,
    pages: Vec<Page>,
    replies: Vec<(ListingOf, Vec<u8>)>,
    /// By group, what follows the map version in its lock.
    sized_slots: BTreeMap<GroupId, Vec<u8>>,
}

/// What a group's reply to a [`Listing`] is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListingOf {
    pub database: u16,
    pub is_fetched: bool,
}

impl Coordinator {
    /// Makes every group a participant, or those with its slots. To be called before [`Coordinator::begin`].
    pub(crate) fn make_exclusive(&mut self, map: &GroupMap, needs: Exclusion) {
        self.listings.wanted = needs.listings;
        let locks_others = needs.locks_others || needs.slots == Some(SlotSet::EMPTY);
        for &group in map.serving() {
            let slots = needs.slots.as_ref().zip(map.slots(group));
            let shared = slots.filter(|(own, all)| !own.includes(all));
            let shared = shared.map(|(own, all)| all.without(&all.without(own)));
            if needs.needs_sizes {
                let list = shared.as_ref().map_or(b"*".to_vec(), SlotList::of);
                (self.listings.sized_slots).insert(group, [&b":"[..], &list].concat());
            }
            // It may still take part for a key that was predicted.
            if !locks_others && shared.is_some_and(|it| it.is_empty()) {
                continue;
            }
            if let Err(at) = self
                .participants
                .binary_search_by_key(&group, |it| it.group)
            {
                self.participants
                    .insert(at, Participant::new(group, OwnedArgs::new(["*"])));
            }
        }
        // Exclusive transactions queue here, instead of each taking some groups and starting over.
        self.participants[0].is_contended = true;
        (self.protocol, self.key_totals) = (Protocol::TwoPhase, Some(Vec::new()));
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.key_totals.is_some()
    }

    pub(super) fn probe_groups(&mut self) -> Vec<Step> {
        let step = self.lock_all_args(LockMode::Probe, b"");
        self.broadcast(Stage::LockingGroups, Self::fetch_keys, |_, _| {
            Some(step.clone())
        })
    }

    /// The steps to send when none is in flight. Contended groups go first, as for keys.
    pub(super) fn lock_next_groups(&mut self) -> Vec<Step> {
        if self.failure.is_some() {
            return self.abort();
        }
        let unlocked = (0..self.participants.len()).filter(|at| !self.participants[*at].is_locked);
        let (first, others): (Vec<usize>, Vec<usize>) =
            unlocked.partition(|at| self.participants[*at].is_contended);
        if self.must_reserve(&first) {
            return self.reserve(first, Self::group_step);
        }
        let next = if first.is_empty() { others } else { first };
        if next.is_empty() {
            return self.list_next();
        }
        self.stage = Stage::LockingGroups;
        let lock = |at: usize| {
            let (at, mut step) = self.group_step(at, self.lock_mode(at));
            let participant = &mut self.participants[at];
            // The lock may be taken even if the reply is an error.
            participant.is_locked = true;
            step.extend(participant.lock.as_args().from(1).take(COUNTED_KEYS_MAX));
            (at, step)
        };
        next.into_iter().map(lock).collect()
    }

    fn group_step(&mut self, at: usize, mode: LockMode) -> Step {
        self.participants[at].is_awaited = true;
        let sized = self.listings.sized_slots.get(&self.participants[at].group);
        (
            at,
            self.lock_all_args(mode, sized.map_or(&[], Vec::as_slice)),
        )
    }

    /// Handles the reply to a probe or a lock.
    pub(super) fn group_locked(&mut self, at: usize, reply: Replied) -> Vec<Step> {
        if let Some(error) = reply.error() {
            self.participants[at].is_locked &= error != StepError::Taken;
            self.fail(at, reply);
        }
        for size in read_sizes(reply.bytes).unwrap_or_default() {
            let number = usize::from(size.number as u16);
            let totals = self.key_totals.get_or_insert_default();
            totals.resize(totals.len().max(number + 1), DatabaseSize::default());
            totals[number].add(&size);
            let sizes = &mut self.participants[at].sizes;
            sizes.resize(sizes.len().max(number + 1), 0);
            sizes[number] = size.keys as usize;
        }
        self.when_all_replied(Self::lock_next_groups)
    }

    fn list_next(&mut self) -> Vec<Step> {
        if self.failure.is_some() {
            return self.abort();
        }
        while self.listings.begun.is_empty() && self.begin_listing() {}
        if let Some((database, listing, page)) = self.listings.begun.pop() {
            let mut head = self.lock_all_args(LockMode::List, b"");
            head.extend([database.to_string().as_bytes(), &listing.pattern]);
            let stage = Stage::Listing(ListingOf {
                database,
                is_fetched: listing.is_fetched,
            });
            return self.broadcast(stage, Self::list_next, |_, it| {
                let mut step = head.clone();
                match (page.map(|page| page.range_in(it.group)), listing.extent) {
                    (Some(None), _) => return None,
                    (Some(Some((from, end))), _) if (from, end) != Page::WHOLE_GROUP => {
                        step.extend([from.to_string(), end.to_string()]);
                    }
                    (_, Extent::Between(from, end)) => {
                        step.extend([from.to_string(), end.to_string()])
                    }
                    (_, Extent::Sample(keys)) => step.extend([keys.to_string()]),
                    _ => {}
                }
                Some(step)
            });
        }
        if self.listings.replies.is_empty() {
            return self.fetch_keys();
        }
        (self.stage, self.action) = (Stage::Executing, Some(CoordinatorAction::Listed));
        Vec::new()
    }

    /// Plans the steps of the next listing. Returns false if there is none.
    fn begin_listing(&mut self) -> bool {
        let Some(listing) = self.listings.wanted.pop() else {
            return false;
        };
        let totals = (0..).zip(self.key_totals.iter().flatten());
        let is_listed =
            |it: &(u16, &DatabaseSize)| it.1.keys > 0 && listing.database.unwrap_or(it.0) == it.0;
        let databases: Vec<u16> = totals.filter(is_listed).map(|it| it.0).collect();
        let mut page = None;
        if let Extent::Page { cursor, count } = listing.extent {
            let size = |it: &Participant| {
                let sizes = databases.iter().map(|at| it.sizes.get(usize::from(*at)));
                (it.group, sizes.flatten().copied().max().unwrap_or(0))
            };
            let call = (listing.database, cursor, count);
            page = Some(Page::new(call, self.participants.iter().map(size)));
        }
        self.listings.pages.extend(page);
        let steps = databases.iter().map(|it| (*it, listing.clone(), page));
        self.listings.begun.extend(steps);
        true
    }

    /// The pages that the groups have listed for calls of SCAN.
    pub fn pages(&self) -> &[Page] {
        &self.listings.pages
    }

    pub(super) fn listed(&mut self, at: usize, of: ListingOf, reply: Replied) -> Vec<Step> {
        match reply.error().is_some() {
            true => self.fail(at, reply),
            false => self.listings.replies.push((of, reply.bytes.to_vec())),
        }
        self.when_all_replied(Self::list_next)
    }

    /// The names that the groups have listed.
    pub fn take_listed(&mut self) -> Vec<(ListingOf, Vec<u8>)> {
        std::mem::take(&mut self.listings.replies)
    }

    /// Begins to fetch keys. In the groups of `planned`, their keys replace those that it began with.
    pub fn fetch_instead(&mut self, planned: Vec<Participant>) -> Vec<Step> {
        for new in planned {
            match self
                .participants
                .binary_search_by_key(&new.group, |it| it.group)
            {
                Ok(at) => {
                    self.participants[at] = Participant {
                        is_locked: true,
                        ..new
                    }
                }
                // A group was divided meanwhile.
                Err(_) => return self.give_up(CoordinatorAction::Retry),
            }
        }
        self.fetch_keys()
    }

    fn lock_all_args(&self, mode: LockMode, sized_slots: &[u8]) -> OwnedArgs {
        let version = [self.map_version.to_string().as_bytes(), sized_slots].concat();
        StepKind::LockAll.args(self.id, &[&mode.encode(), &version])
    }
}
