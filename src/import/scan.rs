//! Lists the cluster's databases, keys and elements.

use crate::link::{Answer, LinkError, ServerLink};

/// Reads deferred expiry times as they are stored, and the keys and fields that they hide from clients.
#[derive(Clone, Copy)]
pub struct StoredView {
    /// A cluster with nodes of 0.6.0 has no such commands, and hides nothing.
    has_commands: bool,
}

impl StoredView {
    pub fn of(link: &mut ServerLink) -> Result<Self, LinkError> {
        let answer = link.ask(&[b"RF.PEXPIRETIME", b""])?;
        let has_commands = !matches!(answer, Answer::Error(error) if error.starts_with("ERR"));
        Ok(Self { has_commands })
    }

    /// The variant of PEXPIRETIME or HPEXPIRETIME.
    pub fn command(self, name: &str) -> Vec<u8> {
        match self.has_commands {
            true => format!("RF.{name}").into(),
            false => name.into(),
        }
    }

    /// The option of SCAN and HSCAN.
    pub fn option(self) -> &'static [&'static [u8]] {
        match self.has_commands {
            true => &[b"RF.STORED"],
            false => &[],
        }
    }
}

/// The numbers of the non-empty databases. Queries each one, because a cluster's INFO may be a second out of date.
pub fn databases(link: &mut ServerLink) -> Result<Vec<u64>, LinkError> {
    let mut found = Vec::new();
    for number in 0..=u16::MAX {
        match link.ask(&[b"SELECT", number.to_string().as_bytes()])? {
            Answer::Error(_) => break,
            _ => match link.ask(&[b"DBSIZE"])? {
                Answer::Number(0) => {}
                _ => found.push(number.into()),
            },
        }
    }
    Ok(found)
}

/// A callback for a database, which is selected, and some of its keys.
type TakeKeys<'a> = dyn FnMut(&mut ServerLink, u64, &[Vec<u8>]) -> Result<(), LinkError> + 'a;

/// Scans all databases, with these further `options`. Leaves database 0 selected.
pub fn for_each_page_of_keys(
    link: &mut ServerLink,
    view: StoredView,
    options: &[&[u8]],
    take: &mut TakeKeys<'_>,
) -> Result<(), LinkError> {
    let options = [&[&b"COUNT"[..], b"1000"], options, view.option()].concat();
    for database in databases(link)? {
        link.ask(&[b"SELECT", database.to_string().as_bytes()])?;
        pages(link, &[b"SCAN"], &options, &mut |link, keys| {
            take(link, database, keys)
        })?;
    }
    link.ask(&[b"SELECT", b"0"]).map(drop)
}

/// A callback for the strings of one page of a scan.
type TakePage<'a> = dyn FnMut(&mut ServerLink, &[Vec<u8>]) -> Result<(), LinkError> + 'a;

/// Runs SCAN or a related command to completion. `before` and `behind` are the arguments before and after the cursor.
pub fn pages(
    link: &mut ServerLink,
    before: &[&[u8]],
    behind: &[&[u8]],
    take: &mut TakePage<'_>,
) -> Result<(), LinkError> {
    let mut cursor = b"0".to_vec();
    loop {
        let words = [before, &[&cursor], behind].concat();
        let mut page = link.ask_for_list(&words)?.into_iter();
        // The flattened reply is: the outer array, the cursor, the array of keys, then the keys.
        let Some(Answer::Text(next)) = page.nth(1) else {
            return Err(LinkError::Protocol);
        };
        let texts = page.filter_map(|answer| match answer {
            Answer::Text(text) => Some(text),
            _ => None,
        });
        take(link, &texts.collect::<Vec<_>>())?;
        if next == b"0" {
            return Ok(());
        }
        cursor = next;
    }
}
