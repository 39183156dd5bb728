//! The value types of settings, and how they are parsed and formatted.

use super::events::{format_events, parse_events};
use super::forms::{
    parse_bind, parse_host_ports, parse_networks, parse_percentiles, parse_server, OutputLimits,
};
use super::per_database::PerDatabase;
use super::units::{format_bytes, format_seconds, parse_bytes, parse_integer, parse_seconds};

/// The kind of value a setting has.
#[derive(Clone, Copy, Debug)]
pub enum SettingKind {
    /// A whole number in a range, both ends included.
    Integer {
        min: i64,
        max: i64,
    },
    /// A whole number that is silently pulled into the range, as Redis does with `hz`.
    Clamped {
        min: i64,
        max: i64,
    },
    /// A number of bytes in a range, with Redis' units.
    Bytes {
        min: i64,
        max: i64,
    },
    /// A number of bytes, or a percentage, kept as a negative number.
    BytesOrPart,
    /// A number of seconds in a range, with units of time.
    Seconds {
        min: i64,
        max: i64,
    },
    Bool,
    /// One of these words.
    Choice(&'static [&'static str]),
    Text,
    /// A text without blanks.
    Word {
        bytes_max: usize,
    },
    /// A text that neither a message nor `CONFIG GET` shows.
    Secret,
    /// `HOST:PORT` of other machines.
    HostPorts,
    /// `HOST PORT` of one server.
    Server,
    /// Addresses to listen on.
    Addresses,
    /// IP addresses and CIDR ranges.
    Networks,
    /// A triple of limits for each class of client; those not named stay.
    OutputLimits,
    /// Numbers between 0 and 100.
    Percentiles,
    /// Kinds of keyspace events, by their letters.
    Events,
    /// `DATABASE=VALUE` pairs, with values of this kind.
    PerDatabase(&'static SettingKind),
}

/// A setting's value. Everything countable is a number: bytes, `yes` as 1, a choice as its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingValue {
    Number(i64),
    Text(String),
}

impl SettingKind {
    /// Whether no message and no log may repeat such a value.
    pub fn is_secret(&self) -> bool {
        matches!(self, SettingKind::Secret)
    }

    /// Reads `text`; `current` is the value that holds now. `Err` is the reason in Redis' words.
    pub fn parse(
        &self,
        text: &str,
        current: Option<&SettingValue>,
    ) -> Result<SettingValue, String> {
        match *self {
            SettingKind::Integer { min, max } => {
                parse_number(text, min, max).map(SettingValue::Number)
            }
            SettingKind::Clamped { min, max } => parse_number(text, 0, i64::from(i32::MAX))
                .map(|n| SettingValue::Number(n.clamp(min, max))),
            SettingKind::Bytes { min, max } => parse_bytes(text)
                .ok_or_else(|| "argument must be a memory value".to_string())
                .and_then(|n| in_range(n, min, max))
                .map(SettingValue::Number),
            SettingKind::BytesOrPart => parse_bytes_or_part(text).map(SettingValue::Number),
            SettingKind::Seconds { min, max } => parse_seconds(text)
                .ok_or_else(|| "argument must be a time, for example 90s or 5m".to_string())
                .and_then(|n| in_range(n, min, max))
                .map(SettingValue::Number),
            SettingKind::Bool => match text.to_ascii_lowercase().as_str() {
                "yes" => Ok(SettingValue::Number(1)),
                "no" => Ok(SettingValue::Number(0)),
                _ => Err("argument must be 'yes' or 'no'".into()),
            },
            SettingKind::Choice(names) => names
                .iter()
                .position(|name| name.eq_ignore_ascii_case(text))
                .map(|position| SettingValue::Number(position as i64))
                .ok_or_else(|| {
                    format!(
                        "argument(s) must be one of the following: {}",
                        names.join(", ")
                    )
                }),
            SettingKind::Text | SettingKind::Secret => Ok(SettingValue::Text(text.into())),
            SettingKind::Word { bytes_max } => parse_word(text, bytes_max),
            SettingKind::HostPorts => {
                parse_host_ports(text).map(|_| SettingValue::Text(text.replace(',', " ")))
            }
            SettingKind::Server => parse_server(text).map(|server| {
                let text = server.map(|server| format!("{} {}", server.host, server.port));
                SettingValue::Text(text.unwrap_or_default())
            }),
            SettingKind::Addresses => {
                parse_bind(text).map(|_| SettingValue::Text(text.replace(',', " ")))
            }
            SettingKind::Networks => {
                parse_networks(text).map(|_| SettingValue::Text(text.replace(',', " ")))
            }
            SettingKind::OutputLimits => {
                let before = match current {
                    Some(SettingValue::Text(text)) => OutputLimits::default().merged(text)?,
                    _ => OutputLimits::default(),
                };
                before
                    .merged(text)
                    .map(|limits| SettingValue::Text(limits.text()))
            }
            SettingKind::Percentiles => {
                parse_percentiles(text).map(|_| SettingValue::Text(text.into()))
            }
            SettingKind::PerDatabase(each) => {
                PerDatabase::parse(text, each).map(|values| SettingValue::Text(values.text(each)))
            }
            SettingKind::Events => {
                parse_events(text).map(|events| SettingValue::Number(events.into()))
            }
        }
    }

    /// As `CONFIG GET` shows a value.
    pub fn format(&self, value: &SettingValue) -> String {
        match (self, value) {
            (SettingKind::Bool, SettingValue::Number(n)) => {
                if *n == 0 { "no" } else { "yes" }.into()
            }
            (SettingKind::Choice(names), SettingValue::Number(n)) => names[*n as usize].into(),
            (SettingKind::Events, SettingValue::Number(n)) => format_events(*n as u32),
            (SettingKind::BytesOrPart, SettingValue::Number(n)) if *n < 0 => format!("{}%", -n),
            (_, SettingValue::Number(n)) => n.to_string(),
            (_, SettingValue::Text(text)) => text.clone(),
        }
    }

    /// What an operator may write, for help and messages.
    pub fn allowed(&self) -> String {
        match self {
            SettingKind::Integer { min, max } | SettingKind::Clamped { min, max }
                if *max == i64::MAX =>
            {
                format!("an integer of at least {min}")
            }
            SettingKind::Integer { min, max } | SettingKind::Clamped { min, max } => {
                format!("an integer from {min} to {max}")
            }
            SettingKind::Bytes { min, max } if *max == i64::MAX && *min == 0 => {
                "bytes, for example 100mb or 1gb".into()
            }
            SettingKind::Bytes { min, max } if *max == i64::MAX => {
                format!("bytes, for example 100mb, at least {}", format_bytes(*min))
            }
            SettingKind::Bytes { min, max } => format!(
                "bytes, for example 100mb, from {} to {}",
                format_bytes(*min),
                format_bytes(*max)
            ),
            SettingKind::BytesOrPart => "bytes, for example 100mb, or a percentage".into(),
            SettingKind::Seconds { min, max } => format!(
                "a time, for example 90s or 5m, from {} to {}",
                format_seconds(*min),
                format_seconds(*max)
            ),
            SettingKind::Bool => "yes or no".into(),
            SettingKind::Choice(names) => names.join(", "),
            SettingKind::Text | SettingKind::Secret => "a string".into(),
            SettingKind::Word { bytes_max } => {
                format!("a string without spaces, at most {bytes_max} bytes")
            }
            SettingKind::HostPorts => "HOST:PORT entries separated by commas or spaces".into(),
            SettingKind::Server => "a host and a port separated by a space".into(),
            SettingKind::Addresses => {
                "IP addresses, * or ::*, a leading - for optional ones".into()
            }
            SettingKind::Networks => {
                "IP addresses or CIDR ranges, separated by commas or spaces".into()
            }
            SettingKind::OutputLimits => {
                "<normal|replica|pubsub> <hard bytes> <soft bytes> <soft seconds>, repeated".into()
            }
            SettingKind::Percentiles => "numbers from 0 to 100".into(),
            SettingKind::PerDatabase(each) => format!(
                "DATABASE=VALUE pairs separated by commas; values: {}",
                each.allowed()
            ),
            SettingKind::Events => "any of the characters Ag$lshzxeKEtmdna".into(),
        }
    }
}

fn parse_bytes_or_part(text: &str) -> Result<i64, String> {
    let Some(percent) = text.strip_suffix('%') else {
        return parse_bytes(text)
            .ok_or_else(|| "argument must be a memory or percent value".into());
    };
    match parse_integer(percent) {
        Some(percent @ 0..=100) => Ok(-percent),
        Some(percent) if percent > 100 => {
            Err("percentage argument must be less or equal to 100".into())
        }
        _ => Err("argument must be a memory or percent value".into()),
    }
}

fn parse_word(text: &str, bytes_max: usize) -> Result<SettingValue, String> {
    if text.len() > bytes_max {
        return Err(format!("at most {bytes_max} bytes"));
    }
    match text.chars().any(|c| c.is_control() || c.is_whitespace()) {
        true => Err("spaces and control characters are not allowed".into()),
        false => Ok(SettingValue::Text(text.into())),
    }
}

fn parse_number(text: &str, min: i64, max: i64) -> Result<i64, String> {
    parse_integer(text)
        .ok_or_else(|| "argument couldn't be parsed into an integer".to_string())
        .and_then(|n| in_range(n, min, max))
}

fn in_range(number: i64, min: i64, max: i64) -> Result<i64, String> {
    if (min..=max).contains(&number) {
        Ok(number)
    } else {
        Err(format!(
            "argument must be between {min} and {max} inclusive"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(kind: SettingKind, input: &str) -> Result<String, String> {
        kind.parse(input, None).map(|value| kind.format(&value))
    }

    #[test]
    fn values_come_back_as_config_get_shows_them() {
        let max = i64::MAX;
        assert_eq!(
            text(SettingKind::Integer { min: 0, max: 9 }, "7").unwrap(),
            "7"
        );
        assert_eq!(
            text(SettingKind::Bytes { min: 0, max }, "1KB").unwrap(),
            "1024"
        );
        assert_eq!(text(SettingKind::BytesOrPart, "1KB").unwrap(), "1024");
        assert_eq!(text(SettingKind::BytesOrPart, "5%").unwrap(), "5%");
        assert_eq!(
            text(SettingKind::Seconds { min: 1, max }, "5m").unwrap(),
            "300"
        );
        assert_eq!(text(SettingKind::Bool, "YES").unwrap(), "yes");
        assert_eq!(text(SettingKind::Choice(&["a", "b"]), "B").unwrap(), "b");
        assert_eq!(text(SettingKind::Addresses, "::1,*").unwrap(), "::1 *");
        assert_eq!(
            text(SettingKind::Clamped { min: 1, max: 500 }, "0").unwrap(),
            "1"
        );
        assert_eq!(text(SettingKind::HostPorts, "a:1,b:2").unwrap(), "a:1 b:2");
        assert_eq!(text(SettingKind::Server, "a  1").unwrap(), "a 1");
        assert_eq!(text(SettingKind::Server, "No One").unwrap(), "");
        assert_eq!(
            text(SettingKind::Word { bytes_max: 3 }, "a.b").unwrap(),
            "a.b"
        );
    }

    #[test]
    fn mistakes_are_answered_in_redis_words() {
        let max = i64::MAX;
        for (kind, input, reason) in [
            (
                SettingKind::Integer { min: 0, max: 9 },
                "x",
                "argument couldn't be parsed into an integer",
            ),
            (
                SettingKind::Integer { min: 0, max: 9 },
                "10",
                "argument must be between 0 and 9 inclusive",
            ),
            (
                SettingKind::Bytes { min: 0, max },
                "-1",
                "argument must be a memory value",
            ),
            (
                SettingKind::BytesOrPart,
                "101%",
                "percentage argument must be less or equal to 100",
            ),
            (
                SettingKind::BytesOrPart,
                "-5%",
                "argument must be a memory or percent value",
            ),
            (
                SettingKind::Seconds { min: 0, max },
                "5 moons",
                "argument must be a time, for example 90s or 5m",
            ),
            (
                SettingKind::Seconds { min: 5, max: 60 },
                "2m",
                "argument must be between 5 and 60 inclusive",
            ),
            (SettingKind::Bool, "1", "argument must be 'yes' or 'no'"),
            (
                SettingKind::Networks,
                "::1, 10.0.0.0/33",
                "'10.0.0.0/33' is neither an IP address nor a CIDR range such as 10.0.0.0/24",
            ),
            (SettingKind::Server, "a 0", "Invalid master port"),
            (
                SettingKind::Word { bytes_max: 3 },
                "abcd",
                "at most 3 bytes",
            ),
            (
                SettingKind::Word { bytes_max: 9 },
                "a b",
                "spaces and control characters are not allowed",
            ),
            (
                SettingKind::Choice(&["a", "b"]),
                "c",
                "argument(s) must be one of the following: a, b",
            ),
        ] {
            assert_eq!(text(kind, input).unwrap_err(), reason);
        }
    }
}
