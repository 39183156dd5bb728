//! Object stores against mocks on loopback. A store sees only the variables that a test gives it, and the transport refuses any
//! other host. Real servers, which also verify signatures, are the business of `scripts/run backup`.

pub(crate) mod credentials;
mod proxies;

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::PrivatePkcs8KeyDer;

use super::mock::{reply, MockBucket, MockReply, MockRequest, MockServer};
use super::*;

pub(super) type Variables<'a> = &'a [(&'a str, &'a str)];

const KEYS: Variables = &[
    ("AWS_ACCESS_KEY_ID", "id"),
    ("AWS_SECRET_ACCESS_KEY", "hush"),
];

pub(super) fn environment(variables: Variables) -> Environment {
    Environment::of(
        variables
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string())),
    )
}

pub(super) fn try_open(place: &str, variables: Variables) -> Result<Box<dyn BackupStore>, String> {
    object_store(Path::new(place), &environment(variables)).map(Option::unwrap)
}

fn s3(server: &MockServer, more: Variables) -> Box<dyn BackupStore> {
    let variables = [KEYS, &[("AWS_ENDPOINT_URL", &server.url)], more].concat();
    try_open("s3://bucket/p", &variables).unwrap()
}

/// Runs a test with the scheme and the variables of each kind of store.
fn for_each_provider(test: impl Fn(&MockBucket, &str, Variables)) {
    let token = r#"{"access_token": "t", "expires_in": 3600}"#;
    let metadata = MockServer::start(move |_| reply("200 -", token));
    let metadata = metadata.address.to_string();
    for provider in 0..4 {
        let bucket = MockBucket::default();
        let server = bucket.serve();
        let url = &*server.url;
        let azure = [
            ("AZURE_STORAGE_SERVICE_ENDPOINT", url),
            ("AZURE_STORAGE_ACCOUNT", "shop"),
            ("AZURE_STORAGE_KEY", "aHVzaA=="),
        ];
        match provider {
            0 => test(
                &bucket,
                "s3",
                &[KEYS[0], KEYS[1], ("AWS_ENDPOINT_URL", url)],
            ),
            1 => test(&bucket, "az", &azure),
            2 => test(
                &bucket,
                "gs",
                &[("GOOGLE_BASE_URL", url), ("GCE_METADATA_HOST", &metadata)],
            ),
            _ => test(
                &bucket,
                "gs",
                &[("STORAGE_EMULATOR_HOST", &server.address.to_string())],
            ),
        }
    }
}

/// Backups under a prefix with a space or a non-ASCII letter were written and could not be listed.
#[test]
fn objects_have_literal_names_and_are_found_again_under_any_prefix() {
    let prefixes = [
        "",
        "a/b/",
        "a//b///c/",
        "my shop/",
        " x/",
        "grün/",
        "a+b/",
        "100%/",
        "%41/",
        "env=prod&x/",
        "[a]#?~*^|\\/",
    ];
    for_each_provider(|bucket, scheme, variables| {
        for prefix in prefixes {
            let store = try_open(&format!("{scheme}://bucket/{prefix}"), variables).unwrap();
            let names = ["log/1", "log/2", "log/3"].map(String::from);
            assert_eq!(
                store.place("log/1"),
                format!("{scheme}://bucket/{prefix}log/1")
            );
            assert_eq!(store.read("log/1").unwrap(), None);
            assert!(!store.has("log/1").unwrap());
            store.write("log/1", b"one").unwrap();
            store.write("log/2", b"").unwrap();
            store
                .write_pieces("log/3", &["th".into(), "ree".into()])
                .unwrap();
            assert_eq!(
                bucket.keys(),
                names.clone().map(|name| format!("{prefix}{name}"))
            );
            assert_eq!(
                store.list("log").unwrap(),
                ["1", "2", "3"],
                "{scheme} {prefix}"
            );
            assert_eq!(store.list("lo").unwrap(), [""; 0]);
            assert_eq!(store.read("log/3").unwrap().unwrap(), b"three");
            assert_eq!(store.read("log/2").unwrap().unwrap(), b"");
            assert!(store.has("log/1").unwrap());
            store.remove("log/1").unwrap();
            assert_eq!(bucket.keys().len(), 2);
            store.remove_many(&names).unwrap();
            assert_eq!(bucket.keys(), [""; 0], "{scheme} {prefix}");
        }
    });
}

#[test]
fn a_missing_bucket_is_an_error_and_a_folder_is_no_object() {
    for_each_provider(|bucket, scheme, variables| {
        let store = try_open(&format!("{scheme}://nowhere"), variables).unwrap();
        for error in [
            store.read("a").err(),
            store.write("a", b"").err(),
            store.list("a").err(),
        ] {
            let error = error.unwrap().to_string();
            assert!(error.starts_with("there is no such "), "{error}");
        }
        bucket.insert("p/spans/");
        let store = try_open(&format!("{scheme}://bucket/p"), variables).unwrap();
        assert_eq!(store.list("spans").unwrap(), [""; 0]);
    });
}

#[test]
fn a_listing_is_understood_in_any_encoding_or_refused() {
    let location = StoreLocation::parse("s3", "b/a b+ü").unwrap();
    let names = |key: &str| location.names("log", [key.to_string()]);
    for key in [
        "a b+ü/log/1",
        "a+b%2B%C3%BC/log/1",
        "a%20b%2B%C3%BC%2Flog%2F1",
    ] {
        assert_eq!(names(key).unwrap(), ["1"]);
    }
    assert!(names("other/log/1")
        .unwrap_err()
        .to_string()
        .contains("other/log/1"));
}

#[test]
fn s3_deletes_in_bulk_and_falls_back_to_single_requests() {
    let refused = "<DeleteResult><Error><Key>?</Key><Code>C</Code><Message>M</Message></Error></DeleteResult>";
    let cases = [
        (None, 1001, 2),
        (Some(reply("501 -", "")), 20, 21),
        (Some(reply("200 -", refused)), 20, 21),
    ];
    for (refusal, count, requests) in cases {
        let bucket = MockBucket::default();
        let names: Vec<String> = (0..count).map(|n| format!("log/{n}")).collect();
        names
            .iter()
            .for_each(|name| bucket.insert(&format!("p/{name}")));
        let served = bucket.clone();
        let server = MockServer::start(move |request| match &refusal {
            Some(refusal) if request.method == "POST" => refusal.clone(),
            _ => served.handle(request),
        });
        s3(&server, &[]).remove_many(&names).unwrap();
        assert_eq!(
            (bucket.keys().len(), server.requests().len()),
            (0, requests)
        );
    }
    let server = MockServer::start(|_| reply("403 -", "<Code>AccessDenied</Code>"));
    let error = s3(&server, &[]).remove_many(&["a".into()]).unwrap_err();
    assert!(error.to_string().contains("AccessDenied"), "{error}");
}

#[test]
fn s3_signs_the_checksum_and_takes_region_and_endpoint_as_the_sdks_do() {
    let (general, specific) = (MockBucket::default().serve(), MockBucket::default().serve());
    let default_region = ("AWS_DEFAULT_REGION", "eu-west-1");
    for (variables, region) in [
        (&[][..], "us-east-1"),
        (&[default_region, ("AWS_REGION", "")], "eu-west-1"),
        (&[default_region, ("AWS_REGION", "auto\n")], "auto"),
    ] {
        s3(&general, variables).write("a", b"bytes").unwrap();
        let signature = general.last().header("authorization").to_string();
        assert!(signature.contains(&format!("/{region}/s3/")), "{signature}");
        assert!(
            signature.contains("SignedHeaders=content-md5;"),
            "{signature}"
        );
    }
    let store = s3(
        &general,
        &[
            ("AWS_ENDPOINT_URL_S3", &specific.url),
            ("AWS_SESSION_TOKEN", "t"),
        ],
    );
    store.write("a", b"").unwrap();
    assert_eq!(specific.last().header("x-amz-security-token"), "t");

    let url = |bucket, region, endpoint| {
        let env = environment(&[("AWS_ENDPOINT_URL", endpoint)]);
        s3::bucket_url(bucket, region, &env).unwrap().to_string()
    };
    assert_eq!(
        url("b", "eu-west-1", ""),
        "https://b.s3.eu-west-1.amazonaws.com/"
    );
    assert_eq!(
        url("b.c", "cn-north-1", ""),
        "https://s3.cn-north-1.amazonaws.com.cn/b.c"
    );
    assert_eq!(url("b", "auto", "https://host:443/b"), "https://host/b");
    assert_eq!(
        url("b", "auto", "http://host:9000/s3/"),
        "http://host:9000/s3/b"
    );
}

#[test]
fn the_bucket_follows_the_endpoints_path_unless_only_the_former_url_works() {
    for (endpoint, root) in [
        ("/storage/v1/s3", "/storage/v1/s3"),
        ("/bucket", ""),
        ("/other-bucket", ""),
        ("/s3/console", "/s3"),
    ] {
        let bucket = MockBucket::default();
        let served = bucket.clone();
        let server = MockServer::start(move |request| {
            let mut request = request.clone();
            request.path = request.path.strip_prefix(root).unwrap_or("/none").into();
            served.handle(&request)
        });
        let url = format!("{}{endpoint}", server.url);
        let store = s3(&server, &[("AWS_ENDPOINT_URL_S3", &url)]);
        store.write("log/1", b"one").unwrap();
        assert_eq!(store.list("log").unwrap(), ["1"], "{endpoint}");
        assert_eq!(bucket.keys(), ["p/log/1"]);
        assert!(server.requests().len() <= 4, "the URL is chosen once");
    }
}

/// Answers with these replies, and then as an empty bucket.
fn failing_first(replies: Vec<MockReply>) -> MockServer {
    let (bucket, count) = (MockBucket::default(), AtomicUsize::new(0));
    MockServer::start(move |request| {
        let scripted = replies.get(count.fetch_add(1, SeqCst)).cloned();
        scripted.unwrap_or_else(|| bucket.handle(request))
    })
}

#[test]
fn retries_outlast_a_throttle_and_obey_retry_after() {
    let mut replies = vec![reply("503 -", "<Code>SlowDown</Code>"); 8];
    replies.extend([
        reply("", ""),
        reply("400 -", "<Code>RequestTimeout</Code>"),
        reply("500 -", ""),
        reply("429 -\r\nRetry-After: 1", ""),
    ]);
    let server = failing_first(replies);
    let (store, started) = (s3(&server, &[]), Instant::now());
    store.write("a", b"bytes").unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert_eq!(server.requests().len(), 13);
    assert_eq!(store.read("a").unwrap().unwrap(), b"bytes");
}

#[test]
fn an_outage_is_waited_for_once_and_a_server_that_never_answered_not_at_all() {
    let busy = "<Code>SlowDown</Code><Message>Reduce your request rate.</Message>";
    let server = MockServer::start(move |_| reply("503 -", busy));
    let store = s3(&server, &[]);
    let error = store.read("a").unwrap_err().to_string();
    assert!(
        error.ends_with("SlowDown: Reduce your request rate."),
        "{error}"
    );
    let first = server.requests().len();
    store.read("b").unwrap_err();
    assert_eq!(server.requests().len(), first + 3);

    let silent = MockServer::start(|_| reply("", ""));
    let error = s3(&silent, &[]).read("a").unwrap_err().to_string();
    assert!(error.contains(&silent.address.to_string()), "{error}");
    assert_eq!(silent.requests().len(), 3);
}

#[test]
fn an_error_has_the_message_of_the_provider_on_one_line() {
    let denied = "<Error><Code>AccessDenied</Code><Message>No &quot;s3:GetObject&quot;\n\x1b[2J</Message></Error>";
    for (refusal, ending) in [
        (
            reply("403 -", denied),
            "403 Forbidden: AccessDenied: No \"s3:GetObject\" ?[2J",
        ),
        (
            reply(
                "403 -",
                r#"{"error": {"code": 403, "message": "No rights"}}"#,
            ),
            "Forbidden: No rights",
        ),
        (
            reply("403 -\r\nx-ms-error-code: AuthorizationFailure", ""),
            "AuthorizationFailure",
        ),
        (
            reply("401 -", "<html>"),
            "the object store answers 401 Unauthorized",
        ),
        (
            reply(
                "301 -\r\nx-amz-bucket-region: eu-west-1",
                "<Code>PermanentRedirect</Code>",
            ),
            "PermanentRedirect (the bucket is in region eu-west-1: check AWS_REGION)",
        ),
    ] {
        let server = MockServer::start(move |_| refusal.clone());
        let store = s3(&server, &[]);
        for error in [
            store.read("a").err(),
            store.write("a", b"").err(),
            store.list("a").err(),
        ] {
            let error = error.unwrap().to_string();
            assert!(error.ends_with(ending), "{error}");
        }
        assert_eq!(server.requests().len(), 3);
    }
}

#[test]
fn a_private_ca_is_trusted_only_when_it_is_named() {
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_string()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider);
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = config.with_single_cert(vec![certified.cert.der().clone()], key.into());
    let handle = |request: &MockRequest| MockBucket::default().handle(request);
    let server = MockServer::with_tls(Some(Arc::new(config.unwrap())), handle);
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let write = |variables: Variables| {
        s3(&server, variables)
            .write("a", b"x")
            .map_err(|it| it.to_string())
    };

    assert!(write(&[]).unwrap_err().contains("SSL_CERT_FILE"));
    assert!(write(&[("AWS_CA_BUNDLE", path)])
        .unwrap_err()
        .contains(path));
    assert!(server.requests().is_empty());
    std::fs::write(path, certified.cert.pem()).unwrap();
    assert_eq!(write(&[("AWS_CA_BUNDLE", path)]), Ok(()));
    assert_eq!(write(&[("SSL_CERT_FILE", path)]), Ok(()));
    let plain = MockBucket::default().serve();
    s3(&plain, &[("SSL_CERT_FILE", "/nowhere")])
        .write("a", b"")
        .unwrap();
}

#[test]
fn bad_settings_are_named_without_a_panic_a_request_or_a_secret() {
    let server = MockBucket::default().serve();
    let url = &*server.url;
    let good = [
        KEYS[0],
        KEYS[1],
        ("AWS_ENDPOINT_URL", url),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AZURE_STORAGE_ACCOUNT", "shop"),
        ("AZURE_STORAGE_SERVICE_ENDPOINT", url),
        ("IDENTITY_ENDPOINT", url),
        ("GOOGLE_BASE_URL", url),
        ("GCE_METADATA_HOST", &server.address.to_string()),
    ];
    let no_keys = [("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", "")];
    let cases: [(&str, Variables, &str); 15] = [
        ("s3://", &[], "the bucket is missing"),
        ("az:///p", &[], "the container is missing"),
        ("s3://a b", &[], "the name of a bucket"),
        ("s3://b/a/../c", &[], "the prefix"),
        ("s3://b", &no_keys[..1], "AWS_ACCESS_KEY_ID"),
        ("s3://b", &no_keys, "AWS_SECRET_ACCESS_KEY"),
        (
            "s3://b",
            &[
                no_keys[0],
                no_keys[1],
                ("AWS_WEB_IDENTITY_TOKEN_FILE", "/f"),
            ],
            "AWS_ROLE_ARN",
        ),
        (
            "s3://b",
            &[("AWS_ENDPOINT_URL", "hush")],
            "AWS_ENDPOINT_URL",
        ),
        ("s3://b", &[("AWS_REGION", "eu west")], "AWS_REGION"),
        (
            "s3://b",
            &[("AWS_SESSION_TOKEN", "hush\nhush")],
            "line break",
        ),
        (
            "az://c",
            &[("AZURE_STORAGE_KEY", "hush!")],
            "AZURE_STORAGE_KEY",
        ),
        (
            "az://c",
            &[("AZURE_STORAGE_SAS_TOKEN", "hush")],
            "AZURE_STORAGE_SAS_TOKEN",
        ),
        (
            "az://c",
            &[("AZURE_CLIENT_SECRET", "hush")],
            "AZURE_CLIENT_ID",
        ),
        (
            "gs://b",
            &[("GOOGLE_APPLICATION_CREDENTIALS", "/nowhere/key")],
            "/nowhere/key",
        ),
        (
            "gs://b",
            &[("GCE_METADATA_HOST", "a b")],
            "GCE_METADATA_HOST",
        ),
    ];
    for (place, bad, named) in cases {
        let store = try_open(place, &[&good, bad].concat());
        let error = store.and_then(|store| store.read("a").map_err(|error| error.to_string()));
        let error = error.unwrap_err();
        assert!(error.contains(named) && !error.contains("hush"), "{error}");
    }
    assert!(server.requests().is_empty());
}
