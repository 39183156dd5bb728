//! Which HTTP connections are admitted: `maxclients`, open files, probes, and repeated credentials.

use super::*;

fn assert_probes_get_through(served: &Served) {
    for path in ["/healthz", "/readyz", "/metrics", "/v1/cluster"] {
        assert_eq!(served.get(path).status, 200, "{path}");
    }
}

/// 256 keep-alive clients took all HTTP connections, and the liveness probe failed.
#[test]
fn rest_clients_count_against_maxclients_and_probes_do_not() {
    let served = serve(&["--maxclients", "271"]);
    let mut admin = served.node.connect();
    let read = |client: &mut _| ask_on(client, "GET /v1/keys/k/value", &[], b"");
    let mut clients: Vec<_> = (0..270).map(|_| served.open()).collect();
    for client in &mut clients {
        assert_eq!(read(client).status, 404);
    }
    // Its connection to a worker takes no second slot.
    let write = ask_on(&mut clients[0], "PUT /v1/keys/k/value", &[], b"v");
    assert_eq!(write.status, 204);
    assert_eq!(admin.stat("clients", "connected_clients"), 271);
    for path in ["/v1/keys/k/value", "/v1/keys/k", "/v1/keys", "/get/k"] {
        let (status, error) = served.get(path).json();
        assert!(status == 503 && error.to_string().contains("maxclients"));
    }
    assert_eq!(admin.stat("stats", "rejected_connections"), 4);
    let mut silent: Vec<_> = (0..270).map(|_| served.open()).collect();
    assert_probes_get_through(&served);
    assert_eq!(silent[0].read(&mut [0]).unwrap(), 0, "the oldest is closed");
    assert_eq!(read(&mut clients[0]).status, 200);
    clients.pop();
    while admin.stat("clients", "connected_clients") > 270 {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(served.get("/v1/keys/k/value").status, 200);
}

#[test]
fn probes_get_through_when_clients_have_taken_all_files() {
    let (dir, http) = (tempfile::tempdir().unwrap(), free_port());
    let mut limited = std::process::Command::new("sh");
    let program = env!("CARGO_BIN_EXE_ringfort");
    limited.args(["-c", "ulimit -n 200 && exec \"$0\" \"$@\"", program]);
    let flags = ["--threads", "1", "--http-port", &http.to_string()];
    let node = NodeProcess::start_as(limited, dir.path(), free_port(), &flags);
    let served = Served { node, http };
    let _admin = served.node.connect();
    let mut clients = Vec::new();
    let refused = loop {
        let mut client = served.open();
        let answer = ask_on(&mut client, "PUT /v1/keys/k/value", &[], b"v");
        clients.push(client);
        if answer.status != 204 {
            break answer.json();
        }
    };
    assert!(refused.0 == 503 && refused.1.to_string().contains("open files"));
    for number in 0..200 {
        let mut client = served.open();
        // Half of them are silent, and half never finish their request.
        let request = &b"POST /v1/command HTTP/1.1\r\n"[..number % 2 * 20];
        client.get_mut().write_all(request).unwrap();
        clients.push(client);
    }
    assert_probes_get_through(&served);
    let write = ask_on(&mut clients[0], "PUT /v1/keys/k/value", &[], b"v");
    assert_eq!(write.status, 204);
}

#[test]
fn a_connection_stays_logged_in_only_with_credentials_that_still_hold() {
    let served = serve(&["--acl-password-hash", "sha256"]);
    served.redis("ACL SETUSER default >admin");
    let mut admin = served.open();
    let mut client = served.open();
    let mut set_user = |rule: &str| {
        let command = json!(["ACL", "SETUSER", "u", "on", "+ping", rule]).to_string();
        let token = ["authorization: Bearer admin"];
        let answer = ask_on(&mut admin, "POST /", &token, command.as_bytes());
        assert_eq!(answer.status, 200);
    };
    let mut ping = |password: &str| {
        let token = format!("authorization: Bearer u:{password}");
        ask_on(&mut client, "POST /ping", &[&token], b"").status
    };
    set_user(">p");
    assert_eq!(
        [ping("p"), ping("p"), ping("q"), ping("p")],
        [200, 200, 401, 200]
    );
    set_user("<p");
    assert_eq!(ping("p"), 401);
}
