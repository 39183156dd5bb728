//! Connections that use the memcached protocol. Requests are translated to commands as they are
//! read, and replies are translated just before they are sent. Everything in between is as for
//! RESP.

use std::cell::RefCell;
use std::task::{Context, Poll};

use ringfort_node::items::{ask, Asked, ItemAnswers, ItemNode};
use ringfort_node::{settings, Worker};
use ringfort_protocol::memcached::ItemParser;
use tokio::io::ReadBuf;

use super::{Connection, Handle, Next, Ran, SHARED_READ_BYTES};

/// A larger buffer is freed when it is empty.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The largest value that a client may send before it has logged in.
const LOGIN_BYTES_MAX: usize = 16 << 10;

/// The input of a memcached client.
#[derive(Default)]
pub(super) struct ItemInput {
    parser: ItemParser,
    /// Bytes that have not been parsed yet.
    rest: Vec<u8>,
    /// There may be whole requests in `rest`.
    is_more: bool,
    calls: Vec<u8>,
}

impl ItemInput {
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty() && !self.parser.is_skipping()
    }

    pub fn untranslated_bytes(&self) -> usize {
        self.rest.len()
    }

    /// Keeps bytes for the next read.
    pub fn add(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
        self.is_more |= !bytes.is_empty();
    }

    /// Translates complete requests to commands, and keeps the rest.
    fn take(&mut self, new: &[u8], is_known: bool, answers: &RefCell<ItemAnswers>) {
        let mut answers = answers.borrow_mut();
        let is_first = self.rest.is_empty();
        if !is_first {
            self.rest.extend_from_slice(new);
        }
        let input = if is_first { new } else { &self.rest };
        let (parser, calls) = (&mut self.parser, &mut self.calls);
        let Asked { consumed, is_more } = ask(parser, input, is_known, calls, &mut answers);
        self.is_more = is_more;
        match is_first {
            true => self.rest.extend_from_slice(&new[consumed..]),
            false => drop(self.rest.drain(..consumed)),
        }
        if self.rest.is_empty() && self.rest.capacity() > KEPT_BYTES_MAX {
            self.rest = Vec::new();
        }
    }
}

impl Connection {
    /// As [`Connection::poll_read`], for a client that speaks memcached's protocol.
    pub(super) fn poll_read_items(&mut self, cx: &mut Context<'_>) -> Poll<Ran> {
        let (local, handle) = (self.local.clone(), self.handle.clone());
        let Some((mut items, answers)) = self.items.take().zip(handle.answers.as_ref()) else {
            return Poll::Ready(Ran::Stopped(Next::Close));
        };
        let is_known = self.session.authenticated;
        items.parser.value_bytes_max = if is_known {
            let mut live = local.live.borrow_mut();
            live.refresh();
            live.memcached_item_size_max_bytes as usize
        } else {
            LOGIN_BYTES_MAX
        };
        answers.borrow_mut().value_bytes = local.reply_memory().value_bytes() as usize;
        let mut new = 0;
        let has_follow_ups = answers.borrow().has_follow_ups();
        // A listing waits for its replies, and for the client to read the previous page.
        if answers.borrow().is_listing() && (!has_follow_ups || handle.is_blocked.get()) {
            self.items = Some(items);
            return Poll::Pending;
        } else if has_follow_ups {
            answers.borrow_mut().follow_up(&mut items.calls);
        } else if items.is_more {
            items.take(&[], is_known, answers);
        } else {
            let mut buffer = local.read_buffer.borrow_mut();
            let mut into = ReadBuf::new(&mut buffer[..SHARED_READ_BYTES.min(self.read_bytes_max)]);
            let read = self.read_socket(cx, &mut into);
            new = into.filled().len();
            match read {
                // Translated requests would take several times the memory while they wait.
                Poll::Ready(Ok(())) if new > 0 && self.needs_turn() => {
                    items.add(&buffer[..new]);
                    self.items = Some(items);
                    return Poll::Ready(self.queue_for_turn(new));
                }
                Poll::Ready(Ok(())) if new > 0 => items.take(&buffer[..new], is_known, answers),
                read => {
                    self.items = Some(items);
                    return match read {
                        Poll::Pending => Poll::Pending,
                        Poll::Ready(end) => self.end_of_input(end.is_err()),
                    };
                }
            }
        }
        let mut calls = std::mem::take(&mut items.calls);
        self.items = Some(items);
        let ran = match self.input.is_empty() {
            true if calls.is_empty() => Ran::All,
            true => {
                let (consumed, ran) = self.run_requests(&mut calls, new);
                self.input.add(&calls[consumed..]);
                ran
            }
            false => {
                self.input.add(&calls);
                self.run_input(new)
            }
        };
        calls.clear();
        if let (Some(items), true) = (&mut self.items, calls.capacity() <= KEPT_BYTES_MAX) {
            items.calls = calls;
        }
        self.hold_items(answers);
        Poll::Ready(ran)
    }

    /// Counts these buffers towards `maxmemory-clients`.
    fn hold_items(&self, answers: &RefCell<ItemAnswers>) {
        let rest = self.items.as_ref().map_or(0, |items| items.rest.len());
        let held = rest + answers.borrow().held_bytes();
        if held > KEPT_BYTES_MAX || self.handle.holds_requests() {
            let mut worker = self.local.worker.lock();
            let held = held + self.input.len();
            self.handle.hold_requests(&mut worker, held);
        }
    }
}

impl Handle {
    /// For a memcached client, translates the ready replies. They must be sent or moved to the
    /// backlog before more arrive.
    #[inline]
    pub(super) fn translate(&self, worker: &mut Worker) {
        if let Some(answers) = &self.answers {
            self.translate_for(answers, worker);
        }
    }

    /// [`Handle::take_replies`] for a memcached client, whose `noreply` commands produce no text.
    pub(super) fn take_text(&self, worker: &mut Worker) -> Option<Vec<u8>> {
        self.translate(worker);
        let outbox = worker.cx.io.outbox_if_open(self.conn)?;
        (!outbox.out.is_empty()).then(|| std::mem::take(&mut outbox.out))
    }

    fn translate_for(&self, answers: &RefCell<ItemAnswers>, worker: &mut Worker) {
        let outbox = worker.cx.io.outbox_if_open(self.conn);
        let Some(outbox) = outbox.filter(|it| !it.out.is_empty() && !self.is_broken.get()) else {
            return;
        };
        let replies = std::mem::take(&mut outbox.out);
        let mut text = worker.cx.io.buffers.take();
        let node = ItemNode {
            settings: settings(&worker.shared),
            counters: worker.cx.shared.stats.items(),
            worker: worker.cx.number.into(),
        };
        let was_listing = answers.borrow().is_listing();
        if !answers.borrow_mut().translate(&replies, &node, &mut text) {
            tracing::error!(
                client = self.client.id,
                "closing client: cannot translate a reply to the memcached protocol"
            );
            self.is_closing.set(true);
        }
        if answers.borrow().has_follow_ups() || was_listing && !answers.borrow().is_listing() {
            // These calls, or the requests that have waited for the listing, need no more input.
            self.wake();
        }
        if let Some(outbox) = worker.cx.io.outbox_if_open(self.conn) {
            outbox.out = text;
        }
        worker.cx.io.buffers.give_back(replies);
    }
}
