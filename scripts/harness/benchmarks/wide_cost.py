"""CPU time of about a hundred kinds of request through every interface, beside Redis 8.8 and memcached.

One node is compared with one Redis, and five nodes with a primary and two replicas. All server processes count. The nodes have
`--profile cache` and memory to spare. memcached is always one process, and REST is compared with the same command in Redis' protocol.
Forty clients use all nodes, and each waits for its reply. Small rows have values of 100 bytes and collections of 10 elements. Large rows have
20 KB of text and 1,000 elements. The systems take turns. Samples are short, so repeat a row with --rows and --seconds before you rely on it.

The targets are ratios to the peer, without compression: at most 1.5 on one node and 4 on five, with medians of 0.85 and 2.5. REST may cost
twice that. So may, on five nodes, memcached's requests and those with keys in several groups. Needs memcached, and a Redis 8 with TLS.
"""

import argparse
import contextlib
import re
import shlex
import statistics

from harness import secured, tools
from harness.busy_clients import Load
from harness.cluster import Cluster, Memcached, balanced, running
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from harness.wide_rows import Ports, Row, Rows

SHORT_DEFAULTS = {"rounds": 1, "seconds": 0.02}
SETTINGS = ("--profile", "cache", "--maxmemory", "2gb", "--leaders-follow-writes", "no", "--value-compression", "no")
# By the number of nodes.
ROW_RATIOS_MAX, MEDIANS_MAX = {1: 1.5, 5: 4.0}, {1: 0.85, 5: 2.5}
# Followers get their read leases meanwhile, and a first login is hashed.
WARM_UP_SECONDS = 0.2


def ratio_max(row: Row, nodes: int) -> float:
    is_dearer = row.name.startswith("REST") or (nodes > 1 and (row.spans_groups or row.name.startswith("memcached")))
    return ROW_RATIOS_MAX[nodes] * (2 if is_dearer else 1)


def microseconds(cluster: Cluster, load: Load, seconds: float) -> float:
    before = cluster.cpu_seconds()
    requests = load(seconds)
    return (cluster.cpu_seconds() - before) * 1e6 / requests


def costs(row: Row, systems: list[tuple[Cluster, Ports]], options: argparse.Namespace) -> list[float]:
    with contextlib.ExitStack() as clients:
        loads = [(cluster, row.make_load(clients, ports)) for cluster, ports in systems]
        for _, load in loads:
            load(WARM_UP_SECONDS)
        rounds = [[microseconds(cluster, load, options.seconds) for cluster, load in loads] for _ in range(options.rounds)]
    return [statistics.median(samples) for samples in zip(*rounds, strict=True)]


def compare(nodes: int, tls_flags: list[str], options: argparse.Namespace, directory: str) -> int:
    """Returns the number of missed targets."""
    flags = [*SETTINGS, *tls_flags, *shlex.split(options.flags)]
    ours = balanced(directory, nodes, flags, "none") if nodes > 1 else Cluster.ringfort(directory, 1, flags, durability="none")
    redis, memcached = Cluster.redis_8(directory, replicas=0 if nodes == 1 else 2), Cluster([Memcached(directory, flags=["-m", "1024"])])
    for member in redis.members:
        member.arguments += tls_flags
    their_ports = Ports([redis.port], redis.add_port("--tls-port")[:1], [memcached.port])
    plain, http = [member.port for member in ours.members], [member.http_port for member in ours.members]
    our_ports = Ports(plain, ours.add_port("--tls-port"), ours.add_port("--memcached-port"), http)
    rows, ratios, missed = Rows(options.seed), [], 0
    with running(redis), running(memcached), running(ours):
        for cluster in redis, ours:
            with cluster.client() as client:
                rows.fill(client)
        print_head("one node" if nodes == 1 else f"{nodes} nodes", "peer, µs", "ringfort, µs", "ratio", "target", "")
        for row in rows:
            if re.search(options.rows, row.name):
                peer = memcached if row.name.startswith("memcached") else redis
                their_cost, our_cost = costs(row, [(peer, their_ports), (ours, our_ports)], options)
                ratios.append(ratio := our_cost / their_cost)
                limit = ratio_max(row, nodes)
                missed += ratio > limit
                print_row(row.name, f"{their_cost:.1f}", f"{our_cost:.1f}", f"{ratio:.2f}", f"{limit:g}", verdict(ratio <= limit))
    if not options.rows:
        median, limit = statistics.median(ratios), MEDIANS_MAX[nodes]
        missed += median > limit
        print_row(f"median of {len(ratios)} rows", "", "", f"{median:.2f}", f"{limit:g}", verdict(median <= limit))
    return missed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nodes", type=int, nargs="+", choices=list(ROW_RATIOS_MAX), default=list(ROW_RATIOS_MAX), help="the sizes to run (default: both)")
    parser.add_argument("--rows", default="", metavar="REGEX", help="only the rows whose names match")
    parser.add_argument("--rounds", type=positive(int), default=3, help="samples per figure (default 3)")
    parser.add_argument("--seconds", type=positive(float), default=0.13, help="the length of a sample (default 0.13)")
    parser.add_argument("--flags", default="", help="further flags of the nodes, such as --flags='--value-compression yes'")


def run(options: argparse.Namespace, directory: str) -> int:
    tools.need("memcached", "memcached")
    tls_flags = [*secured.file_flags(secured.make_certificates(directory), "server"), "--tls-auth-clients", "no"]
    return sum(compare(nodes, tls_flags, options, directory) for nodes in options.nodes)
