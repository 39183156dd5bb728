"""What the nodes of a cluster report, and whether they have settled."""

import urllib.request

from harness.waiting import UNAVAILABLE, wait_until
from resp import ReplyError

READY_SECONDS_MAX = 90.0
# For measurements between groups, and for `redis-benchmark --cluster`, which needs several nodes with slots.
MANY_LEADERS = ("--share-groups", "no")


def metrics(member, timeout=5):
    """The figures of a node's /metrics: name (with labels) to value."""
    request = urllib.request.Request(f"http://{member.host}:{member.http_port}/metrics")
    if "--requirepass" in member.arguments:
        request.add_header("Authorization", "Bearer " + member.arguments[member.arguments.index("--requirepass") + 1])
    with urllib.request.urlopen(request, timeout=timeout) as answer:
        lines = answer.read().decode().splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if line and not line.startswith("#"))
    return {name: float(value) for name, value in pairs}


def total(figures, name):
    """Over all labels."""
    return sum(value for key, value in figures.items() if key.split("{")[0] == name)


def settled(members, must_be_spread=False):
    """Every shard has a leader, and each node leads about its share of them, or the leaders have followed the writes to one node."""
    wanted = len(members)
    figures = [metrics(member) for member in members]
    led, voters = ([total(figure, f"ringfort_worker_shards_{what}") for figure in figures] for what in ("led", "voting"))
    shards = sum(led)
    if any(figure.get("ringfort_leaders_on_writer") for figure in figures):
        is_placed = not must_be_spread and any(leads == votes for leads, votes in zip(led, voters))
    else:
        # The shards of a Raft group have one leader.
        per_group = -(-shards // max(1, figures[0].get("ringfort_groups", shards)))
        is_placed = max(led) - min(led) <= max(2, per_group, shards / wanted / 4)
    return shards > 0 and all(count == shards for count in voters[:3]) and is_placed


def wait_until_spread(group):
    """Leaders that have followed the writes spread again some seconds after these have ended."""
    wait_until("the leaders are spread", lambda: settled(group.members, must_be_spread=True), READY_SECONDS_MAX, retry_on=UNAVAILABLE)


def configure(group, name, value):
    """Sets a live setting on every node. False if the program has no such setting."""
    for member in group.members:
        with member.client() as client:
            if isinstance(client.pipeline([["CONFIG", "SET", name, value]])[0], ReplyError):
                return False
    return True
