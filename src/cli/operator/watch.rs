//! Polls on a background thread while the command handles Ctrl-C.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{sync_channel, Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::signal::unix::{signal, SignalKind};

use super::failure::CommandFailure;

/// How often the stop flag is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The exit code when a second signal ends the process immediately.
const EXIT_INTERRUPTED: i32 = 130;

/// Whether a stop signal has arrived.
#[derive(Clone, Default)]
pub(super) struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Catches Ctrl-C, SIGTERM and hangup. The first signal sets the flag; a second one exits.
    ///
    /// # Errors
    /// The signal handlers cannot be installed.
    pub(super) fn catch() -> io::Result<Self> {
        let stop = Self::default();
        let told = stop.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut signals = {
            let _within = runtime.enter();
            [
                SignalKind::interrupt(),
                SignalKind::terminate(),
                SignalKind::hangup(),
            ]
            .map(signal)
            .into_iter()
            .collect::<io::Result<Vec<_>>>()?
        };
        std::thread::Builder::new()
            .name("signals".into())
            .spawn(move || {
                runtime.block_on(async {
                    any(&mut signals).await;
                    told.tell();
                    any(&mut signals).await;
                    std::process::exit(EXIT_INTERRUPTED);
                });
            })?;
        Ok(stop)
    }

    pub(super) fn tell(&self) {
        self.0.store(true, Relaxed);
    }

    pub(super) fn is_requested(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// The raw flag, for code that does not handle signals.
    pub(super) fn flag(&self) -> &AtomicBool {
        &self.0
    }
}

async fn any(signals: &mut [tokio::signal::unix::Signal]) {
    std::future::poll_fn(|context| {
        let caught = signals
            .iter_mut()
            .any(|signal| signal.poll_recv(context).is_ready());
        match caught {
            true => std::task::Poll::Ready(()),
            false => std::task::Poll::Pending,
        }
    })
    .await;
}

/// Poll results in order; at most one is buffered.
pub(super) struct Observations<T>(Receiver<Result<T, CommandFailure>>);

/// Polls on a background thread, with this pause between polls, until the receiver is dropped.
pub(super) fn observe<T: Send + 'static>(
    pause: Duration,
    mut poll: impl FnMut() -> Result<T, CommandFailure> + Send + 'static,
) -> Observations<T> {
    let (seen, observations) = sync_channel(0);
    std::thread::spawn(move || {
        while seen.send(poll()).is_ok() {
            std::thread::sleep(pause);
        }
    });
    Observations(observations)
}

/// The outcome of waiting for a poll result.
pub(super) enum Observation<T> {
    Something(Result<T, CommandFailure>),
    /// A stop signal arrived.
    Stopped,
    /// The deadline passed.
    Late,
}

impl<T> Observations<T> {
    /// The next result; `None` after a stop signal.
    pub(super) fn next(&self, stop: &Stop) -> Option<Result<T, CommandFailure>> {
        match self.next_until(stop, None) {
            Observation::Something(observation) => Some(observation),
            Observation::Stopped | Observation::Late => None,
        }
    }

    pub(super) fn next_until(&self, stop: &Stop, end: Option<Instant>) -> Observation<T> {
        while !stop.is_requested() {
            if end.is_some_and(|end| Instant::now() >= end) {
                return Observation::Late;
            }
            match self.0.recv_timeout(POLL_INTERVAL) {
                Ok(observation) => return Observation::Something(observation),
                Err(RecvTimeoutError::Timeout) => {}
                // The poller exits early only on a panic, which has already been reported.
                Err(RecvTimeoutError::Disconnected) => return Observation::Stopped,
            }
        }
        Observation::Stopped
    }

    /// The next result, if one is ready.
    pub(super) fn ready(&self) -> Option<Result<T, CommandFailure>> {
        self.0.try_recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_seen_comes_in_order_until_it_is_stopped() {
        let mut number = 0;
        let observations = observe(Duration::ZERO, move || {
            number += 1;
            match number {
                2 => Err(CommandFailure::Unreachable("gone".into())),
                number => Ok(number),
            }
        });
        let stop = Stop::default();
        assert!(matches!(observations.next(&stop), Some(Ok(1))));
        assert!(matches!(
            observations.next(&stop),
            Some(Err(CommandFailure::Unreachable(_)))
        ));
        assert!(matches!(observations.next(&stop), Some(Ok(3))));
        assert!(matches!(
            observations.next_until(&stop, Some(Instant::now())),
            Observation::Late
        ));
        stop.tell();
        assert!(observations.next(&stop).is_none());
    }
}
