"""The checks and measurements of scripts/json.sh."""

import json
import random
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import groups

import server as servers

BATCH = 100
FIELD_RATIO_MAX = 2.0
MEMORY_RATIO_MAX = 1.5


def text_of(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def record(number: int) -> dict[str, object]:
    return {"id": number, "name": f"user {number}", "email": f"user{number}@example.org", "tags": ["a", "b"], "score": 10}


# For each shape: the bytes of a member, a document of some members, and the path of a field in one.
SHAPES: dict[str, tuple[int, Callable[[int], object], str]] = {
    "array of records": (90, lambda count: {"users": [record(n) for n in range(count)]}, "$.users[{}].score"),
    "flat object": (22, lambda count: {f"field:{n}": 10**6 + n for n in range(count)}, "$['field:{}']"),
    "array of numbers": (8, lambda count: [10**6 + n for n in range(count)], "$[{}]"),
}


def bench(directory: str, requests: int) -> bool:
    server = servers.ringfort(directory)
    passes = True
    try:
        server.start()
        with server.client() as client:
            for shape, (member_bytes, build, path) in SHAPES.items():
                for command, value in (("JSON.GET", []), ("JSON.SET", ["1234567"])):
                    costs = []
                    for count in (1000 // member_bytes, 10**6 // member_bytes):
                        client.call("JSON.SET", "doc", "$", text_of(build(count)))
                        before = server.cpu_seconds()
                        for _ in range(requests // BATCH):
                            client.pipeline([[command, "doc", path.format(random.randrange(count)), *value] for _ in range(BATCH)])
                        costs.append(max(server.cpu_seconds() - before, 1e-9) / requests * 1e6)
                    print(f"{command}, {shape}: {costs[0]:.2f} us in 1 KB, {costs[1]:.2f} us in 1 MB: {costs[1] / costs[0]:.2f} x")
                    passes &= costs[1] <= FIELD_RATIO_MAX * costs[0]
                for size in (500, 2000, 20_000, 10**6):
                    text = text_of(build(size // member_bytes))
                    client.call("JSON.SET", "doc", "$", text)
                    ratio = client.call("MEMORY", "USAGE", "doc") / len(text)
                    print(f"MEMORY USAGE, {shape} of {len(text)} bytes: {ratio:.2f} x")
                    passes &= ratio <= MEMORY_RATIO_MAX
    finally:
        server.kill()
    return passes


def clients(directory: str, home: Path) -> bool:
    programs: dict[str, list[object]] = {
        "redis-py": [home / "venv/bin/python", "-E", Path(__file__).parent / "clients/json_python.py"],
        "node-redis": ["node", home / "node-redis/json.mjs"],
    }
    group = groups.ringfort_cluster(directory)
    passes = True
    try:
        group.start()
        for member, (name, program) in zip(group.members, programs.items(), strict=False):
            words = [str(word) for word in [*program, member.port]]
            code = subprocess.run(words, timeout=120).returncode
            print(f"{name}: {'FAILED' if code else 'ok'}")
            passes &= code == 0
    finally:
        group.kill()
    return passes


if __name__ == "__main__":
    work = servers.work_dir("json")
    try:
        sys.exit(0 if (bench(work, int(sys.argv[2])) if sys.argv[1] == "bench" else clients(work, Path(sys.argv[2]))) else 1)
    finally:
        servers.remove(work)
