//! Keeps the first candidates of a stream in some order, in memory for twice as many.

use std::cmp::Ordering;

use crate::cell::Cell;
use crate::rows::Candidate;
use crate::{Account, Index, Result};

pub type Order<'a> = &'a dyn Fn(&Candidate, &Candidate) -> Ordering;

pub struct Best<'a> {
    wanted: usize,
    /// Keys break its ties.
    order: Order<'a>,
    index: &'a Index,
    memory: &'a Account,
    kept: Vec<Candidate>,
    /// After a cut, the last of the wanted ones is at position `wanted - 1`.
    is_cut: bool,
}

fn bytes(candidate: &Candidate) -> usize {
    size_of::<Candidate>() + candidate.rank.sort.bytes() + Cell::bytes_of(&candidate.cells)
}

impl<'a> Best<'a> {
    pub fn new(wanted: usize, order: Order<'a>, index: &'a Index, memory: &'a Account) -> Self {
        Self {
            wanted,
            order,
            index,
            memory,
            kept: Vec::new(),
            is_cut: false,
        }
    }

    pub fn offer(&mut self, next: Candidate) -> Result<()> {
        if self.wanted == 0
            || self.is_cut && self.compare(&next, &self.kept[self.wanted - 1]).is_gt()
        {
            return Ok(());
        }
        self.memory.hold(bytes(&next))?;
        self.kept.push(next);
        if self.kept.len() / 2 >= self.wanted {
            self.cut();
        }
        Ok(())
    }

    /// In no particular order.
    pub fn finish(mut self) -> impl Iterator<Item = Candidate> + 'a {
        self.cut();
        self.kept
            .into_iter()
            .inspect(move |it| self.memory.release(bytes(it)))
    }

    fn cut(&mut self) {
        if self.kept.len() > self.wanted {
            let mut kept = std::mem::take(&mut self.kept);
            kept.select_nth_unstable_by(self.wanted - 1, |a, b| self.compare(a, b));
            self.memory
                .release(kept.drain(self.wanted..).map(|it| bytes(&it)).sum());
            (self.kept, self.is_cut) = (kept, true);
        }
    }

    fn compare(&self, a: &Candidate, b: &Candidate) -> Ordering {
        let key = |it: &Candidate| &self.index.document(it.id).key;
        (self.order)(a, b).then_with(|| key(a).cmp(key(b)))
    }
}
