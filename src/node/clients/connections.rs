//! The table of a worker's connections. A client can leave at any moment, so a [`ConnKey`] may be
//! stale, and every lookup by it returns an `Option`. Only an [`OpenConn`] proves that a connection
//! is still there.

/// A connection's index in its worker's table. `uses` distinguishes it from earlier occupants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnKey {
    pub place: u32,
    pub uses: u32,
}

/// Proof that a connection is open. The task that reads its requests owns it and lends it to the
/// request path. It cannot be copied, and closing the connection consumes it. Whatever outlives a
/// request keeps the [key](OpenConn::key) instead.
#[derive(Debug)]
pub struct OpenConn(ConnKey);

impl OpenConn {
    #[inline(always)]
    pub fn key(&self) -> ConnKey {
        self.0
    }
}

/// Holds a `T` for each open connection.
pub(crate) struct ConnTable<T> {
    /// Each with the [`ConnKey::uses`] of its last occupant.
    slots: Vec<(u32, Option<T>)>,
    /// Unused indexes of `slots`.
    free: Vec<u32>,
}

impl<T> ConnTable<T> {
    pub fn new() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
        }
    }

    pub fn open(&mut self, state: T) -> OpenConn {
        let place = self.free.pop().unwrap_or_else(|| {
            self.slots.push((0, None));
            self.slots.len() as u32 - 1
        });
        let slot = &mut self.slots[place as usize];
        let uses = slot.0.wrapping_add(1);
        *slot = (uses, Some(state));
        OpenConn(ConnKey { place, uses })
    }

    pub fn close(&mut self, OpenConn(conn): OpenConn) -> T {
        self.free.push(conn.place);
        let state = self.slots[conn.place as usize].1.take();
        state.expect("closing consumes the `OpenConn`")
    }

    #[inline(always)]
    pub fn of(&mut self, conn: &OpenConn) -> &mut T {
        let state = self.slots[conn.0.place as usize].1.as_mut();
        state.expect("closing consumes the `OpenConn`")
    }

    #[inline]
    pub fn get(&self, conn: ConnKey) -> Option<&T> {
        let (uses, state) = self.slots.get(conn.place as usize)?;
        state.as_ref().filter(|_| *uses == conn.uses)
    }

    #[inline]
    pub fn get_mut(&mut self, conn: ConnKey) -> Option<&mut T> {
        let (uses, state) = self.slots.get_mut(conn.place as usize)?;
        state
            .as_mut()
            .filter(|_| *uses == conn.uses || planted!(ClosedConnectionOverlooked))
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConnKey, &T)> {
        let slots = (0..).zip(&self.slots);
        slots.filter_map(|(place, &(uses, ref state))| {
            Some((ConnKey { place, uses }, state.as_ref()?))
        })
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().flat_map(|it| &mut it.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_key_does_not_reach_the_next_connection_in_its_slot() {
        let mut table = ConnTable::new();
        let first = table.open("first");
        let stale = first.key();
        assert_eq!(table.close(first), "first");
        assert_eq!(table.get(stale), None);
        let second = table.open("second");
        assert_eq!(second.key().place, stale.place);
        assert_eq!(table.get(stale), None);
        assert_eq!(table.get_mut(stale), None);
        assert_eq!(table.get(second.key()), Some(&"second"));
    }
}
