//! Parses path parameters, query strings and bodies, and turns invalid input into error responses.

use axum::extract::{FromRequest, FromRequestParts, Path, RawQuery, Request};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;

use ringfort_node::api::{OperatorError, Refusal};
use ringfort_settings::Settings;

use super::failure::HttpRefusal;
use super::large_body::read_body;
use super::Node;

/// Size limit of a body that holds neither a value nor commands.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;

/// The single path parameter.
pub(super) struct PathName(pub String);

impl FromRequestParts<Node> for PathName {
    type Rejection = HttpRefusal;

    async fn from_request_parts(parts: &mut Parts, node: &Node) -> Result<Self, HttpRefusal> {
        let name = Path::<String>::from_request_parts(parts, node).await;
        let Path(name) = name.map_err(|error| HttpRefusal::invalid(error.to_string()))?;
        Ok(Self(name))
    }
}

impl PathName {
    /// Parses it as a shard number.
    pub fn shard(&self) -> Result<u32, HttpRefusal> {
        let number = self.0.parse();
        number.map_err(|_| HttpRefusal::invalid("the shard must be a number; see /v1/shards"))
    }
}

/// A JSON body. An empty body is treated as `{}`.
pub(super) struct Body<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Node> for Body<T> {
    type Rejection = HttpRefusal;

    async fn from_request(request: Request, _: &Node) -> Result<Self, HttpRefusal> {
        // Browsers do not send this content type cross-site without a CORS preflight.
        if !is_json(request.headers()) {
            return Err(HttpRefusal::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                OperatorError::new(
                    Refusal::Invalid,
                    "send the body with `Content-Type: application/json`",
                ),
            ));
        }
        let bytes = read_body(request, BODY_BYTES_MAX).await?.bytes;
        let text: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        let body = serde_json::from_slice(text);
        body.map(Self)
            .map_err(|error| HttpRefusal::invalid(format!("invalid request body: {error}")))
    }
}

pub(super) fn is_json(headers: &HeaderMap) -> bool {
    let value = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let kind = value.and_then(|value| value.split(';').next());
    kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
}

/// The parameters of the query string.
pub(super) struct Query(Vec<(String, String)>);

impl FromRequestParts<Node> for Query {
    type Rejection = HttpRefusal;

    async fn from_request_parts(parts: &mut Parts, node: &Node) -> Result<Self, HttpRefusal> {
        let query = RawQuery::from_request_parts(parts, node).await;
        let query = query.ok().and_then(|RawQuery(query)| query);
        Self::parse(&query.unwrap_or_default())
    }
}

impl Query {
    pub fn parse(text: &str) -> Result<Self, HttpRefusal> {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let text_of = |escaped: &str| String::from_utf8(decoded(escaped)?).ok();
        let pair = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((text_of(name)?, text_of(value)?))
        };
        let pairs: Option<Vec<_>> = pairs.map(pair).collect();
        let pairs = pairs.ok_or_else(|| HttpRefusal::invalid("invalid query string"))?;
        Ok(Self(pairs))
    }

    /// Rejects unknown parameters, so that typos are noticed.
    pub fn only(&self, known: &[&str]) -> Result<(), HttpRefusal> {
        let stranger = self
            .0
            .iter()
            .find(|(name, _)| !known.contains(&name.as_str()));
        match stranger {
            None => Ok(()),
            Some(_) => Err(HttpRefusal::invalid(format!(
                "unknown query parameter; allowed: {}",
                known.join(", ")
            ))),
        }
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        let mut all = self.0.iter();
        let found = all.find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    /// A positive number; `usual` if absent.
    pub fn number(&self, name: &str, usual: u16) -> Result<u16, HttpRefusal> {
        let Some(text) = self.text(name) else {
            return Ok(usual);
        };
        let number = text.parse().ok().filter(|number| *number > 0);
        number.ok_or_else(|| {
            HttpRefusal::invalid(format!("{name} must be a number from 1 to {}", u16::MAX))
        })
    }

    /// A required number.
    pub fn whole_number(&self, name: &str) -> Result<u64, HttpRefusal> {
        let number = self.text(name).and_then(|text| text.parse().ok());
        number.ok_or_else(|| HttpRefusal::invalid(format!("{name} is missing or not a number")))
    }

    /// The selected database.
    pub fn database(&self, settings: &Settings) -> Result<u16, HttpRefusal> {
        let databases = settings.startup().databases;
        let database = self.text("database").unwrap_or("0").parse::<u16>().ok();
        let database = database.filter(|number| u32::from(*number) < databases);
        database.ok_or_else(|| {
            HttpRefusal::invalid(format!(
                "database must be a number from 0 to {}",
                databases - 1
            ))
        })
    }

    pub fn flag(&self, name: &str) -> Result<bool, HttpRefusal> {
        match self.text(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(HttpRefusal::invalid(format!(
                "{name} must be true or false"
            ))),
        }
    }
}

/// Percent-decodes a query component.
pub(super) fn decoded(text: &str) -> Option<Vec<u8>> {
    unescaped(text, true)
}

/// Percent-decodes a path segment.
pub(super) fn path_part(text: &str) -> Option<Vec<u8>> {
    unescaped(text, false)
}

fn unescaped(text: &str, is_query: bool) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, behind @ ..] = rest {
        rest = behind;
        match (first, behind) {
            (b'+', _) if is_query => bytes.push(b' '),
            (b'%', [high, low, behind @ ..]) => {
                let digit = |byte: &u8| (*byte as char).to_digit(16);
                bytes.push((digit(high)? * 16 + digit(low)?) as u8);
                rest = behind;
            }
            (b'%', _) => return None,
            (byte, _) => bytes.push(*byte),
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_read_with_its_escapes() {
        let query = Query::parse("zone=a%20b+c%C3%A9&count=3&&force=true&empty")
            .ok()
            .unwrap();
        assert_eq!(query.text("zone"), Some("a b cé"));
        assert_eq!((query.text("empty"), query.text("other")), (Some(""), None));
        assert_eq!(
            (
                query.number("count", 1).ok(),
                query.number("weight", 100).ok()
            ),
            (Some(3), Some(100))
        );
        assert_eq!(
            (query.flag("force").ok(), query.flag("other").ok()),
            (Some(true), Some(false))
        );
        assert!(query.only(&["zone", "count", "force", "empty"]).is_ok());
    }

    #[test]
    fn a_query_that_makes_no_sense_is_refused() {
        for text in ["a=%", "a=%4", "a=%zz", "a=%ff"] {
            assert!(Query::parse(text).is_err(), "{text}");
        }
        let query = Query::parse("count=0&weight=70000&force=1&cuont=2")
            .ok()
            .unwrap();
        assert!(query.number("count", 1).is_err() && query.number("weight", 1).is_err());
        assert!(query.flag("force").is_err() && query.only(&["count"]).is_err());
    }
}
