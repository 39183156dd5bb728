//! Serves the dashboard's embedded static files. They contain no secrets: the page fetches all data
//! from the REST API with the viewer's credentials.

#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::header::{
    HeaderName, HeaderValue, ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG,
    IF_NONE_MATCH, REFERRER_POLICY, VARY, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::Router;
use sha2::{Digest, Sha256};

/// Allows only same-origin scripts, styles and data, nothing inline, and no HTML built from
/// strings.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// Sent by the dashboard with every request.
const FROM_PAGE: HeaderName = HeaderName::from_static("x-ringfort-page");

struct PageFile {
    path: &'static str,
    kind: &'static str,
    text: &'static str,
    /// The ETag: a digest of the text.
    tag: String,
}

macro_rules! files {
    ($($kind:literal: $($name:literal)*;)*) => {
        vec![$($(PageFile::new(concat!("/page/", $name), $kind, include_str!(concat!("page/", $name))),)*)*]
    };
}

static FILES: LazyLock<Vec<PageFile>> = LazyLock::new(|| {
    files! {
        "text/html; charset=utf-8": "index.html";
        "text/css; charset=utf-8": "style.css";
        "image/svg+xml": "icon.svg";
        "text/javascript; charset=utf-8":
            "main.js" "actions.js" "activity.js" "api.js" "browser.js" "chart.js" "contents.js" "dom.js" "figures.js" "format.js" "key_actions.js" "value.js" "nodes.js" "shards.js" "verdict.js";
    }
});

impl PageFile {
    fn new(path: &'static str, kind: &'static str, text: &'static str) -> Self {
        let digest = Sha256::digest(text);
        let digits = digest.iter().take(8).map(|byte| format!("{byte:02x}"));
        Self {
            path,
            kind,
            text,
            tag: format!("\"{}\"", digits.collect::<String>()),
        }
    }

    /// Browsers cache the file but revalidate it on each use, because an upgrade may change it.
    fn answer(&self, asked: &HeaderMap) -> Response {
        let known = asked.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
        let is_known = known.is_some_and(|tags| {
            let mut tags = tags.split(',').map(str::trim);
            tags.any(|tag| tag == "*" || tag.trim_start_matches("W/") == self.tag)
        });
        let headers = [
            (CONTENT_TYPE, self.kind),
            (ETAG, &self.tag),
            (CACHE_CONTROL, "no-cache"),
            (VARY, "accept"),
        ];
        match is_known {
            true => (StatusCode::NOT_MODIFIED, headers).into_response(),
            false => (headers, self.text).into_response(),
        }
    }
}

/// The dashboard, if the request for `/` accepts HTML.
pub(super) fn page_for(asked: &HeaderMap) -> Option<Response> {
    let accepts = asked.get(ACCEPT)?.to_str().ok()?;
    let wants_page = accepts.to_ascii_lowercase().contains("text/html");
    wants_page.then(|| FILES[0].answer(asked))
}

/// Routes for the dashboard's assets.
pub(super) fn files<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let files = FILES.iter().skip(1);
    files.fold(Router::new(), |router, file| {
        let answer = move |asked: HeaderMap| async move { file.answer(&asked) };
        router.route(file.path, get(answer))
    })
}

/// Adds security headers to every response, forbidding framing and MIME sniffing.
pub(super) async fn guard(request: Request, next: Next) -> Response {
    let is_from_page = request.headers().contains_key(FROM_PAGE);
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if is_from_page {
        // The page has its own login form. This header would also open the browser's.
        headers.remove(WWW_AUTHENTICATE);
    }
    response
}
