//! Requests a cut-over from a running import, through its key in the cluster, and waits for the result. Does not connect to the old server.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::note::{ImportNote, SILENCE_MAX};
use super::state::ConnectTo;
use crate::link::{LinkError, ServerLink};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How the import is to end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CutOverRequest {
    /// How long to pause writes on the old server; zero for no pause.
    pub pause: Duration,
    /// End even if keys or commands are known to be missing.
    pub accepts_loss: bool,
}

/// How an import ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowEnd {
    /// The cluster caught up with what the old server had written at this Unix time.
    pub moment_ms: u64,
    /// Bytes that the old server has written since, which are not in the cluster.
    pub missed_bytes: u64,
    /// What was left of the pause at the end; `None` without a pause.
    pub pause_left: Option<Duration>,
    /// Other reasons for which data is or may be missing.
    pub errors: Vec<String>,
    /// Missing data that the request accepted.
    pub accepted: Vec<String>,
    /// Additional information for the operator.
    pub notes: Vec<String>,
}

impl FollowEnd {
    /// Everything that makes this end a failure.
    pub fn failures(&self) -> Vec<String> {
        let missed = (self.missed_bytes > 0).then(|| {
            format!(
                "the old server has accepted {} bytes of writes since, which are not in the cluster: some writers still use it",
                self.missed_bytes
            )
        });
        missed.into_iter().chain(self.errors.clone()).collect()
    }

    /// The summary, whose format earlier versions read, and the report with one tagged line for each of the other values.
    pub(super) fn encode(&self) -> (String, String) {
        let left = self.pause_left.map(|left| left.as_millis().to_string());
        let lists = [
            ("pause-left", left.as_slice()),
            ("error", &self.errors),
            ("accepted", &self.accepted),
            ("note", &self.notes),
        ];
        let mut report = String::new();
        for (tag, texts) in lists {
            for text in texts {
                report += &format!("{tag} {}\n", text.replace('\n', " "));
            }
        }
        (format!("{} {}", self.moment_ms, self.missed_bytes), report)
    }

    fn decode(summary: &str, report: Option<&str>) -> Option<Self> {
        let (timestamp, missed) = summary.split_once(' ')?;
        let mut end = Self {
            moment_ms: timestamp.parse().ok()?,
            missed_bytes: missed.parse().ok()?,
            ..Self::default()
        };
        let report = report.unwrap_or("note the import ran an earlier version, which checks neither the role of the old server, nor its slots, nor refused writes");
        for (tag, text) in report.lines().filter_map(|line| line.split_once(' ')) {
            match tag {
                "pause-left" => end.pause_left = text.parse().ok().map(Duration::from_millis),
                "accepted" => end.accepted.push(text.into()),
                "note" => end.notes.push(text.into()),
                _ => end.errors.push(text.into()),
            }
        }
        Some(end)
    }
}

/// Ends the import that follows a server. `progress` gets its state, and the remaining time of the pause.
///
/// # Errors
/// There is no import, it is not running, or it refuses to end; it keeps following then.
pub fn cut_over(
    connect: &ConnectTo,
    request: CutOverRequest,
    progress: &mut dyn FnMut(&str, Option<Duration>),
) -> Result<FollowEnd, String> {
    let mut link = None;
    let (mut last, mut heard) = (None::<ImportNote>, Instant::now());
    loop {
        let is_first = last.is_none();
        let looked = match &mut link {
            Some(link) => poll(link, request, is_first),
            none => poll(none.insert(ServerLink::new(connect()?)), request, is_first),
        };
        match looked {
            Ok(None) => {
                return Err(
                    "no live import is running in this cluster; there is nothing to cut over"
                        .into(),
                )
            }
            Ok(Some(ImportNote {
                ended: Some(summary),
                report,
                ..
            })) => {
                let mut end = FollowEnd::decode(&summary, report.as_deref()).ok_or(summary)?;
                if is_first {
                    end.pause_left = None;
                    end.errors.push("the import had ended before this command, and later writes to the old server were not checked".into());
                }
                return Ok(end);
            }
            Ok(Some(ImportNote {
                refused: Some(why), ..
            })) => return Err(why),
            Ok(Some(note)) => {
                if last.as_ref().is_none_or(|last| last.beat != note.beat) {
                    heard = Instant::now();
                }
                progress(&note.state, note.pause_left);
                last = Some(note);
            }
            // The node may be temporarily unreachable.
            Err(_) => {
                link = None;
                if heard.elapsed() > SILENCE_MAX {
                    connect()?;
                }
            }
        }
        if heard.elapsed() > SILENCE_MAX {
            if let Some(link) = &mut link {
                // Best effort: an import that resumes also discards the request.
                let _ = ImportNote::withdraw_request(link);
            }
            let state = last.map_or("unknown".into(), |note| note.state);
            return Err(format!("the import is no longer running (last state: {state}). Repeat the import command to resume it, then retry the cut-over"));
        }
        sleep(POLL_INTERVAL);
    }
}

/// Reads the status key, and writes the request unless it is already there or has been answered.
fn poll(
    link: &mut ServerLink,
    request: CutOverRequest,
    is_first: bool,
) -> Result<Option<ImportNote>, LinkError> {
    let Some(mut note) = ImportNote::read(link)? else {
        return Ok(None);
    };
    if note.ended.is_some() {
        ImportNote::remove(link)?;
        return Ok(Some(note));
    }
    if note.refused.is_some() {
        ImportNote::withdraw_request(link)?;
        note.request = None;
        // A refusal that was there before this request answers an earlier one.
        note.refused.take_if(|_| is_first);
    }
    if note.refused.is_none() && (is_first || note.request.is_none()) {
        ImportNote::request(link, request)?;
    }
    Ok(Some(note))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_read_as_it_was_written_and_an_unchecked_one_says_so() {
        let end = FollowEnd {
            moment_ms: 7,
            missed_bytes: 8,
            pause_left: Some(Duration::from_millis(9)),
            errors: vec!["a b".into()],
            accepted: vec!["c".into(), "d".into()],
            notes: vec!["e".into()],
        };
        let (summary, report) = end.encode();
        assert_eq!(summary, "7 8");
        assert_eq!(end.failures().len(), 2);
        assert_eq!(FollowEnd::decode(&summary, Some(&report)), Some(end));
        let unchecked = FollowEnd::decode("7 0", None).unwrap();
        assert!(unchecked.notes[0].contains("earlier version"));
    }
}
