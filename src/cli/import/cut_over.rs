//! `ringfort import --cut-over`: stops a live import and reports whether the cluster has all data.

use std::time::{Duration, Instant};

use ringfort_import::{cut_over, end_without_source, ConnectTo, CutOverRequest, FollowEnd};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::{EXIT_DONE, EXIT_REFUSED};
use crate::operator::text::clean;
use crate::print::{complain, print};

const LINE_EVERY: Duration = Duration::from_secs(10);
/// A pause with less than this left is about to run out.
const PAUSE_LOW: Duration = Duration::from_secs(3);

/// Returns the exit code.
pub(super) fn run(connect: &ConnectTo, request: CutOverRequest) -> u8 {
    let (mut show_state, mut has_warned) = (state_printer(), false);
    let ended = cut_over(connect, request, &mut |state, pause_left| {
        show_state(state);
        let is_low = |left: &Duration| *left < PAUSE_LOW.max(request.pause / 5);
        if let Some(left) = pause_left.filter(is_low).filter(|_| !has_warned) {
            has_warned = true;
            complain(format_args!(
                "Warning: the pause expires in {:.1} s, and the cut-over is not complete ({}).",
                left.as_secs_f64(),
                clean(state)
            ));
        }
    });
    ended.map_or_else(|why| fail(&why), |end| report(&end))
}

/// Ends the import without the old server. Returns the exit code.
pub(super) fn run_forced(connect: &ConnectTo, accepts_loss: bool) -> u8 {
    let missing = match end_without_source(connect, &mut state_printer()) {
        Ok(missing) => missing,
        Err(why) => return fail(&why),
    };
    let headline = match missing.is_empty() {
        true => "All data received from the source is in the cluster; later writes to the source are not. Replication has stopped.",
        false => "Replication has stopped. Writes to the source since it was last reachable are not in the cluster.",
    };
    let printed = print(&format!("{headline}\n{}", listed("Missing", &missing)));
    exit_code(printed.is_ok() && (missing.is_empty() || accepts_loss))
}

/// Prints how an import ended. Returns the exit code.
pub(super) fn report(end: &FollowEnd) -> u8 {
    let printed = print(&text(end));
    exit_code(printed.is_ok() && end.failures().is_empty())
}

fn text(end: &FollowEnd) -> String {
    let (failures, timestamp) = (end.failures(), timestamp(end.moment_ms));
    let headline = match failures.is_empty() && end.accepted.is_empty() {
        true => format!("All writes to the source up to {timestamp} are in the cluster. Replication has stopped.\n"),
        false => format!("The import ended at {timestamp}, but it is not complete. Replication has stopped.\n"),
    };
    let pause = match end.pause_left {
        None => String::new(),
        Some(Duration::ZERO) => "Warning: the pause has expired. New writes to the source do not reach the cluster.\n".into(),
        Some(left) => format!(
            "{} in {:.1} s. Move the clients before then: later writes to the source, including paused ones, do not reach the cluster.\n",
            if left < PAUSE_LOW { "Warning: the pause expires" } else { "The pause ends" },
            left.as_secs_f64()
        ),
    };
    let lists = [
        ("Error", &failures),
        ("Missing", &end.accepted),
        ("Note", &end.notes),
    ];
    headline + &pause + &lists.map(|(label, lines)| listed(label, lines)).concat()
}

fn listed(label: &str, lines: &[String]) -> String {
    let lines = lines
        .iter()
        .map(|line| format!("{label}: {}.\n", clean(line)));
    lines.collect()
}

fn timestamp(unix_ms: u64) -> String {
    let timestamp = OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000);
    let text = timestamp
        .ok()
        .and_then(|timestamp| timestamp.format(&Rfc3339).ok());
    text.unwrap_or_else(|| format!("Unix time {unix_ms} ms"))
}

/// Prints the state that it is given, at most once in `LINE_EVERY`.
fn state_printer() -> impl FnMut(&str) {
    let mut shown = Instant::now();
    move |state| {
        if shown.elapsed() > LINE_EVERY {
            shown = Instant::now();
            complain(format_args!("waiting: {}", clean(state)));
        }
    }
}

fn fail(why: &str) -> u8 {
    complain(format_args!("ringfort: {}", clean(why)));
    EXIT_REFUSED
}

fn exit_code(is_success: bool) -> u8 {
    match is_success {
        true => EXIT_DONE,
        false => EXIT_REFUSED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_import_is_called_complete() {
        let mut end = FollowEnd {
            moment_ms: 1_766_239_387_250,
            pause_left: Some(Duration::from_secs(9)),
            ..FollowEnd::default()
        };
        let complete = text(&end);
        assert!(complete.starts_with("All writes to the source up to 2025-12-20T14:03:07.25Z"));
        assert!(complete.contains("The pause ends in 9.0 s"), "{complete}");
        (end.pause_left, end.missed_bytes) = (Some(Duration::from_secs(1)), 40);
        let late = text(&end);
        assert!(!late.contains("All writes") && late.contains("40 bytes"));
        assert!(
            late.contains("Warning: the pause expires in 1.0 s"),
            "{late}"
        );
    }
}
