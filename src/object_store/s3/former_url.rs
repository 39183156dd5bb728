//! Releases up to 28bd1ea3 replaced the last segment of an endpoint's path with the bucket, instead
//! of appending it. An endpoint that works only in that way, such as one that ends in the name of
//! another bucket, keeps working.

use std::sync::OnceLock;

use bytes::Bytes;
use ureq::http::{Method, Request};

use crate::bucket::request;
use crate::failure::RequestFailure;
use crate::transport::{is_transient, HttpTransport};

/// Two URLs that a bucket may have.
pub(crate) struct FormerUrl {
    current: String,
    former: String,
    /// Of a listing that the backup has the right to make.
    query: String,
    is_used: OnceLock<bool>,
}

impl FormerUrl {
    pub fn new(current: &str, former: &str, encoded_prefix: &str) -> Self {
        Self {
            current: current.into(),
            former: former.into(),
            query: format!("list-type=2&max-keys=1&prefix={encoded_prefix}"),
            is_used: OnceLock::new(),
        }
    }

    /// Moves a request to the former URL, if only that one lists the bucket.
    pub async fn redirect(
        &self,
        transport: &HttpTransport,
        request: &mut Request<Bytes>,
    ) -> Result<(), RequestFailure> {
        for (url, is_former) in [(&self.current, false), (&self.former, true)] {
            if self.is_used.get().is_none() && self.is_listed_at(url, transport).await? {
                self.is_used.get_or_init(|| is_former);
            }
        }
        if self.is_used.get() == Some(&true) {
            let url = request
                .uri()
                .to_string()
                .replacen(&self.current, &self.former, 1);
            *request.uri_mut() = url
                .parse()
                .map_err(|_| RequestFailure::new("invalid URL"))?;
        }
        Ok(())
    }

    async fn is_listed_at(
        &self,
        url: &str,
        transport: &HttpTransport,
    ) -> Result<bool, RequestFailure> {
        let listing = request(Method::GET, &format!("{url}?{}", self.query), Bytes::new())?;
        match transport.sign_and_send(listing).await {
            Ok(response) => {
                Ok(String::from_utf8_lossy(response.body()).contains("<ListBucketResult"))
            }
            Err(failure) if failure.status.is_none() || is_transient(&failure) => Err(failure),
            Err(_) => Ok(false),
        }
    }
}
