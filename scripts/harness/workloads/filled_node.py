"""A node that scripts/elastic-load has filled, for measurements of backups."""

import contextlib
from collections.abc import Iterator

from elastic_load import Load

import server as servers
from harness import tools
from harness.cluster import running


@contextlib.contextmanager
def filled_node(directory: str, threads: int, **options: int) -> Iterator[tuple[servers.Server, Load]]:
    """`options` are flags of the load."""
    program = tools.elastic_load()
    with running(servers.ringfort(directory, threads=threads)) as node, contextlib.ExitStack() as stack:
        load = Load(program, directory, [f"127.0.0.1:{node.cluster_port}"], **options)
        stack.callback(load.kill)
        load.ask("fill")
        yield node, load
