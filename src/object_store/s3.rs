//! Configures a store in Amazon S3 or a compatible store from the environment variables of the AWS SDKs.

pub(crate) mod former_url;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::StaticCredentialProvider;
use ringfort_backup::BackupStore;
use serde::Deserialize;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;
use ureq::http::header::AUTHORIZATION;
use ureq::http::Method;
use url::Url;

use super::bucket::{encoded, request, BucketStore, StoreLocation};
use super::environment::{base, http_url, Environment};
use super::failure::RequestFailure;
use super::refreshing::{parse_json, RefreshingCredentials};
use super::signer::{header, RequestSigner, SigningScheme};
use super::transport::{no_retries, HttpTransport};
use former_url::FormerUrl;

const CA: &[&str] = &["AWS_CA_BUNDLE"];
const ENDPOINT: &[&str] = &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const IDENTITY_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const RELATIVE_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";

pub(super) fn open(
    location: StoreLocation,
    env: &Environment,
) -> Result<Box<dyn BackupStore>, String> {
    let region = env.word(&["AWS_REGION", "AWS_DEFAULT_REGION"])?;
    let region = region.unwrap_or("us-east-1");
    let bucket_url = bucket_url(&location.bucket, region, env)?;
    let builder = AmazonS3Builder::new()
        .with_bucket_name(&location.bucket)
        .with_region(region)
        // With this style the endpoint is used as it is.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(base(&bucket_url))
        .with_retry(no_retries());
    let remote = HttpTransport::remote(env, CA);
    let (credentials, source) = credentials(&builder, &remote, region, env)?;
    let scheme = SigningScheme::Aws {
        credentials: credentials.clone(),
        region: region.into(),
    };
    let mut transport = remote.signing_with(RequestSigner { scheme, source });
    let former = env
        .url(ENDPOINT)?
        .and_then(|it| it.join(&format!("./{}", location.bucket)).ok());
    if let Some(former) = former.filter(|former| *former != bucket_url) {
        let prefix = encoded(&location.key(""));
        transport.former_url = Some(Arc::new(FormerUrl::new(
            base(&bucket_url),
            base(&former),
            &prefix,
        )));
    }
    let store = builder
        .with_credentials(credentials)
        .with_skip_signature(true)
        .with_http_connector(transport.clone());
    Ok(Box::new(BucketStore {
        location,
        store: Box::new(store.build().map_err(|error| error.to_string())?),
        transport,
        bucket_url: base(&bucket_url).into(),
        deletes_in_bulk: true,
    }))
}

pub(super) fn bucket_url(bucket: &str, region: &str, env: &Environment) -> Result<Url, String> {
    let url = match env.url(ENDPOINT)? {
        Some(mut endpoint) => {
            // R2 shows its endpoint with the bucket.
            let path = endpoint
                .path()
                .strip_suffix(&format!("/{bucket}"))
                .unwrap_or(endpoint.path());
            endpoint.set_path(&format!("{}/{bucket}", path.trim_end_matches('/')));
            endpoint.set_query(None);
            endpoint.set_fragment(None);
            endpoint.into()
        }
        // Amazon's wildcard certificate does not cover a bucket name with dots.
        None if bucket.contains('.') => format!("https://s3.{}/{bucket}", domain(region)),
        None => format!("https://{bucket}.s3.{}", domain(region)),
    };
    http_url(&format!("the address of bucket {bucket}"), &url)
}

fn domain(region: &str) -> String {
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("{region}.amazonaws.com{suffix}")
}

/// The first source that is configured, in the order of the AWS SDKs, and the text for its errors. One that is configured
/// incompletely is an error: the next source would be another identity.
fn credentials(
    builder: &AmazonS3Builder,
    remote: &HttpTransport,
    region: &str,
    env: &Environment,
) -> Result<(AwsCredentialProvider, &'static str), String> {
    let required = |name: &str| {
        let value = env.get(name).map(str::to_string);
        value.ok_or_else(|| format!("s3:// needs the variable {name}"))
    };
    let provider_of = |builder: AmazonS3Builder| match builder.build() {
        Ok(store) => Ok(store.credentials().clone()),
        Err(error) => Err(error.to_string()),
    };
    if env.first(&[KEY_ID, SECRET_KEY]).is_some() {
        let provider = StaticCredentialProvider::new(AwsCredential {
            key_id: required(KEY_ID)?,
            secret_key: required(SECRET_KEY)?,
            token: env.get("AWS_SESSION_TOKEN").map(str::to_string),
        });
        let source = "cannot use AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN";
        return Ok((Arc::new(provider), source));
    }
    if let Some(file) = env.get(IDENTITY_FILE) {
        let sts = match env.url(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])? {
            Some(url) => url,
            None => http_url(
                "the address of STS",
                &format!("https://sts.{}", domain(region)),
            )?,
        };
        let session = env.get("AWS_ROLE_SESSION_NAME").unwrap_or("ringfort");
        let builder = builder
            .clone()
            .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, file)
            .with_config(AmazonS3ConfigKey::RoleArn, required("AWS_ROLE_ARN")?)
            .with_config(AmazonS3ConfigKey::RoleSessionName, session)
            .with_config(AmazonS3ConfigKey::StsEndpoint, sts)
            .with_http_connector(remote.clone());
        let source = "cannot assume AWS_ROLE_ARN with AWS_WEB_IDENTITY_TOKEN_FILE";
        return Ok((provider_of(builder)?, source));
    }
    if let Some(url) = container_url(env)? {
        let source = "cannot get the credentials of the pod or task";
        return Ok((container_credentials(url, env), source));
    }
    let is_disabled = env.get("AWS_EC2_METADATA_DISABLED");
    if is_disabled.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(format!(
            "s3:// needs the variables {KEY_ID} and {SECRET_KEY}"
        ));
    }
    let mut builder = builder.clone();
    if let Some(url) = env.url(&["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"])? {
        builder = builder.with_metadata_endpoint(base(&url));
    }
    let builder = builder.with_http_connector(HttpTransport::metadata(env, CA));
    let source = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set, and no instance role is available";
    Ok((provider_of(builder)?, source))
}

fn container_url(env: &Environment) -> Result<Option<Url>, String> {
    match env.get(RELATIVE_URI) {
        Some(path) => {
            let url = format!("http://169.254.170.2/{}", path.trim_start_matches('/'));
            http_url(RELATIVE_URI, &url).map(Some)
        }
        None => env.url(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"]),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerCredentials {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
    expiration: String,
}

/// EKS Pod Identity and ECS task roles. `object_store` ignores a full URI without a token file, and asks the instance instead.
fn container_credentials(url: Url, env: &Environment) -> AwsCredentialProvider {
    let transport = HttpTransport::metadata(env, CA);
    let [file, token] = [
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    ]
    .map(|name| env.get(name).map(str::to_string));
    RefreshingCredentials::new(move || {
        let mut request = request(Method::GET, url.as_str(), Bytes::new())?;
        // Kubernetes rotates the file.
        let from_file = file.as_ref().map(|file| {
            let text = std::fs::read_to_string(file);
            text.map_err(|error| RequestFailure::new(format!("{file}: {error}")))
        });
        if let Some(token) = from_file.transpose()?.or_else(|| token.clone()) {
            let value = header(token.trim())?;
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        let granted: ContainerCredentials = parse_json(transport.send(&request)?.body())?;
        let expiry = OffsetDateTime::parse(&granted.expiration, &Rfc3339);
        let expiry = expiry.map_err(|error| RequestFailure::new(format!("Expiration: {error}")))?;
        let lifetime = Duration::try_from(expiry - OffsetDateTime::now_utc());
        let credential = AwsCredential {
            key_id: granted.access_key_id,
            secret_key: granted.secret_access_key,
            token: granted.token,
        };
        Ok((credential, lifetime.unwrap_or_default()))
    })
}
