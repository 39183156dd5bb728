//! Tests the permissions and the caching of the dashboard route.

use ringfort_node::api::{
    BusyKey, DashboardView, NodeActivity, Packed, SkewCause, SkewedShard, SlowCommand,
};

use super::*;

fn answer() -> OperatorAnswer {
    let key = |key: &str| BusyKey {
        key: Packed(key.into()),
        per_sec: 10.0,
        ..BusyKey::default()
    };
    let slow = SlowCommand {
        command: "KEYS *".into(),
        ..SlowCommand::default()
    };
    OperatorAnswer::Dashboard(Box::new(DashboardView {
        activity: NodeActivity {
            keys: vec![key("a:1"), key("b:1")],
            all_keys_per_sec: 100.0,
            slow: vec![slow],
        },
        ..DashboardView::default()
    }))
}

#[test]
fn users_see_what_they_may_and_are_told_why_not_more() {
    let served = serve(&[("requirepass", "word")]);
    let hash = ringfort_commands::acl::password::sha256_hex(b"word");
    let kept = |rules: &str| format!("on #{hash} {rules}");
    *served.node.users.lock().unwrap() = vec![
        ("sees", kept("-@all +@status")),
        ("reads", kept("~a:* -@all +@status +@browse +slowlog")),
    ];
    served.answers(answer());
    let ask = |user: &str| -> Value {
        let (status, _, body) = served.request("GET /v1/dashboard", &[&basic(user, "word")], "");
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    };
    let all = ask("default");
    let none = json!({
        "name": "default", "why_not_operate": null, "why_no_keys": null, "why_no_slow_commands": null,
    });
    assert_eq!(all["user"], none);
    assert_eq!(all["busy_keys"].as_array().unwrap().len(), 2);
    assert_eq!(all["slow_commands"][0]["command"], "KEYS *");

    let some = ask("reads");
    assert_eq!(some["busy_keys"].as_array().unwrap().len(), 1);
    assert_eq!(some["busy_keys"][0]["key"], "a:1");
    assert_eq!(some["busy_keys"][0]["share"], 0.1);
    assert_eq!(some["slow_commands"].as_array().unwrap().len(), 1);
    let reason =
        "user 'reads' has no permission to operate the cluster; grant +@operate with ACL SETUSER";
    assert_eq!(some["user"]["why_not_operate"], reason);

    let nothing = ask("sees");
    assert_eq!(nothing["busy_keys"], json!([]));
    assert_eq!(nothing["slow_commands"], json!([]));
    let reason =
        "user 'sees' has no permission to see slow commands; grant +slowlog with ACL SETUSER";
    assert_eq!(nothing["user"]["why_no_slow_commands"], reason);
    assert!(nothing["user"]["why_no_keys"].is_string());
}

#[test]
fn the_key_behind_a_hot_shard_is_named_only_to_users_who_may_read_it() {
    let served = serve(&[("requirepass", "word")]);
    let hash = ringfort_commands::acl::password::sha256_hex(b"word");
    *served.node.users.lock().unwrap() = vec![
        ("sees", format!("on #{hash} ~* -@all +@status")),
        ("owner", format!("on #{hash} ~a:* -@all +@status +@browse")),
        ("other", format!("on #{hash} ~b:* -@all +@status +@browse")),
    ];
    let cause = Some(SkewCause {
        name: Some("secret".into()),
        database: Some(0),
        sampled_key: Some(Packed(b"a:{secret}".into())),
        ..SkewCause::default()
    });
    let cluster = ClusterView {
        skewed_shards: vec![SkewedShard {
            cause,
            ..SkewedShard::default()
        }],
        ..ClusterView::default()
    };
    let dashboard = DashboardView::new(cluster.clone(), &[], NodeActivity::default());
    for (request, answer) in [
        ("GET /v1/cluster", OperatorAnswer::Cluster(cluster.into())),
        (
            "GET /v1/dashboard",
            OperatorAnswer::Dashboard(dashboard.into()),
        ),
    ] {
        served.answers(answer);
        for user in ["sees", "owner", "other"] {
            let (_, _, body) = served.request(request, &[&basic(user, "word")], "");
            assert!(
                body.contains("\"cause\":{") && !body.contains("sampled_key"),
                "{body}"
            );
            assert_eq!(body.contains("secret"), user == "owner", "{user}: {body}");
        }
    }
}

#[test]
fn those_who_ask_within_two_seconds_share_an_answer() {
    let served = serve(&[]);
    served.answers(answer());
    let asked = || served.node.asked.lock().unwrap().len();
    for _ in 0..5 {
        assert_eq!(served.get("/v1/dashboard").0, 200);
    }
    assert!(asked() <= 2, "{}", asked());
    let before = asked();
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(served.get("/v1/dashboard").0, 200);
    assert_eq!(asked(), before + 1);
}

#[test]
fn a_refusal_is_given_to_who_asked_and_is_not_kept() {
    let served = serve(&[]);
    let refused = OperatorError::new(Refusal::Unavailable, "this node loads its data");
    served.answers(refused.into());
    assert_eq!(served.get("/v1/dashboard").0, 503);
    served.answers(answer());
    assert_eq!(served.get("/v1/dashboard").0, 200);
}

#[test]
fn browsers_are_told_what_no_answer_is_for() {
    let served = serve(&[("requirepass", "word")]);
    for path in ["/", "/healthz", "/page/main.js", "/v1/cluster", "/nothing"] {
        let (_, head, _) = served.request(&format!("GET {path}"), &["accept: text/html"], "");
        for header in [
            "x-content-type-options: nosniff",
            "x-frame-options: DENY",
            "content-security-policy: default-src 'none'; script-src 'self';",
        ] {
            assert!(head.contains(header), "{path}: {head}");
        }
    }
    // The dashboard has its own login form; other requests get the browser's prompt.
    let (status, head, _) = served.request("GET /v1/cluster", &[], "");
    assert!(status == 401 && head.contains("www-authenticate"), "{head}");
    let (status, head, _) = served.request("GET /v1/cluster", &["x-ringfort-page: 1"], "");
    assert!(
        status == 401 && !head.contains("www-authenticate"),
        "{head}"
    );
}

#[test]
fn the_page_needs_no_login_and_no_address() {
    let served = serve(&[("requirepass", "word")]);
    let headers = ["accept: text/html", "host: node.example"];
    let (status, _, body) = served.request("GET /", &headers, "");
    assert!(
        status == 200 && body.starts_with("<!doctype html>"),
        "{body}"
    );
    let (status, _, body) = served.request("GET /", &[], "");
    assert!(status == 200 && body.contains("/v1/cluster"), "{body}");
}
