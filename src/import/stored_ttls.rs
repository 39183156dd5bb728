//! Restores the expiry times that an import has deferred in the cluster. Every stored time beyond the deferral counts as deferred.

use crate::deadlines::SHIFT_MS;
use crate::link::{put_command, Answer, LinkError, SentAs, ServerLink};
use crate::scan::{for_each_page_of_keys, pages, StoredView};

/// The expiry time of a key or a hash field.
struct Deadline {
    database: u64,
    key: Vec<u8>,
    field: Option<Vec<u8>>,
    ms: i64,
}

/// A change of all expiry times beyond the deferral. It can be run again after a failure.
pub struct TtlShift<'a> {
    by_ms: i64,
    with_fields: bool,
    covers: &'a (dyn Fn(&[u8]) -> bool + Sync),
    /// The new times that are beyond the deferral too, once all are known. They are set last, or a retry would shift them again.
    far: Option<Vec<Deadline>>,
}

impl<'a> TtlShift<'a> {
    /// Restores the original times of the keys that `covers` selects, which deletes those that have expired.
    pub fn restoring(with_fields: bool, covers: &'a (dyn Fn(&[u8]) -> bool + Sync)) -> Self {
        Self {
            by_ms: -SHIFT_MS,
            with_fields,
            covers,
            far: None,
        }
    }

    /// Defers the times that only look deferred, before an import, so that it restores them too.
    pub fn escaping() -> Self {
        Self {
            by_ms: SHIFT_MS,
            with_fields: true,
            covers: &|_| true,
            far: None,
        }
    }

    /// Returns false if the cluster failed for some keys.
    pub fn run(&mut self, link: &mut ServerLink) -> Result<bool, LinkError> {
        if self.far.is_none() {
            self.far = self.shift_near(link)?;
        }
        let Some(far) = &self.far else {
            return Ok(false);
        };
        let mut is_done = true;
        for some in far.chunk_by(|one, other| one.database == other.database) {
            link.ask(&[b"SELECT", some[0].database.to_string().as_bytes()])?;
            is_done &= set(link, some)?;
        }
        Ok(is_done)
    }

    /// Returns the new times that it has not set, or `None` after a failure.
    fn shift_near(&self, link: &mut ServerLink) -> Result<Option<Vec<Deadline>>, LinkError> {
        let view = StoredView::of(link)?;
        let (mut far, mut is_done) = (Vec::new(), true);
        let mut shift = |link: &mut ServerLink, found: Option<Vec<Deadline>>| {
            is_done &= found.is_some();
            let shifted = found
                .into_iter()
                .flatten()
                .filter_map(|it| self.shifted(it));
            let (later, near): (Vec<_>, Vec<_>) = shifted.partition(|it| it.ms > SHIFT_MS);
            far.extend(later);
            is_done &= set(link, &near)?;
            Ok(())
        };
        for_each_page_of_keys(link, view, &[], &mut |link, database, keys| {
            let found = of_keys(link, view, database, keys)?;
            shift(link, found)
        })?;
        if self.with_fields {
            for_each_page_of_keys(
                link,
                view,
                &[b"TYPE", b"hash"],
                &mut |link, database, keys| {
                    keys.iter()
                        .try_for_each(|key| of_fields(link, view, (database, key), &mut shift))
                },
            )?;
        }
        Ok(is_done.then_some(far))
    }

    /// A time that cannot be deferred without overflow stays as it is.
    fn shifted(&self, stored: Deadline) -> Option<Deadline> {
        let ms_max = match stored.field {
            Some(_) => ringfort_store::Hash::DEADLINE_MAX_MS as i64,
            None => i64::MAX,
        };
        let ms = stored
            .ms
            .checked_add(self.by_ms)
            .filter(|ms| *ms <= ms_max)?;
        (stored.ms > SHIFT_MS && (self.covers)(&stored.key)).then_some(Deadline { ms, ..stored })
    }
}

/// The expiry times of these keys, or `None` if the cluster failed.
fn of_keys(
    link: &mut ServerLink,
    view: StoredView,
    database: u64,
    keys: &[Vec<u8>],
) -> Result<Option<Vec<Deadline>>, LinkError> {
    let (reading, mut answers) = (view.command("PEXPIRETIME"), Vec::with_capacity(keys.len()));
    for key in keys {
        let write = |out: &mut Vec<u8>| put_command(out, &[&reading, key]);
        link.send(SentAs::Command, write, &mut |it| answers.push(it.answer))?;
    }
    link.settle(&mut |it| answers.push(it.answer))?;
    let deadline = |(key, answer): (&Vec<u8>, Answer)| match answer {
        Answer::Number(ms) => Some(Deadline {
            database,
            key: key.clone(),
            field: None,
            ms,
        }),
        _ => None,
    };
    Ok(keys.iter().zip(answers).map(deadline).collect())
}

/// Passes the expiry times of a hash's fields to `take` in pages, and `None` if the cluster failed.
fn of_fields(
    link: &mut ServerLink,
    view: StoredView,
    (database, key): (u64, &[u8]),
    take: &mut impl FnMut(&mut ServerLink, Option<Vec<Deadline>>) -> Result<(), LinkError>,
) -> Result<(), LinkError> {
    match link.ask(&[b"OBJECT", b"ENCODING", key])? {
        Answer::Error(_) => return take(link, None),
        Answer::Text(encoding) if encoding == b"listpack" => return Ok(()),
        _ => {}
    }
    let reading = view.command("HPEXPIRETIME");
    let options = [&[&b"COUNT"[..], b"500", b"NOVALUES"], view.option()].concat();
    pages(link, &[b"HSCAN", key], &options, &mut |link, fields| {
        if fields.is_empty() {
            return Ok(());
        }
        let count = fields.len().to_string();
        let mut words: Vec<&[u8]> = vec![&reading, key, b"FIELDS", count.as_bytes()];
        words.extend(fields.iter().map(Vec::as_slice));
        let answers = link.ask_for_list(&words)?;
        let deadline = |(field, answer): (&Vec<u8>, &Answer)| match *answer {
            Answer::Number(ms) => Some(Deadline {
                database,
                key: key.into(),
                field: Some(field.clone()),
                ms,
            }),
            _ => None,
        };
        match &answers[..] {
            [Answer::Several, answers @ ..] => {
                take(link, fields.iter().zip(answers).map(deadline).collect())
            }
            _ => take(link, None),
        }
    })
}

/// Sets these times in the selected database. Returns whether that succeeded.
fn set(link: &mut ServerLink, deadlines: &[Deadline]) -> Result<bool, LinkError> {
    let mut is_done = true;
    let mut note = |answer| is_done &= !matches!(answer, Answer::Error(_));
    for Deadline { key, field, ms, .. } in deadlines {
        let ms = ms.to_string();
        let write = |out: &mut Vec<u8>| match field {
            None => put_command(out, &[b"PEXPIREAT", key, ms.as_bytes()]),
            Some(field) => put_command(
                out,
                &[b"HPEXPIREAT", key, ms.as_bytes(), b"FIELDS", b"1", field],
            ),
        };
        link.send(SentAs::Command, write, &mut |it| note(it.answer))?;
    }
    link.settle(&mut |it| note(it.answer))?;
    Ok(is_done)
}
