//! The arguments of one command, borrowed from the buffer they arrived in. Knows nothing of specific commands.

/// The start and end offsets of one argument in its buffer, in bytes.
pub type Span = (u32, u32);

/// A command's argument vector: `args[0]` is the command's name as the client wrote it.
///
/// The same view serves a client's read buffer and a log entry, so that a handler never knows
/// whether it runs live or at replay.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    buf: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Every span must be within `buf`; the parser and the entry decoder guarantee it.
    #[inline]
    pub fn new(buf: &'a [u8], spans: &'a [Span]) -> Self {
        Self { buf, spans }
    }

    /// The underlying buffer and the arguments' spans in it.
    #[inline]
    pub fn parts(&self) -> (&'a [u8], &'a [Span]) {
        (self.buf, self.spans)
    }

    /// Number of arguments, the command's name included.
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `index`; panics when there is none, so check the arity first (the table does).
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        let (start, end) = self.spans[index];
        &self.buf[start as usize..end as usize]
    }

    #[inline]
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.spans.len()).then(|| self.at(index))
    }

    /// All arguments from `first` on.
    #[inline]
    pub fn from(&self, first: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + 'a {
        let buf = self.buf;
        self.spans[first.min(self.spans.len())..]
            .iter()
            .map(move |&(start, end)| &buf[start as usize..end as usize])
    }

    /// The same command without its first argument: how a container command sees its subcommand.
    #[inline]
    pub fn tail(&self) -> Args<'a> {
        Args {
            buf: self.buf,
            spans: &self.spans[1.min(self.spans.len())..],
        }
    }

    /// `count` arguments starting at `first`, as a separate command; `None` if the range is out of bounds.
    pub fn part(&self, first: usize, count: usize) -> Option<Args<'a>> {
        let end = first.checked_add(count)?;
        Some(Args {
            buf: self.buf,
            spans: self.spans.get(first..end)?,
        })
    }

    /// The total size of all arguments in bytes.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        self.spans.iter().map(|&(s, e)| (e - s) as usize).sum()
    }

    /// A copy whose first argument is `name`.
    pub fn renamed(&self, name: &str) -> OwnedArgs {
        let mut renamed = OwnedArgs::with_capacity(self.len(), name.len() + self.payload_bytes());
        renamed.extend([name.as_bytes()].into_iter().chain(self.from(1)));
        renamed
    }
}

impl std::ops::Index<usize> for Args<'_> {
    type Output = [u8];
    #[inline]
    fn index(&self, index: usize) -> &[u8] {
        self.at(index)
    }
}

/// A buffer larger than this grows in steps of this size instead of doubling.
const LARGE_BYTES: usize = 1 << 20;
/// The capacity reserved when the first argument is added.
const FIRST_BYTES: usize = 128;
const FIRST_ARGS: usize = 12;
/// The header of an argument in a request is shorter.
const GAP_BYTES_MAX: u32 = 16;

/// An argument vector that owns its bytes, for tests and for commands that the node makes itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnedArgs {
    buf: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedArgs {
    #[inline]
    pub fn new<I, A>(args: I) -> Self
    where
        I: IntoIterator<Item = A>,
        A: AsRef<[u8]>,
    {
        let mut owned = Self {
            buf: Vec::new(),
            spans: Vec::new(),
        };
        owned.extend(args);
        owned
    }

    /// An empty vector with capacity for `count` arguments of `bytes` in total, which avoids repeated reallocation.
    pub fn with_capacity(count: usize, bytes: usize) -> Self {
        Self {
            buf: Vec::with_capacity(bytes),
            spans: Vec::with_capacity(count),
        }
    }

    /// Copies a command's arguments into an allocation of exactly their size.
    pub fn copy_of(args: &Args) -> Self {
        let mut end = 0;
        let moved = args.spans.iter().map(|&(from, to)| {
            let start = end;
            end += to - from;
            (start, end)
        });
        let spans = moved.collect();
        let mut buf = Vec::with_capacity(end as usize);
        args.from(0)
            .for_each(|arg| ringfort_copy::append(&mut buf, arg));
        Self { buf, spans }
    }

    /// An empty vector whose buffer has `bytes` of headroom before the first argument.
    pub fn with_room(bytes: usize) -> Self {
        Self {
            buf: vec![0; bytes],
            spans: Vec::new(),
        }
    }

    /// Removes all arguments and keeps the allocations.
    pub fn clear(&mut self) {
        self.buf.clear();
        self.spans.clear();
    }

    /// All `spans` must be within `buf`.
    pub fn from_parts(buf: Vec<u8>, spans: Vec<Span>) -> Self {
        Self { buf, spans }
    }

    /// The underlying buffer and the arguments' spans in it.
    pub fn into_parts(self) -> (Vec<u8>, Vec<Span>) {
        (self.buf, self.spans)
    }

    /// Appends arguments.
    pub fn extend<A: AsRef<[u8]>>(&mut self, args: impl IntoIterator<Item = A>) {
        for arg in args {
            let arg = arg.as_ref();
            if self.buf.len() > LARGE_BYTES && self.buf.capacity() - self.buf.len() < arg.len() {
                // Do not double a large buffer just to append a few words.
                self.buf.reserve_exact(arg.len() + LARGE_BYTES);
            }
            self.extend_with(|buf| ringfort_copy::append(buf, arg));
        }
    }

    /// Like [`OwnedArgs::extend`]. Arguments that lie close together, as those of a request do, are copied at once, with what is between them.
    #[inline]
    pub fn append(&mut self, args: &Args) {
        let (bytes, spans) = args.parts();
        let is_near = |it: &[Span]| it[1].0.wrapping_sub(it[0].1) <= GAP_BYTES_MAX;
        let ends = spans.first().zip(spans.last());
        let Some((first, last)) = ends.filter(|_| spans.windows(2).all(is_near)) else {
            return self.extend(args.from(0));
        };
        let shift = (self.buf.len() as u32).wrapping_sub(first.0);
        ringfort_copy::append(&mut self.buf, &bytes[first.0 as usize..last.1 as usize]);
        let moved = |it: &Span| (it.0.wrapping_add(shift), it.1.wrapping_add(shift));
        self.spans.extend(spans.iter().map(moved));
    }

    /// Appends the argument at `place` again. Both spans refer to the same bytes.
    pub fn repeat(&mut self, place: usize) {
        self.spans.push(self.spans[place]);
    }

    /// Appends one argument, whose bytes `write` appends to the buffer.
    pub fn extend_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if self.buf.capacity() == 0 {
            // Growing from nothing would reallocate five times for a typical command.
            self.buf.reserve(FIRST_BYTES);
            self.spans.reserve(FIRST_ARGS);
        }
        let start = self.buf.len() as u32;
        write(&mut self.buf);
        self.spans.push((start, self.buf.len() as u32));
    }

    /// Prepends arguments, without moving the bytes of the existing ones.
    pub fn extend_front<A: AsRef<[u8]>>(&mut self, args: impl IntoIterator<Item = A>) {
        let behind = self.spans.len();
        self.extend(args);
        self.spans.rotate_left(behind);
    }

    #[inline]
    pub fn as_args(&self) -> Args<'_> {
        Args::new(&self.buf, &self.spans)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_same_arguments_and_nothing_else() {
        let mut args = OwnedArgs::with_room(7);
        assert_eq!(OwnedArgs::copy_of(&args.as_args()).buf, b"");
        args.extend(["key", "", "value"]);
        args.extend_front(["SET"]);
        for first in 0..4 {
            let args = args.as_args();
            let part = args.part(first, 4 - first).unwrap();
            let copy = OwnedArgs::copy_of(&part);
            assert!(copy.as_args().from(0).eq(part.from(0)));
            assert_eq!(copy.buf, part.from(0).collect::<Vec<_>>().concat());
        }
    }
}
