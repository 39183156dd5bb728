//! File descriptors, and edge-triggered epoll as mio uses it.

use std::collections::BTreeMap;
use std::os::fd::RawFd;

use super::calls::{release_descriptor, reserve_descriptor};
use super::threads::{self, ThreadId};
use super::{with, Kernel, Pid, SocketId};

/// What a descriptor refers to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum File {
    Socket(SocketId),
    Epoll(usize),
    EventFd(usize),
}

#[derive(Default)]
pub(super) struct Files {
    descriptors: BTreeMap<RawFd, (Pid, File)>,
    open: BTreeMap<File, OpenFile>,
    epolls: Vec<Epoll>,
    event_fds: usize,
}

#[derive(Default)]
struct OpenFile {
    descriptors: usize,
    /// The epoll instances that watch it, each with its token.
    watchers: BTreeMap<usize, u64>,
}

#[derive(Default)]
struct Epoll {
    /// The files that have changed since the last wait.
    changed: Vec<File>,
    waiter: Option<ThreadId>,
}

/// Returns up to `count` pairs of a token and its events.
pub(super) fn epoll_wait(epoll: usize, count: usize, timeout_us: Option<u64>) -> Vec<(u64, u32)> {
    let is_idle = with(|kernel| {
        let epoll = &mut kernel.files.epolls[epoll];
        epoll.waiter = epoll.changed.is_empty().then(threads::current);
        epoll.changed.is_empty()
    });
    // A poll blocks too, or a thread that is never idle would stop the simulation.
    if is_idle || timeout_us == Some(0) {
        threads::block(timeout_us);
    }
    with(|kernel| kernel.take_events(epoll, count))
}

impl Kernel {
    /// `None` for a real descriptor.
    pub(super) fn file(&self, descriptor: RawFd) -> Option<File> {
        self.files.descriptors.get(&descriptor).map(|it| it.1)
    }

    pub(super) fn open(&mut self, file: File) -> RawFd {
        let descriptor = reserve_descriptor();
        self.files
            .descriptors
            .insert(descriptor, (self.pid(), file));
        self.files.open.entry(file).or_default().descriptors += 1;
        descriptor
    }

    pub(super) fn open_epoll(&mut self) -> RawFd {
        self.files.epolls.push(Epoll::default());
        self.open(File::Epoll(self.files.epolls.len() - 1))
    }

    pub(super) fn open_event_fd(&mut self) -> RawFd {
        self.files.event_fds += 1;
        self.open(File::EventFd(self.files.event_fds))
    }

    pub(super) fn close_descriptor(&mut self, descriptor: RawFd) {
        let (_, file) = self.files.descriptors.remove(&descriptor).expect("open");
        release_descriptor(descriptor);
        let open = self.files.open.entry(file).or_default();
        open.descriptors -= 1;
        if open.descriptors == 0 {
            self.files.open.remove(&file);
            if let File::Socket(socket) = file {
                self.close(socket);
            }
        }
    }

    pub(super) fn close_files_of(&mut self, pid: Pid) {
        let own = self.files.descriptors.iter().filter(|(_, it)| it.0 == pid);
        let mut own: Vec<(File, RawFd)> = own.map(|(number, it)| (it.1, *number)).collect();
        // The numbers come from the real kernel, and must not decide anything.
        own.sort_unstable();
        own.iter().for_each(|it| self.close_descriptor(it.1));
    }

    /// The sockets for which a process has a descriptor.
    pub fn sockets_of(&self, pid: Pid) -> Vec<SocketId> {
        let socket = |file: &(Pid, File)| match *file {
            (owner, File::Socket(socket)) if owner == pid => Some(socket),
            _ => None,
        };
        self.files.descriptors.values().filter_map(socket).collect()
    }

    /// Without a token, the file is no longer watched.
    pub(super) fn watch(&mut self, epoll: usize, file: File, token: Option<u64>) {
        let watchers = &mut self.files.open.entry(file).or_default().watchers;
        match token {
            Some(token) => watchers.insert(epoll, token),
            None => watchers.remove(&epoll),
        };
        if token.is_some() && matches!(file, File::Socket(it) if self.readiness(it) != 0) {
            self.notify(file);
        }
    }

    /// The readiness of a file has changed.
    pub(super) fn notify(&mut self, file: File) {
        let Some(open) = self.files.open.get(&file) else {
            return;
        };
        let mut waiters = Vec::new();
        for epoll in open.watchers.keys() {
            let epoll = &mut self.files.epolls[*epoll];
            if !epoll.changed.contains(&file) {
                // Sockets that are ready together are read in any order.
                let at = self.rng.index(epoll.changed.len() + 1);
                epoll.changed.insert(at, file);
            }
            waiters.extend(epoll.waiter.take());
        }
        waiters.into_iter().for_each(|thread| self.wake(thread));
    }

    fn take_events(&mut self, number: usize, count: usize) -> Vec<(u64, u32)> {
        let epoll = &mut self.files.epolls[number];
        epoll.waiter = None;
        let later = epoll.changed.split_off(count.min(epoll.changed.len()));
        let changed = std::mem::replace(&mut epoll.changed, later);
        let event = |file| {
            let token = *self.files.open.get(&file)?.watchers.get(&number)?;
            let events = match file {
                File::Socket(socket) => self.readiness(socket),
                _ => libc::EPOLLIN as u32,
            };
            (events != 0).then_some((token, events))
        };
        changed.into_iter().filter_map(event).collect()
    }
}
