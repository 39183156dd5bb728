//! Reads and validates the environment variables that configure an object store.
//!
//! `object_store` panics on a URL or a header that is malformed, so every value that ends up in one is checked here first.

use std::collections::HashMap;
use std::path::PathBuf;

use ureq::http::Uri;
use url::Url;

pub(super) struct Environment {
    variables: HashMap<String, String>,
}

impl Environment {
    pub fn of_process() -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self::of(variables)
    }

    pub fn of(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self {
            variables: variables.into_iter().collect(),
        }
    }

    /// An empty variable counts as unset. A final line break, which Kubernetes secrets often have, is dropped.
    pub fn get(&self, name: &str) -> Option<&str> {
        let value = self.raw(name)?.trim_end_matches(['\r', '\n']);
        Some(value).filter(|value| !value.is_empty())
    }

    pub fn raw(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// The name and the value of the first of these that is set.
    pub fn first<'n>(&self, names: &[&'n str]) -> Option<(&'n str, &str)> {
        names.iter().find_map(|name| Some((*name, self.get(name)?)))
    }

    /// The first of these that is set, for use in a host name or a path.
    pub fn word(&self, names: &[&str]) -> Result<Option<&str>, String> {
        match self.first(names) {
            Some((name, value)) if !is_word(value) => Err(format!("{name} {WORD_RULE}")),
            found => Ok(found.map(|(_, value)| value)),
        }
    }

    /// The first of these that is set, as a URL.
    pub fn url(&self, names: &[&str]) -> Result<Option<Url>, String> {
        let found = self.first(names);
        found.map(|(name, value)| http_url(name, value)).transpose()
    }

    /// The files that these variables name.
    pub fn files(&self, names: &[&str]) -> Vec<PathBuf> {
        let named = names.iter().filter_map(|name| self.get(name));
        named.map(PathBuf::from).collect()
    }
}

pub(super) const WORD_RULE: &str = "may contain only letters, digits and the characters - . _ :";

pub(super) fn is_word(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte);
    text.bytes().all(is_allowed)
}

/// `source` names where the text comes from. The text is not repeated in the error: a URL may hold a secret.
pub(super) fn http_url(source: &str, text: &str) -> Result<Url, String> {
    let url = Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https") && url.as_str().parse::<Uri>().is_ok()
    });
    url.ok_or_else(|| format!("{source} is not a valid http:// or https:// URL"))
}

/// For a URL to which `/path` is appended.
pub(super) fn base(url: &Url) -> &str {
    url.as_str().trim_end_matches('/')
}
