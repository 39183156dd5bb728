//! HIGHLIGHT and SUMMARIZE: marks the terms of a query in the TEXT fields of its results, and shortens these to fragments around them.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::arguments::{invalid, quoted, Arguments};
use crate::cell::Cell;
use crate::clause::Clause;
use crate::limits::COLUMNS_MAX;
use crate::query::Source;
use crate::rows::Row;
use crate::text::{is_word_byte, located_terms, Pattern};
use crate::{Budget, Definition, Query, Result};

/// As in Redis: LEN counts words of this length, and hits that are more terms apart than this are in different fragments.
const WORD_BYTES: usize = 6;
const GAP_TERMS_MAX: usize = 8;

/// Each option comes with the positions of its fields. The last one for a field counts.
#[derive(Default)]
pub struct Markup {
    tags: Vec<(Vec<usize>, Tags)>,
    summaries: Vec<(Vec<usize>, Summary)>,
}

/// What precedes and follows a hit.
type Tags = [Vec<u8>; 2];

struct Summary {
    fragments: usize,
    words: usize,
    separator: Vec<u8>,
}

/// A term of a text that the query asks for.
struct Hit {
    bytes: Range<usize>,
    position: usize,
    pattern: usize,
}

fn parse_fields(args: &mut Arguments, definition: &Definition, given: usize) -> Result<Vec<usize>> {
    if given >= definition.fields.len().max(16) {
        return Err(invalid("too many HIGHLIGHT or SUMMARIZE options"));
    }
    let names = if args.takes("FIELDS") {
        args.counted("FIELDS", COLUMNS_MAX)?
    } else {
        &[]
    };
    if let Some(name) = names.iter().find(|it| definition.field(it).is_none()) {
        return Err(invalid(format!("No such property `{}`", quoted(name))));
    }
    let mut fields = definition.text_fields();
    fields.retain(|at| names.is_empty() || names.contains(&definition.fields[*at].name));
    Ok(fields)
}

fn option_for<T>(options: &[(Vec<usize>, T)], field: usize) -> Option<&T> {
    options
        .iter()
        .rfind(|it| it.0.contains(&field))
        .map(|it| &it.1)
}

impl Markup {
    pub fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.summaries.is_empty()
    }

    pub fn parse_highlight(&mut self, args: &mut Arguments, definition: &Definition) -> Result<()> {
        let fields = parse_fields(args, definition, self.tags.len())?;
        let tags = match args.option("TAGS")? {
            Some(open) => [open, args.value("TAGS")?],
            None => [&b"<b>"[..], b"</b>"],
        };
        self.tags.push((fields, tags.map(Vec::from)));
        Ok(())
    }

    pub fn parse_summary(&mut self, args: &mut Arguments, definition: &Definition) -> Result<()> {
        let fields = parse_fields(args, definition, self.summaries.len())?;
        let mut summary = Summary {
            fragments: 3,
            words: 20,
            separator: b"... ".into(),
        };
        loop {
            match () {
                () if args.takes("FRAGS") => {
                    summary.fragments = args.integer("FRAGS", 0, 1 << 24)?
                }
                () if args.takes("LEN") => summary.words = args.integer("LEN", 0, 1 << 24)?,
                () if args.takes("SEPARATOR") => {
                    summary.separator = args.value("SEPARATOR")?.into()
                }
                () => break,
            }
        }
        self.summaries.push((fields, summary));
        Ok(())
    }

    pub(crate) fn apply(&self, query: &Query, rows: &mut [Row], budget: &Budget) -> Result<()> {
        for row in rows.iter_mut().filter(|_| !self.is_empty()) {
            for (cell, column) in row.cells.iter_mut().zip(&query.columns) {
                if let (Cell::Text(text), Source::Field(field)) = (cell, &column.source) {
                    *text = self
                        .marked(query, *field, std::mem::take(text).into(), budget)?
                        .into();
                }
            }
            for (name, text) in &mut row.content {
                let fields = &query.definition.fields;
                if let Some(field) = query
                    .definition
                    .text_fields()
                    .into_iter()
                    .find(|at| fields[*at].identifier == *name)
                {
                    *text = self.marked(query, field, std::mem::take(text), budget)?;
                }
            }
        }
        Ok(())
    }

    fn marked(
        &self,
        query: &Query,
        field: usize,
        text: Vec<u8>,
        budget: &Budget,
    ) -> Result<Vec<u8>> {
        let (tags, summary) = (
            option_for(&self.tags, field),
            option_for(&self.summaries, field),
        );
        if tags.is_none() && summary.is_none() {
            return Ok(text);
        }
        let (hits, untagged, mut out) = (
            find_hits(query, field, &text, budget)?,
            Tags::default(),
            Vec::new(),
        );
        let (tags, separator) = (
            tags.unwrap_or(&untagged),
            summary.map_or(&[][..], |it| &it.separator),
        );
        budget
            .memory
            .hold(hits.len() * (tags[0].len() + tags[1].len() + separator.len()))?;
        match summary {
            None => out = tagged(&text, 0..text.len(), &hits, tags),
            Some(summary) if hits.is_empty() => {
                push_with_single_blanks(summary.head(&text), &mut out)
            }
            Some(summary) => {
                for (bytes, hits) in summary.fragments(&text, &hits) {
                    push_with_single_blanks(&tagged(&text, bytes, hits, tags), &mut out);
                    out.extend_from_slice(separator);
                }
            }
        }
        Ok(out)
    }
}

fn add_patterns<'a>(clause: &'a Clause, field: usize, patterns: &mut Vec<&'a Pattern>) {
    match clause {
        Clause::Text { fields, pattern } if fields.contains(&field) => patterns.push(pattern),
        _ => clause
            .scored_parts()
            .iter()
            .for_each(|it| add_patterns(it, field, patterns)),
    }
}

fn find_hits(query: &Query, at: usize, text: &[u8], budget: &Budget) -> Result<Vec<Hit>> {
    let (field, mut patterns, mut hits) = (&query.definition.fields[at], Vec::new(), Vec::new());
    if !field.has("NOINDEX") {
        add_patterns(&query.filter, at, &mut patterns);
    }
    let language = field.stems().then_some(query.language);
    for (position, (term, bytes)) in located_terms(&query.definition, text).enumerate() {
        budget.spend(1 + patterns.len())?;
        budget.memory.check(size_of_val(&hits[..]))?;
        let pattern = patterns.iter().position(|it| it.matches(&term, language));
        hits.extend(pattern.map(|pattern| Hit {
            bytes,
            position,
            pattern,
        }));
    }
    Ok(hits)
}

fn tagged(text: &[u8], mut bytes: Range<usize>, hits: &[Hit], [open, close]: &Tags) -> Vec<u8> {
    let mut out = Vec::new();
    for hit in hits {
        for piece in [
            &text[bytes.start..hit.bytes.start],
            open,
            &text[hit.bytes.clone()],
            close,
        ] {
            out.extend_from_slice(piece);
        }
        bytes.start = hit.bytes.end;
    }
    out.extend_from_slice(&text[bytes]);
    out
}

fn push_with_single_blanks(text: &[u8], out: &mut Vec<u8>) {
    let runs = text.chunk_by(|a, b| a.is_ascii_whitespace() && b.is_ascii_whitespace());
    out.extend(runs.map(|it| {
        if it[0].is_ascii_whitespace() {
            b' '
        } else {
            it[0]
        }
    }));
}

/// The length of the word at the start of `bytes`, which may be cut, and of what separates it from the next one.
fn edge_bytes<'a>(bytes: impl ExactSizeIterator<Item = &'a u8>) -> usize {
    bytes.len()
        - bytes
            .skip_while(|it| is_word_byte(**it))
            .skip_while(|it| !is_word_byte(**it))
            .count()
}

impl Summary {
    /// For a text without hits.
    fn head<'t>(&self, text: &'t [u8]) -> &'t [u8] {
        let head = text.get(..(self.words * self.fragments + 1) * WORD_BYTES);
        head.map_or(text, |it| &it[..it.len() - edge_bytes(it.iter().rev())])
    }

    /// The runs of hits with the most different terms, in the order of the text, each with its surroundings.
    fn fragments<'h>(&self, text: &[u8], hits: &'h [Hit]) -> Vec<(Range<usize>, &'h [Hit])> {
        let runs = Vec::from_iter(hits.chunk_by(|a, b| b.position - a.position <= GAP_TERMS_MAX));
        let variety = |run: &[Hit]| BTreeSet::from_iter(run.iter().map(|it| it.pattern)).len();
        let ranks = BTreeSet::from_iter(
            runs.iter()
                .enumerate()
                .map(|(at, run)| (hits.len() - variety(run)) * runs.len() + at),
        );
        let chosen =
            BTreeSet::from_iter(ranks.iter().take(self.fragments).map(|it| it % runs.len()));
        let (mut runs, mut floor, mut fragments) = (
            chosen.into_iter().map(|at| runs[at]).peekable(),
            0,
            Vec::new(),
        );
        while let Some(run) = runs.next() {
            let (first, last) = (&run[0], &run[run.len() - 1]);
            let (start, end) = (first.bytes.start, last.bytes.end);
            let between = last.position - first.position + 1 - run.len();
            let mut bytes = start..end;
            if between < self.words {
                let reach = (self.words - between) / 2 * WORD_BYTES;
                let before = &text[start.saturating_sub(reach).max(floor)..start];
                let after = &text[end..runs
                    .peek()
                    .map_or(text.len(), |it| it[0].bytes.start)
                    .min(end + reach + 1)];
                bytes.start -= before.len() - edge_bytes(before.iter());
                // The character after the last hit always stays.
                bytes.end += (after.len() - edge_bytes(after.iter().rev())).max(after.len().min(1));
            }
            fragments.push((bytes, run));
            floor = end;
        }
        fragments
    }
}
