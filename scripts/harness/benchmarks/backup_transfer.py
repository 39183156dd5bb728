"""Throughput of backup, verify and restore, against an S3 mock on loopback that delays every request.

The target is 60 MiB/s for each.
"""

import argparse
import http.server
import os
import subprocess
import threading
import time
import urllib.parse
from typing import ClassVar

import server as servers
from harness.cluster import peak_resident_bytes, running
from harness.errors import Failed
from harness.flags import positive

SHORT_DEFAULTS = {"mib": 16}
VALUE_BYTES = 16 << 10
TARGET_MIB_PER_SECOND = 60


class DelayedBucket(http.server.BaseHTTPRequestHandler):
    """One bucket in memory. It verifies neither signatures nor checksums, so that it takes little CPU from the client."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    objects: ClassVar[dict[str, bytes]] = {}
    delay_seconds: ClassVar[float] = 0.0

    def log_message(self, *_: object) -> None:
        pass

    def respond(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        key, query = url.path.removeprefix("/bucket/"), dict(urllib.parse.parse_qsl(url.query))
        body: bytes | None = b""
        if self.command == "PUT":
            self.objects[key] = self.rfile.read(int(self.headers["Content-Length"]))
        elif "list-type" in query:
            entry = "<Contents><Key>{}</Key><LastModified>2026-01-01T00:00:00Z</LastModified><ETag>0</ETag><Size>1</Size></Contents>"
            entries = "".join(entry.format(name) for name in sorted(self.objects) if name.startswith(query["prefix"]))
            body = f"<ListBucketResult>{entries}</ListBucketResult>".encode()
        else:
            body = self.objects.get(key)
        time.sleep(self.delay_seconds)
        self.wfile.write(b'HTTP/1.1 %d -\r\nETag: "0"\r\nContent-Length: %d\r\n\r\n' % (404 if body is None else 200, len(body or b"")))
        if body and self.command == "GET":
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = respond


class BucketServer(http.server.ThreadingHTTPServer):
    request_queue_size = 256


def measure(name: str, words: list[str], environment: dict[str, str], mib: int) -> float:
    """Runs a command, prints its row of the table, and returns MiB/s."""
    began, peak_bytes = time.monotonic(), 0
    with subprocess.Popen([servers.ringfort_binary(), *words], env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as command:
        while command.poll() is None:
            peak_bytes = max(peak_bytes, peak_resident_bytes(command.pid))
            time.sleep(0.02)
        seconds = time.monotonic() - began
        if command.returncode:
            raise Failed(f"{name} ended with exit code {command.returncode}: {command.communicate()[0]}")
    print(f"| {name} | {seconds:.1f} s | {mib / seconds:.0f} MiB/s | {peak_bytes >> 20} MiB |", flush=True)
    return mib / seconds


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mib", type=positive(int), default=256, help="size of the data, which does not compress")
    parser.add_argument("--delay-ms", type=float, default=25, help="added to every request")
    parser.add_argument("--shards", default="64")


def run(options: argparse.Namespace, directory: str) -> int:
    DelayedBucket.delay_seconds = options.delay_ms / 1000
    bucket = BucketServer(("127.0.0.1", 0), DelayedBucket)
    threading.Thread(target=bucket.serve_forever, daemon=True).start()
    environment = {
        "TMPDIR": directory, "AWS_ENDPOINT_URL": f"http://127.0.0.1:{bucket.server_port}", "AWS_ACCESS_KEY_ID": "mock", "AWS_SECRET_ACCESS_KEY": "mock"}
    node, place = servers.ringfort(directory, extra=["--shards", options.shards]), "s3://bucket/backups"
    keys = (options.mib << 20) // VALUE_BYTES
    with running(node), node.client() as client:
        for first in range(0, keys, 64):
            client.pipeline([("SET", f"key:{number}", os.urandom(VALUE_BYTES)) for number in range(first, first + 64)])
        print(f"{options.mib} MiB in {options.shards} shards, {options.delay_ms:g} ms per request\n")
        print("| command | time | throughput | peak memory |\n|---|---|---|---|")
        rates = [
            measure("backup", ["backup", place, "--http", f"127.0.0.1:{node.http_port}"], environment, options.mib),
            measure("backup verify", ["backup", "verify", place], environment, options.mib),
            measure("restore --as-rdb", ["restore", place, "--as-rdb", os.path.join(directory, "dump.rdb")], environment, options.mib),
        ]
        client.call("FLUSHALL")
        rates.append(measure("restore", ["restore", place, "--port", str(node.port)], environment, options.mib))
        if client.call("DBSIZE") != keys:
            raise Failed(f"{client.call('DBSIZE')} of {keys} keys were restored")
    print(f"\nslowest: {min(rates):.0f} MiB/s (target {TARGET_MIB_PER_SECOND})")
    return int(min(rates) < TARGET_MIB_PER_SECOND)
