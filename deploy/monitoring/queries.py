"""A real Prometheus scrapes three real nodes under load: every query of the dashboard and of the rules is about what there is.

Run by test.sh.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import math
import os
import re
import signal
import socket
import sys
import tempfile
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

from started import Failed, Started, answers, wait_until

HERE = Path(__file__).resolve().parent
# Prometheus asks every 5 s here; a rate needs two answers.
RATE_INTERVAL = "30s"
LOAD_SECONDS = 14.0
DATA_SECONDS_MAX = 60.0
# An alert for a node that is down waits for a minute.
ALERT_SECONDS_MAX = 120.0
METRIC = re.compile(r"\b(?:(?:redis|ringfort|haproxy)_|(?:instance|job|job_db):)[a-z0-9_:]+")
# A metric with label matchers.
SELECTOR = re.compile(METRIC.pattern + r"\{[^}]*\}")


class Prometheus:
    def __init__(self, port: int) -> None:
        self.port = port

    def get(self, path: str, **arguments: str) -> Any:
        url = f"http://127.0.0.1:{self.port}/api/v1/{path}?{urllib.parse.urlencode(arguments)}"
        with urllib.request.urlopen(url, timeout=10) as answer:
            return json.load(answer)["data"]

    def values(self, query: str) -> list[float]:
        """What a query finds now, without what is no number."""
        found = [float(series["value"][1]) for series in self.get("query", query=query)["result"]]
        return [value for value in found if not math.isnan(value)]


class Work(threading.Thread):
    """A client that writes, reads, misses and errs, until it is stopped or its node hangs."""

    def __init__(self, port: int, password: str) -> None:
        super().__init__(daemon=True)
        self.connection = socket.create_connection(("127.0.0.1", port), timeout=10)
        self.password, self.stopping = password, threading.Event()

    def run(self) -> None:
        with contextlib.suppress(OSError):
            self.work()

    def work(self) -> None:
        self.connection.sendall(f"AUTH {self.password}\r\n".encode())
        replies = self.connection.makefile("rb")
        replies.readline()
        number = 0
        while not self.stopping.is_set():
            commands = [f"SETEX key:{number} 2 x", f"STRLEN key:{number}", f"EXISTS missing:{number}", f"TTL missing:{number}", f"INCR key:{number}"]
            self.connection.sendall("".join(command + "\r\n" for command in commands).encode())
            for _ in commands:
                replies.readline()
            number = (number + 1) % 10_000
            time.sleep(0.001)


def queries_of_dashboard() -> list[tuple[str, str]]:
    """(title, query), with the variables filled in as Grafana does for all nodes."""
    dashboard = json.loads((HERE / "grafana-dashboard.json").read_text())
    return [
        (panel["title"], target["expr"].replace("$node", ".*").replace("$__rate_interval", RATE_INTERVAL))
        for panel in dashboard["panels"] for target in panel.get("targets", [])
    ]


def queries_of_rules(prometheus: Prometheus) -> list[tuple[str, str]]:
    """(name, query), as Prometheus has read them. One that it could not carry out is an error."""
    rules = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
    broken = [f"{rule['name']}: {rule.get('lastError')}" for rule in rules if rule["health"] != "ok"]
    if broken:
        raise Failed(f"rules that cannot be carried out: {broken}")
    return [(rule["name"], rule["query"]) for rule in rules]


def check_queries(prometheus: Prometheus) -> None:
    shown, rules = queries_of_dashboard(), queries_of_rules(prometheus)
    recorded = [(name, query) for name, query in rules if ":" in name]
    missing = shown + recorded

    def all_give_data() -> bool:
        nonlocal missing
        missing = [(title, query) for title, query in missing if not prometheus.values(query)]
        return not missing

    # A rule may go by another one, whose first result has to be there before.
    wait_until(all_give_data, DATA_SECONDS_MAX, lambda: "no data:\n  " + "\n  ".join(f"{title}: {query}" for title, query in missing))
    # Alerts find nothing while all is well, so what they ask about is looked for.
    names = {name for _, query in rules for name in METRIC.findall(query)}
    selectors = {selector for _, query in rules for selector in SELECTOR.findall(query)}
    unknown = [name for name in sorted(names | selectors) if not prometheus.values(f"count({name})")]
    if unknown:
        raise Failed(f"rules ask for metrics or labels that do not exist: {unknown}")
    print(f"ok: {len(shown)} queries of the dashboard and {len(recorded)} recording rules give data; "
          f"the {len(names)} metrics of all rules exist", flush=True)


def check_start_script(cluster: Started) -> None:
    """start.sh printed a link that is a 404 in Debian's Prometheus, and did not pass RINGFORT_LOG_FORMAT on."""
    link = re.search(r"its alerts +(\S+)", cluster.said)
    if not link or not answers(link[1]):
        raise Failed(f"start.sh prints no working link to the alerts:\n{cluster.said}")
    for node in (1, 2, 3):
        line = (cluster.directory / f"node{node}" / "log").read_text().partition("\n")[0]
        if not line.startswith("{"):
            raise Failed(f"node {node} does not log as JSON: {line}")
    print("ok: start.sh links to the alerts, and passes the log format to the nodes", flush=True)


def check_alert(cluster: Started, prometheus: Prometheus) -> None:
    """A node that hangs is told of, and no longer when it goes on."""
    firing = 'ALERTS{alertname="RingfortNodeDown", alertstate="firing"}'
    began = time.monotonic()
    cluster.signal("node2", signal.SIGSTOP)
    try:
        wait_until(lambda: len(prometheus.values(firing)) == 1, ALERT_SECONDS_MAX, lambda: "no alert tells of a node that hangs")
    finally:
        cluster.signal("node2", signal.SIGCONT)
    after = time.monotonic() - began
    wait_until(lambda: not prometheus.values(firing), 60, lambda: "the alert stays although the node answers")
    print(f"ok: an alert told of a node that hung after {after:.0f} s, and ended when it went on", flush=True)


def run(cluster: Started, short: bool) -> None:
    prometheus = Prometheus(cluster.port + 3000)
    clients = [Work(cluster.port + 10 * node, cluster.password) for node in (1, 2, 3)]
    for client in clients:
        client.start()
    try:
        time.sleep(LOAD_SECONDS)
        check(cluster, prometheus, short)
    finally:
        for client in clients:
            client.stopping.set()
            client.join(10)


def check(cluster: Started, prometheus: Prometheus, short: bool) -> None:
    down = [target["scrapeUrl"] for target in prometheus.get("targets")["activeTargets"] if target["health"] != "up"]
    if down:
        raise Failed(f"Prometheus cannot scrape {down}")
    check_start_script(cluster)
    check_queries(prometheus)
    firing = prometheus.get("query", query='ALERTS{alertstate="firing"}')["result"]
    if firing:
        raise Failed(f"alerts in a healthy cluster: {firing}")
    if not short:
        check_alert(cluster, prometheus)


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--short", action="store_true")
    short = parser.parse_args().short
    # start.sh must pass on the first and drop the second, with which no node would start.
    os.environ.update(RINGFORT_LOG_FORMAT="json", RINGFORT_PORT="invalid")
    with tempfile.TemporaryDirectory(prefix="ringfort-monitoring-") as directory:
        try:
            with Started(Path(directory)) as cluster:
                run(cluster, short)
        except Failed as why:
            print(f"monitoring: FAILED: {why}")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
