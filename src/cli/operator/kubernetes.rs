//! `ringfort kubernetes pre-stop`: drains and removes the node if a scale-down is deleting its pod,
//! and returns at once if the pod is only restarting. The Kubernetes API tells which applies.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use ureq::http::StatusCode;
use ureq::Agent;

use super::failure::{CommandFailure, Completion};
use super::terminal::Terminal;
use super::{remove, trust, Leave, Session};
use crate::node_here;

/// Where Kubernetes mounts the pod's service account credentials.
pub(super) const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The API may be briefly unavailable, for example while its servers are replaced.
const ATTEMPTS: usize = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(3);
/// A StatefulSet takes a few kilobytes.
const ANSWER_BYTES_MAX: u64 = 4 << 20;

/// The arguments of the pre-stop hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodEnd {
    pub(super) account: PathBuf,
    pub(super) within: Option<Duration>,
    pub(super) is_forced: bool,
}

/// Removes this pod's node from the cluster if the pod is being deleted permanently.
pub(super) fn pre_stop(
    session: &Session,
    terminal: &mut Terminal,
    end: &PodEnd,
) -> Result<Completion, CommandFailure> {
    let pod = Pod::here()?;
    let set = ask(&pod, &end.account)?;
    if !set.is_some_and(|set| set.lets_go(pod.ordinal)) {
        terminal.print(
            "The pod is restarting, or all pods are stopping; the node stays in the cluster.\n",
        )?;
        return Ok(Completion::Done);
    }
    let leave = Leave {
        node: own_name()?,
        is_forced: end.is_forced,
        waits: true,
        within: end.within,
    };
    remove::leave(session, terminal, &leave, true)
}

struct Pod {
    set: String,
    ordinal: u32,
    /// The address of the Kubernetes API.
    api: String,
}

impl Pod {
    fn here() -> Result<Self, CommandFailure> {
        let variable = |name: &str| {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            value.ok_or_else(|| {
                CommandFailure::Usage(format!(
                    "{name} is not set; this command must run in a Kubernetes pod"
                ))
            })
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = match host.contains(':') {
            true => format!("[{host}]"),
            false => host,
        };
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let name = variable("POD_NAME").or_else(|_| variable("HOSTNAME"))?;
        let (set, ordinal) = set_and_ordinal(&name).ok_or_else(|| {
            CommandFailure::Usage(format!("'{name}' is not the name of a StatefulSet pod"))
        })?;
        Ok(Self {
            set: set.into(),
            ordinal,
            api: format!("https://{host}:{port}"),
        })
    }
}

fn set_and_ordinal(pod: &str) -> Option<(&str, u32)> {
    let (set, ordinal) = pod.rsplit_once('-')?;
    Some((set, ordinal.parse().ok()?))
}

/// The relevant fields of a StatefulSet.
#[derive(Debug, Deserialize)]
struct StatefulSet {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    deletion_timestamp: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Spec {
    replicas: u32,
    ordinals: Option<Ordinals>,
}

#[derive(Debug, Deserialize)]
struct Ordinals {
    start: u32,
}

impl StatefulSet {
    /// Whether this pod is deleted permanently while others remain to take over its data. Scaling
    /// to zero only pauses the cluster.
    fn lets_go(&self, ordinal: u32) -> bool {
        let start = self.spec.ordinals.as_ref().map_or(0, |from| from.start);
        let stay = start..start.saturating_add(self.spec.replicas);
        self.metadata.deletion_timestamp.is_none() && !stay.is_empty() && !stay.contains(&ordinal)
    }
}

/// Fetches the pod's StatefulSet; `None` if it no longer exists.
fn ask(pod: &Pod, account: &Path) -> Result<Option<StatefulSet>, CommandFailure> {
    let read = |name: &str| {
        let file = account.join(name);
        let text = std::fs::read_to_string(&file);
        let text = text.map_err(|error| format!("{}: {error}", file.display()));
        text.map(|text| text.trim().to_string())
            .map_err(CommandFailure::Usage)
    };
    let tls = trust::signed_by(&account.join("ca.crt")).map_err(CommandFailure::Usage)?;
    let agent: Agent = Agent::config_builder()
        .tls_config(tls)
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .timeout_global(Some(ANSWER_WITHIN))
        .build()
        .into();
    let (namespace, set) = (read("namespace")?, &pod.set);
    let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{set}");
    let failed = |reason: &dyn std::fmt::Display| {
        CommandFailure::Unreachable(format!(
            "cannot determine whether this pod will restart, so the node stays in the cluster: {reason}"
        ))
    };
    let token = format!("Bearer {}", read("token")?);
    let call = || {
        let request = agent.get(format!("{}{path}", pod.api));
        request.header("Authorization", &token).call()
    };
    let mut answer = call();
    for _ in 1..ATTEMPTS {
        if matches!(&answer, Ok(answer) if !answer.status().is_server_error()) {
            break;
        }
        std::thread::sleep(ATTEMPT_PAUSE);
        answer = call();
    }
    let mut answer = answer.map_err(|error| failed(&error))?;
    match answer.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Ok(None),
        StatusCode::FORBIDDEN => {
            let right =
                format!("the pod's service account needs permission to get the StatefulSet {set}");
            return Err(failed(&right));
        }
        status => return Err(failed(&status)),
    }
    let body = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX);
    let set = body.read_json().map_err(|error| failed(&error))?;
    Ok(Some(set))
}

/// HOST:PORT by which the cluster knows the node of this pod.
fn own_name() -> Result<String, CommandFailure> {
    let env: Vec<_> = std::env::vars_os().collect();
    let node = node_here(&env);
    let startup = node.as_ref().map(|node| node.startup());
    let announced = startup.filter(|startup| !startup.cluster.announce_host.is_empty());
    let startup = announced.ok_or_else(|| {
        let text =
            "RINGFORT_ANNOUNCE_HOST is not set; it is needed to identify this node in the cluster";
        CommandFailure::Usage(text.into())
    })?;
    let port = match startup.cluster.announce_port {
        0 => startup.port,
        port => port,
    };
    Ok(format!("{}:{port}", startup.cluster.announce_host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_goes_for_good_where_its_set_has_no_place_for_it() {
        let goes = |set: &str, ordinal| {
            let set: StatefulSet = serde_json::from_str(set).unwrap();
            set.lets_go(ordinal)
        };
        let three = r#"{"metadata": {"name": "a"}, "spec": {"replicas": 3, "serviceName": "b"}}"#;
        assert_eq!([2, 3].map(|ordinal| goes(three, ordinal)), [false, true]);
        let from_five = r#"{"metadata": {}, "spec": {"replicas": 2, "ordinals": {"start": 5}}}"#;
        let found = [4, 5, 6, 7].map(|ordinal| goes(from_five, ordinal));
        assert_eq!(found, [true, false, false, true]);
        // No pod would remain to take over the data.
        assert!(!goes(r#"{"metadata": {}, "spec": {"replicas": 0}}"#, 0));
        let deleted = r#"{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"replicas": 1}}"#;
        assert!(!goes(deleted, 4));
    }

    #[test]
    fn a_pod_s_name_has_its_set_and_its_number() {
        assert_eq!(set_and_ordinal("my-cache-12"), Some(("my-cache", 12)));
        for name in ["", "cache", "cache-", "cache-x"] {
            assert_eq!(set_and_ordinal(name), None, "{name}");
        }
    }
}
