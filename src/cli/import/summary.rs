//! Formats the summary of an import.

use std::time::Duration;

use ringfort_import::ImportTally;

use crate::operator::text::{clean, counted, duration};

/// One line for each category that occurred.
pub(super) fn text(tally: &ImportTally, elapsed: Duration) -> String {
    let mut lines = vec![format!(
        "{} imported in {}.",
        counted(tally.keys, "key", "keys"),
        duration(elapsed)
    )];
    for (count, one, many, what) in [
        (
            tally.libraries,
            "library",
            "libraries",
            "of functions imported",
        ),
        (tally.indexes, "search index", "search indexes", "created"),
        (tally.commands, "command", "commands", "executed"),
        (
            tally.existing,
            "key was",
            "keys were",
            "already present and skipped (--replace overwrites them)",
        ),
        (
            tally.existing_libraries,
            "library was",
            "libraries were",
            "already present and skipped",
        ),
        (tally.expired, "key was", "keys were", "expired and skipped"),
        (tally.empty, "key was", "keys were", "empty and skipped"),
        (
            tally.evicted,
            "key was",
            "keys were",
            "evicted meanwhile: maxmemory is too low for the data",
        ),
        (
            tally.left_out,
            "key was",
            "keys were",
            "excluded by the filters",
        ),
    ] {
        if count > 0 {
            lines.push(format!("{} {what}.", counted(count, one, many)));
        }
    }
    for (reason, refused) in &tally.refused {
        let mut line = format!(
            "{} refused: {}",
            counted(refused.count, "was", "were"),
            clean(reason)
        );
        if !refused.examples.is_empty() {
            line.push_str(&format!(
                " (such as {})",
                clean(&refused.examples.join(", "))
            ));
        }
        lines.push(line);
    }
    lines.extend(tally.remarks.iter().map(|remark| clean(remark)));
    lines.push(String::new());
    lines.join("\n")
}
