"""Tests of the chart against a real API server: see test_chart.sh. Each runs with Helm 3 and with Helm 4, in a namespace of its own."""

import base64
import json
import os
import re
import shutil
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml
from control_plane import ADMIN, TENANT, ControlPlane

HERE = Path(__file__).parent
CHART = str(HERE / "ringfort")
RELEASED_CHART = str(HERE / "testdata" / "chart-25a4cfa5.tgz")
ALERTS = HERE.parent / "monitoring" / "alerts.yml"
REMOVES_NODES = "would remove nodes"


class Release:
    """The release `ringfort` in one namespace. With `refused`, a command must fail with that text."""

    def __init__(self, plane, major, namespace):
        self.plane, self.major, self.namespace, self.user = plane, major, namespace, ADMIN
        self.guard = ["--set", "scaleDownGuard=true"]
        self.kubectl("create", "namespace", namespace)

    def run(self, program, *words, stdin="", refused=None):
        done = self.plane.run(os.environ[program], "--namespace", self.namespace, *words, stdin=stdin, user=self.user)
        output = f"{program} {' '.join(words)}: exit code {done.returncode}\n{done.stdout[-1000:]}{done.stderr}"
        assert done.returncode == 0 if refused is None else done.returncode != 0 and refused in done.stderr, output
        return done.stdout

    def kubectl(self, *words, **options):
        return self.run("KUBECTL", *words, **options)

    def helm(self, *words, **options):
        return self.run(f"HELM{self.major}", *words, **options)

    def chart(self, verb, *flags, chart=CHART, values=None, refused=None):
        file = ["--values", "-"] if values else []
        guard = self.guard if chart == CHART else []
        return self.helm(verb, "ringfort", chart, *guard, *flags, *file, stdin=values or "", refused=refused)

    def set(self, values, *flags, **options):
        return self.chart("upgrade", "--reuse-values", "--set", values, *flags, **options)

    def apply(self, *flags, chart=CHART, refused=None):
        self.kubectl("apply", "--filename", "-", stdin=self.chart("template", *flags, chart=chart), refused=refused)

    def scale(self, replicas):
        self.kubectl("scale", "statefulset", "ringfort", f"--replicas={replicas}")

    def get(self, kind, name="ringfort"):
        return json.loads(self.kubectl("get", kind, name, "--output", "json"))

    def expect_replicas(self, expected):
        found = self.get("statefulset")["spec"]["replicas"]
        assert found == expected, f"{found} replicas instead of {expected}"

    def pod(self):
        return self.get("statefulset")["spec"]["template"]

    def variables(self):
        return {variable["name"]: variable.get("value", "") for variable in self.pod()["spec"]["containers"][0]["env"]}

    def force(self):
        """Helm 4 changes a field that kubectl has set only with this flag."""
        return ["--force-conflicts"] if self.major == 4 else []

    def wait_for_guard(self):
        """The API server loads a new policy within about a second."""
        patch = ["patch", "statefulset", "ringfort", "--dry-run=server", "--patch", '{"spec": {"replicas": 1}}']
        deadline = time.monotonic() + 60
        while REMOVES_NODES not in self.plane.run(os.environ["KUBECTL"], "--namespace", self.namespace, *patch).stderr:
            assert time.monotonic() < deadline, "the guard does not take effect"
            time.sleep(0.3)


def released_chart_scaled_by_kubectl(release):
    """`helm upgrade --reuse-values` went back to three pods with Helm 3, and failed with a conflict with Helm 4."""
    release.chart("install", chart=RELEASED_CHART)
    secret = release.get("secret")["data"]
    release.scale(5)
    assert "kept the 5 pods" in release.set("image.tag=v2")
    release.expect_replicas(5)
    release.wait_for_guard()
    release.helm("rollback", "ringfort", "1", *release.force(), refused=REMOVES_NODES)
    release.set("image.tag=v3")
    release.expect_replicas(5)
    assert release.pod()["spec"]["containers"][0]["image"] == "ringfort:v3"
    assert "RINGFORT_ADMIN_SCOPE" not in release.variables()
    assert release.get("secret")["data"] == secret


def only_a_changed_value_scales(release):
    release.chart("install")
    release.expect_replicas(3)
    release.set("replicas=5")
    release.wait_for_guard()
    release.helm("rollback", "ringfort", "1", refused=REMOVES_NODES)
    # The value is forgotten, and then an outdated values file is used.
    release.chart("upgrade")
    release.chart("upgrade", values="{replicas: 3, image: {tag: new}}", refused=REMOVES_NODES)
    release.expect_replicas(5)
    release.set("replicas=4")
    release.expect_replicas(4)


def rendered_manifests(release):
    """Each `helm template` drew new secrets, and applying it undid `kubectl scale`."""
    rendered = release.chart("template")
    assert rendered == release.chart("template")
    assert "Secret" not in [document["kind"] for document in yaml.safe_load_all(rendered) if document]
    release.apply(chart=RELEASED_CHART)
    secret = release.get("secret")["data"]
    release.scale(5)
    release.apply("--show-only", "templates/guard.yaml")
    release.wait_for_guard()
    release.apply(refused=REMOVES_NODES)
    release.apply("--set", "replicas=5")
    release.apply(refused=REMOVES_NODES)
    release.apply("--set", "replicas=4")
    release.expect_replicas(4)
    assert release.get("secret")["data"] == secret


# A setting, its value in a values file, and the value that `ringfort config check` must show.
SETTINGS = [
    ("maxmemory", "1073741824", 1073741824),
    ("script-instructions-max", "9007199254740991", 9007199254740991),
    ("stream-node-max-entries", '"9223372036854775807"', 9223372036854775807),
    ("wal-max-bytes", "1e9", 1000000000),
    ("slowlog-log-slower-than", "-1", -1),
    ("tcp-keepalive", "0", 0),
    ("io-uring", "no", False),
    ("activedefrag", "off", False),
    ("metrics-auth", "on", True),
    ("close-on-unknown", "true", True),
    ("enable-debug-command", "yes", "yes"),
    ("tls-auth-clients-user", "off", "off"),
    ("latency-tracking-info-percentiles", "[50, 99.99]", "50 99.99"),
    ("bind", '[127.0.0.1, "-::1"]', "127.0.0.1 -::1"),
    ("database-maxmemory", "[0=1024, 2=10%]", "0=1024,2=10%"),
    ("masteruser", """'a$$b$ "c": \\ #ü'""", 'a$$b$ "c": \\ #ü'),
    ("zone", "z-$(POD_NAME)", "z-ringfort-0"),
    ("notify-keyspace-events", '""', ""),
    ("hz", "null", 10),
]


def expand(text, variables):
    """As the kubelet does in variables and arguments."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)


def node_settings(release):
    """What a node makes of the stored pod template. A temporary directory stands in for the volumes."""
    (container,) = release.pod()["spec"]["containers"]
    directory = release.plane.directory / release.namespace
    directory.mkdir(exist_ok=True)
    for key, value in release.get("secret")["data"].items():
        (directory / key).write_bytes(base64.b64decode(value))
    fields = {"metadata.name": "ringfort-0", "metadata.namespace": release.namespace}
    variables = {}
    for variable in container["env"]:
        assert variable["name"] not in variables, variable
        value = expand(variable.get("value", ""), variables)
        if "valueFrom" in variable:
            value = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")
        variables[variable["name"]] = re.sub("^/etc/ringfort/secrets|^/data", str(directory), value)
    assignments = (f"{name}={value}" for name, value in variables.items())
    flags = (expand(flag, variables) for flag in container["args"][1:])
    done = release.plane.run("env", *assignments, os.environ["RINGFORT_BIN"], "config", "check", *flags)
    assert done.returncode == 0, done.stdout + done.stderr
    return dict(re.findall(r"^([a-z-]+) = (.*?) +# [^#\n]*$", done.stdout, re.MULTILINE))


def settings_reach_the_node(release):
    """1073741824 arrived as 1.073741824e+09, and `no` as `false`."""
    lines = [f"  {name}: {written}" for name, written, _ in SETTINGS]
    release.chart("install", values="\n".join(["settings:", *lines, "  rename-command: [FLUSHALL a, KEYS b]"]))
    shown = node_settings(release)
    for name, _, expected in SETTINGS:
        assert yaml.safe_load(shown[name]) == expected, f"{name} is {shown[name]}"
    assert release.variables()["RINGFORT_RENAME_COMMAND"] == "FLUSHALL a\nKEYS b"
    assert shown["admin-scope"] == '"cluster"'
    release.set("settings.latency-tracking-info-percentiles=,settings.admin-scope=node")
    assert node_settings(release) == shown | {"latency-tracking-info-percentiles": '""', "admin-scope": '"node"'}


BACKUP_VALUES = """
settings: {backup-log: "s3://bucket/prefix"}
envFrom: [{secretRef: {name: s3-credentials}}]
extraEnv:
  - {name: AWS_CA_BUNDLE, value: /etc/ca/ca.crt}
  - {name: ACCOUNT, value: 123456789012}
  - {name: TMPDIR, value: /data/tmp}
  - {name: RINGFORT_IO_URING, value: no}
  - {name: AWS_REGION, valueFrom: {configMapKeyRef: {name: s3, key: region}}}
extraVolumes: [{name: ca, configMap: {name: private-ca}}]
extraVolumeMounts: [{name: ca, mountPath: /etc/ca, readOnly: true}]
serviceAccount: {name: backups, annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::123456789012:role/backups"}}
podLabels: {azure.workload.identity/use: true}
"""


def expect_working_hook(release, account):
    """Runs the real preStop command for a pod that comes back, with a token of this service account."""
    directory = Path(tempfile.mkdtemp(dir=release.plane.directory))
    (directory / "token").write_text(release.kubectl("create", "token", account))
    (directory / "namespace").write_text(release.namespace)
    shutil.copy(release.plane.certificate, directory / "ca.crt")
    variables = ["KUBERNETES_SERVICE_HOST=127.0.0.1", f"KUBERNETES_SERVICE_PORT={release.plane.port}", "POD_NAME=ringfort-0"]
    done = release.plane.run("env", *variables, os.environ["RINGFORT_BIN"], "kubernetes", "pre-stop", "--account", str(directory))
    assert done.returncode == 0 and "stays in the cluster" in done.stdout, done.stdout + done.stderr


def credentials_for_backups(release):
    release.chart("install", values=BACKUP_VALUES)
    given, pod, variables = yaml.safe_load(BACKUP_VALUES), release.pod(), release.variables()
    (container,) = pod["spec"]["containers"]
    assert container["envFrom"] == given["envFrom"]
    assert given["extraEnv"][-1] in container["env"]
    expected = {"AWS_CA_BUNDLE": "/etc/ca/ca.crt", "ACCOUNT": "123456789012", "TMPDIR": "/data/tmp", "RINGFORT_IO_URING": "no"}
    assert expected.items() <= variables.items() and len(variables) == len(container["env"]), container["env"]
    assert given["extraVolumeMounts"][0] in container["volumeMounts"]
    assert pod["spec"]["volumes"][-1]["configMap"]["name"] == "private-ca"
    assert pod["metadata"]["labels"]["azure.workload.identity/use"] == "true"
    assert pod["spec"]["serviceAccountName"] == "backups"
    assert given["serviceAccount"]["annotations"].items() <= release.get("serviceaccount", "backups")["metadata"]["annotations"].items()
    expect_working_hook(release, "backups")


def existing_service_account(release):
    release.kubectl("create", "serviceaccount", "mine")
    release.chart("install", chart=RELEASED_CHART)
    release.set("serviceAccount.create=false,serviceAccount.name=mine")
    assert release.kubectl("get", "serviceaccounts", "--output", "name").split() == ["serviceaccount/mine"]
    assert release.pod()["spec"]["serviceAccountName"] == "mine"
    expect_working_hook(release, "mine")


def scaling_after_kubectl(release):
    release.chart("install", "--set", "replicas=3")
    release.scale(5)
    release.set("replicas=4", *release.force(), refused="Upgrade with replicas=5 first")
    release.set("image.tag=v2")
    release.expect_replicas(5)
    release.set("replicas=5")
    release.set("replicas=3", *release.force())
    release.expect_replicas(3)
    release.scale(0)
    assert "stays paused" in release.set("image.tag=v3")
    release.set("replicas=4", refused="paused")
    release.expect_replicas(0)
    assert release.variables()["RINGFORT_BOOTSTRAP_EXPECT"] == "3"


def rollbacks(release):
    release.chart("install", "--set", "replicas=3")
    release.set("replicas=5")
    release.set("image.tag=v2")
    release.helm("rollback", "ringfort", "2")
    assert release.pod()["spec"]["containers"][0]["image"] == "ringfort:0.7.0"
    release.wait_for_guard()
    release.helm("rollback", "ringfort", "1", refused=REMOVES_NODES)
    # After a failed rollback, Helm reuses the values of the revision that it tried to restore.
    release.set("image.tag=v3", refused=REMOVES_NODES)
    release.chart("upgrade", values="{replicas: 3, settings: {hz: 20}}", refused=REMOVES_NODES)
    release.expect_replicas(5)


def automatic_rollback_of_a_failed_upgrade(release):
    release.chart("install", chart=RELEASED_CHART)
    release.scale(5)
    # No pod ever becomes ready here, so the upgrade times out.
    release.set("image.tag=v2", "--atomic", "--timeout=10s", *release.force(), refused=REMOVES_NODES)
    release.expect_replicas(5)


def values_of_the_released_chart(release):
    """The same values give the same pods, so the new chart restarts none."""
    values = """
    replicas: 5
    image: {repository: registry/ringfort, tag: "1", pullSecrets: [{name: pull}]}
    auth: {existingSecret: mine}
    settings: {maxmemory: 1gb, hz: 20, io-uring: "no", maxmemory-clients: "", logfile: "/data/$(POD_NAME).log"}
    persistence: {size: 10737418240, storageClass: fast}
    tls: {clients: a, nodes: b, authClients: optional}
    service: {type: NodePort, annotations: {a: "1"}}
    podAnnotations: {b: "true"}
    nodeSelector: {c: d}
    tolerations: [{operator: Exists}]
    drain: {timeout: 604800}
    """
    release.chart("install", chart=RELEASED_CHART, values=values)
    before = release.get("statefulset")["spec"]
    for flags, file in ((["--reuse-values"], None), ([], values)):
        release.chart("upgrade", *flags, values=file)
        assert release.get("statefulset")["spec"] == before
    # The probe that waits for a restarted node's replicas comes with the first new image, and stays.
    for change in ("image.tag=v2", "settings.hz=30"):
        release.set(change)
        assert release.pod()["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/readyz?caught-up"


def released_chart_with_a_variable_set_twice(release):
    """A setting that the chart also sets appeared twice in the released chart's pods. Only client-side apply accepts that."""
    client_side = ["--server-side=false"] if release.major == 4 else []
    release.chart("install", *client_side, chart=RELEASED_CHART, values="settings: {zone: a, bind: 0.0.0.0}")
    release.set("image.tag=v2")
    shown = node_settings(release)
    assert (shown["zone"], shown["bind"]) == ('"a"', '"0.0.0.0"'), shown


def secrets_are_random_and_kept(release):
    release.chart("install")
    secret = release.get("secret")["data"]
    values = {base64.b64decode(value) for value in secret.values()}
    assert len(values) == 2 and all(len(value) == 32 for value in values)
    release.chart("upgrade")
    release.set("auth.existingSecret=ringfort")
    assert release.get("secret")["data"] == secret
    release.helm("uninstall", "ringfort")
    release.chart("install")
    assert release.get("secret")["data"] == secret
    release.namespace += "-new"
    release.chart("install", "--create-namespace")
    assert not set(release.get("secret")["data"].values()) & set(secret.values())


def permissions_in_one_namespace(release):
    release.kubectl("create", "rolebinding", TENANT, "--clusterrole=cluster-admin", f"--user={TENANT}")
    release.user = TENANT
    release.chart("install", refused="scale-down-guard")
    release.guard = []
    assert "scaleDownGuard=true" in release.chart("install")
    release.scale(5)
    release.set("image.tag=v2")
    release.expect_replicas(5)


def plain_manifests(release):
    release.namespace = "default"
    file = str(HERE / "ringfort.yaml")
    release.kubectl("apply", "--filename", file)
    release.scale(5)
    release.wait_for_guard()
    release.kubectl("apply", "--filename", file, refused=REMOVES_NODES)
    release.scale(3)
    release.kubectl("apply", "--filename", file)


def invalid_values(release):
    release.helm("lint", "--quiet", "--strict", CHART)
    assert "ServiceMonitor" in release.chart("template", "--set", "monitoring.serviceMonitor=true")
    assert "ValidatingAdmissionPolicy" not in release.chart("template", "--kube-version=1.29.0")
    for values, reason in (
        ("replicas: 0", "replicas"),
        ("settings: {port: 7000}", "port"),
        ("settings: {hz: {a: 1}}", "hz"),
        ("settings: {maxmemory: 9223372036854775807}", "quotes"),
        ("settings: {zone: no}", "quotes"),
        ("settings: {unixsocketperm: 0770}", "quotes"),
        ("image: {tga: a}", "tga"),
        ("drain: {timeout: soon}", "timeout"),
        ("podLabels: {app.kubernetes.io/name: a}", "app.kubernetes.io/name"),
        ("{settings: {hz: 1}, extraEnv: [{name: RINGFORT_HZ, value: 2}]}", "already set"),
    ):
        release.chart("template", values=values, refused=reason)


def target_labels(rendered):
    """The labels that the Prometheus operator gives to the targets of the rendered ServiceMonitor."""
    objects = [document for document in yaml.safe_load_all(rendered) if document]
    (monitor,) = (it["spec"] for it in objects if it["kind"] == "ServiceMonitor")
    (endpoint,) = monitor["endpoints"]
    assert "jobLabel" not in monitor and "relabelings" not in endpoint, "this test does not model relabeling"
    assert endpoint["authorization"]["credentials"]["key"] == "password", "/metrics needs a login"
    wanted = monitor["selector"]["matchLabels"].items()
    (service,) = (it for it in objects if it["kind"] == "Service" and wanted <= it["metadata"]["labels"].items())
    (port,) = (it["targetPort"] for it in service["spec"]["ports"] if it["name"] == endpoint["port"])
    (pod,) = (it["spec"]["template"]["spec"] for it in objects if it["kind"] == "StatefulSet")
    (container,) = (it["name"] for it in pod["containers"] if port in [each["name"] for each in it["ports"]])
    return {"job": service["metadata"]["name"], "endpoint": endpoint["port"], "container": container}


def selects(selector, labels):
    """Evaluates the `=` and `=~` matchers of a PromQL selector."""
    matchers = re.findall(r'(\w+)=(~?)"([^"]*)"', selector)
    return all(re.fullmatch(value if is_regex else re.escape(value), labels.get(name, "")) for name, is_regex, value in matchers)


def node_down_alert_selects_the_pods(release):
    """The alert selected the job `ringfort`, which no release creates."""
    (group,) = yaml.safe_load(ALERTS.read_text())["groups"]
    (rule,) = (it for it in group["rules"] if it["alert"] == "RingfortNodeDown")
    selectors = re.findall(r"\bup\{([^}]*)\}", rule["expr"])
    # Helm allows 53 characters.
    for name in ("ringfort", "cache", "ringfort-eu", "x" * 53):
        labels = target_labels(release.helm("template", name, CHART, "--set", "monitoring.serviceMonitor=true"))
        assert any(selects(selector, labels) for selector in selectors), f"none of {selectors} selects {labels}"


BOTH = (3, 4)
# A test, the versions of Helm in the full run, and those in the short one.
TESTS = [
    (released_chart_scaled_by_kubectl, BOTH, BOTH),
    (only_a_changed_value_scales, BOTH, (3,)),
    (rendered_manifests, BOTH, (4,)),
    (settings_reach_the_node, BOTH, (4,)),
    (credentials_for_backups, BOTH, (4,)),
    (invalid_values, BOTH, (3,)),
    (values_of_the_released_chart, BOTH, (3,)),
    (node_down_alert_selects_the_pods, (4,), (4,)),
    (plain_manifests, (4,), ()),
    (existing_service_account, BOTH, ()),
    (scaling_after_kubectl, BOTH, ()),
    (rollbacks, BOTH, ()),
    (automatic_rollback_of_a_failed_upgrade, BOTH, ()),
    (released_chart_with_a_variable_set_twice, BOTH, ()),
    (secrets_are_random_and_kept, BOTH, ()),
    (permissions_in_one_namespace, BOTH, ()),
]


def passes(plane, test, major):
    try:
        test(Release(plane, major, f"{test.__name__.replace('_', '-')}-{major}"))
    except Exception:
        print(f"chart: {test.__name__} FAILED with Helm {major}\n{traceback.format_exc(limit=3)}", flush=True)
        return False
    print(f"chart: {test.__name__} ok with Helm {major}", flush=True)
    return True


def main():
    is_short = "--short" in sys.argv
    names = [word for word in sys.argv[1:] if word != "--short"] or [""]
    runs = [(test, major) for test, full, short in TESTS if any(name in test.__name__ for name in names) for major in (short if is_short else full)]
    if not runs:
        sys.exit("chart: no test has such a name")
    with tempfile.TemporaryDirectory(prefix="ringfort-chart-") as directory:
        plane = ControlPlane(Path(directory))
        with plane.serving(), ThreadPoolExecutor(3) as pool:
            results = list(pool.map(lambda run: passes(plane, *run), runs))
    print(f"chart: {sum(results)} of {len(results)} tests passed")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
