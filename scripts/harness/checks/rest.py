"""Keys and commands over HTTP, with Upstash's clients, the curl examples of docs/rest.md, and schemathesis.

schemathesis looks for contradictions between the OpenAPI document and the node. Without --short it sends ten times as many requests, and the
CPU time of a request under load is measured too.

Needs Python's venv, Node.js 20 with npm, curl and the package registries; without --short also wrk.
"""

import argparse
import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

import server as servers
from harness import tools
from harness.cluster import running
from harness.errors import Failed
from harness.tools import ROOT

PASSWORD = "a password"
SECONDS_MAX = 300
# What this is about; the other routes change the cluster.
ROUTES = "^/v1/(keys|command|pipeline|multi-exec)"
# A command that takes nothing is no contradiction: what a command may be is said in words.
WITHOUT = "positive_data_acceptance"
LOAD_SECONDS = 10
CONNECTIONS = 32


def run_client(name: str, command: list[str], **more: str) -> None:
    """Runs a program with these variables, and ends everything where it fails."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(command, check=False, env={**environment, **more}, stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, timeout=SECONDS_MAX)
    if done.returncode != 0:
        raise Failed(f"{name} failed:\n{done.stdout[-6000:]}\n{done.stderr[-3000:]}")
    print(f"rest: {done.stdout.strip().splitlines()[-1] if done.stdout.strip() else name}", flush=True)


def play_clients(node: servers.Server, project: Path, programs: Path) -> None:
    for base in ("", "/v1/upstash"):
        where = {"BASE_URL": f"http://127.0.0.1:{node.http_port}{base}", "PASSWORD": PASSWORD}
        run_client("@upstash/redis", ["node", str(project / "main.mjs")], **where)
        run_client("upstash-redis", [str(programs / "python"), str(ROOT / "scripts/clients/upstash_python.py")], **where)


def look_for_contradictions(node: servers.Server, programs: Path, requests: int, seed: int) -> None:
    """Of each route so many requests, sensible ones and others. Their user may do what belongs to data."""
    with node.client() as client:
        client.call("AUTH", PASSWORD)
        client.call("ACL", "SETUSER", "tester", "on", ">tester", "~*", "+@all", "-@admin", "-@dangerous", "-@scripting", "+@status")
    with tempfile.TemporaryDirectory() as directory:
        done = subprocess.run(
            [str(programs / "schemathesis"), "run", f"http://127.0.0.1:{node.http_port}/v1/openapi.json",
             "--auth", "tester:tester", "--include-path-regex", ROUTES, "--exclude-checks", WITHOUT,
             "--max-examples", str(requests), "--seed", str(seed), "--continue-on-failure", "--no-color"],
            check=False, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=SECONDS_MAX)
    if done.returncode != 0:
        raise Failed(f"schemathesis found something:\n{done.stdout[-12000:]}\n{done.stderr[-2000:]}")
    found = re.findall(r"^.*(?:generated|passed).*$", done.stdout, re.MULTILINE)
    print(f"rest: schemathesis: {' '.join(found[-1].split()) if found else 'no contradiction'}", flush=True)


def examples() -> list[tuple[str, str]]:
    """The commands of docs/rest.md, each with the lines that it is said to answer."""
    page = (ROOT / "docs/rest.md").read_text()
    blocks = re.findall(r"(?:^    .*\n)+", page, re.MULTILINE)
    found: list[tuple[str, str]] = []
    for line in "".join(blocks).splitlines():
        text = line[4:]
        if text.startswith("$ "):
            found.append((text[2:], ""))
        elif found and found[-1][0].endswith("\\"):
            found[-1] = (f"{found[-1][0][:-1]}{text.strip()}", "")
        elif found:
            found[-1] = (found[-1][0], f"{found[-1][1]}{text}\n")
    return found


def run_examples(directory: str) -> None:
    """As they stand there, against a node without a password."""
    with running(servers.ringfort(directory, threads=1)) as node:
        commands = examples()
        for command, answer in commands:
            line = command.replace("127.0.0.1:8379", f"127.0.0.1:{node.http_port}")
            assert shlex.split(line)[0] in ("curl", "head", "printf"), line
            done = subprocess.run(["bash", "-c", line], check=False, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=30)
            heard = done.stdout.replace("\r", "").strip()
            if heard != answer.strip():
                raise Failed(f"docs/rest.md: {command}\nanswers {heard!r}\nand not {answer.strip()!r}")
        print(f"rest: docs/rest.md: {len(commands)} examples answer what they say", flush=True)


def cpu_of(node: servers.Server, path: str) -> float:
    """Microseconds of the node's processor time for a request on a connection that stays."""
    before: float = node.cpu_seconds()
    done = subprocess.run(["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{LOAD_SECONDS}", f"http://127.0.0.1:{node.http_port}{path}"],
                          stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=True)
    spent: float = node.cpu_seconds() - before
    requests = int(re.search(r"(\d+) requests in", done.stdout)[1])  # type: ignore[index]
    if "Non-2xx" in done.stdout:
        raise Failed(f"{path} fails under load:\n{done.stdout}")
    print(f"rest: {path}: {requests / LOAD_SECONDS:,.0f} requests a second, {spent / requests * 1e6:.1f} µs of CPU each, "
          f"{requests / spent:,.0f} a second and core", flush=True)
    return spent / requests


def measure(directory: str) -> None:
    with running(servers.ringfort(directory, threads=1)) as node:
        with node.client() as client:
            client.call("SET", "greeting", "x" * 100)
        fixed = cpu_of(node, "/healthz")
        value = cpu_of(node, "/v1/keys/greeting/value")
        cpu_of(node, "/get/greeting")
        print(f"rest: a value comes {fixed / value:.2f} times as often as a fixed answer", flush=True)


def install() -> tuple[Path, Path]:
    """The Node.js project, and the Python programs."""
    project = tools.npm_install(tools.SCRIPTS / "clients/upstash", "clients/upstash")
    return project, tools.pip_install("clients/rest", "upstash-redis==1.8.0", "schemathesis==4.32.5")


def run(options: argparse.Namespace, directory: str) -> None:
    tools.need("curl", "curl")
    if not options.short:
        tools.need("wrk", "wrk")
    project, programs = install()
    with running(servers.ringfort(directory, threads=2, extra=["--requirepass", PASSWORD])) as node:
        play_clients(node, project, programs)
        look_for_contradictions(node, programs, 20 if options.short else 200, options.seed)
        node.stop()
        run_examples(directory)
        if not options.short:
            measure(directory)
    print("rest: all well")
