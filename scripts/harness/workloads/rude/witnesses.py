"""Well-behaved clients, which check every reply. They reconnect often, so that they inherit whatever a rude client has left behind."""

import collections
import contextlib
import http.client
import random
import time
from collections.abc import Callable, Sequence
from typing import Any

from resp import ProtocolError, ReplyError

from harness.errors import Failed
from harness.load import Steps
from harness.workloads.rude import data, dialogues
from harness.workloads.rude.data import Command
from harness.workloads.rude.nodes import HANG_SECONDS, Connected, Node, Port
from harness.workloads.rude.operator import TIMEOUT_SECONDS

CLIENTS = 4
EXCHANGES = 8
PAUSE_SECONDS = 0.02
# What a node answers while it has no leader or no CPU time. The replies are correct, but rude clients should not cause them.
UNAVAILABLE = ("CLUSTERDOWN", "TRYAGAIN", "UNKNOWN", "BUSY", "Timeout limit")
# A node logs one of these when it closes connections on purpose: after a Sentinel failover, or a lost link to other nodes.
DISMISSALS = ("Sentinel master; disconnecting", "no majority; disconnecting", "missed messages; disconnecting")
FILLER_BYTES = 300_000


class Witnesses:
    def __init__(self, nodes: Sequence[Node], is_cache: bool) -> None:
        self.nodes, self.is_cache = nodes, is_cache
        self.has_timeout = False
        self.restarting: Node | None = None
        self.exchanges = 0
        # Errors that are allowed on a machine that is too busy, by kind.
        self.disruptions: collections.Counter[str] = collections.Counter()

    def client(self, _number: int, draw: random.Random) -> Steps:
        while True:
            self.attend(draw.choice(list(VISITS)), draw.choice(self.nodes), draw)
            yield 1

    def attend(self, name: str, node: Node, draw: random.Random) -> bool:
        """One visit. Returns False if it ended early for a reason that is allowed."""
        visit = Visit(self, node, draw)
        try:
            with visit.opened:
                VISITS[name](visit)
            return True
        except TimeoutError as error:
            raise Failed(f"a well-behaved client ({name}) got no reply from {node.server.name} for {HANG_SECONDS:.0f} s") from error
        except Failed as error:
            raise Failed(f"a well-behaved client ({name}) of {node.server.name}: {error}") from error
        except (OSError, ProtocolError, ReplyError, http.client.HTTPException) as error:
            if not self._allows(error, visit):
                raise Failed(f"a well-behaved client ({name}) of {node.server.name}: {error!r}") from error
            time.sleep(PAUSE_SECONDS)
            return False

    def _allows(self, error: Exception, visit: "Visit") -> bool:
        is_restarting = any(node is self.restarting for node, _ in visit.log_sizes)
        if isinstance(error, ReplyError):
            kind = next((word for word in (*UNAVAILABLE, "LOADING", "UNBLOCKED") if word in str(error)), None)
            if kind in UNAVAILABLE and not is_restarting:
                self.disruptions[kind] += 1
            return kind in UNAVAILABLE or (kind is not None and is_restarting)
        if isinstance(error, ProtocolError) and "closed" not in str(error) and not is_restarting:
            return False
        # Subscribers are disconnected when a link to another node is restored, because they may have missed a message.
        if is_restarting or (self.restarting and visit.is_subscribed):
            return True
        was_idle = self.has_timeout and time.monotonic() - visit.began > TIMEOUT_SECONDS
        was_dismissed = any(line in node.server.log_since(size) for node, size in visit.log_sizes for line in DISMISSALS)
        if was_idle or was_dismissed:
            self.disruptions["timeout" if was_idle else "disconnected"] += 1
        return was_idle or was_dismissed


class Visit:
    """The connections of one well-behaved client, for a few exchanges."""

    def __init__(self, witnesses: Witnesses, node: Node, draw: random.Random) -> None:
        self.witnesses, self.node, self.draw = witnesses, node, draw
        # The nodes that it uses, and the lengths of their logs when it connected.
        self.log_sizes = [(node, node.server.log_size())]
        self.opened = contextlib.ExitStack()
        self.began = time.monotonic()
        self.is_subscribed = False
        self.key = f"witness:{draw.getrandbits(64)}"

    def connect(self, *ports: Port) -> Connected:
        client: Connected = self.opened.enter_context(self.node.client(self.draw.choice(ports or (Port.PLAIN, Port.PLAIN, Port.UNIX, Port.TLS))))
        return client

    def connect_anywhere(self) -> Connected:
        node = self.draw.choice(self.witnesses.nodes)
        self.log_sizes.append((node, node.server.log_size()))
        client: Connected = self.opened.enter_context(node.client())
        return client

    def tokens(self) -> Steps:
        """A new value for each exchange."""
        for _ in range(EXCHANGES):
            yield self.draw.getrandbits(60)
            self.witnesses.exchanges += 1
            time.sleep(PAUSE_SECONDS)

    def expect(self, found: object, wanted: object, evicted: object = ...) -> None:
        """`evicted` is the reply if a cache has evicted the key."""
        if isinstance(found, ReplyError):
            raise found
        if found != wanted and not (self.witnesses.is_cache and found == evicted):
            raise Failed(f"expected {wanted!r:.200}, but got {found!r:.200}")


def ask(client: Connected, *commands: Command) -> list[Any]:
    replies: list[Any] = client.pipeline(commands)
    for reply in replies:
        if isinstance(reply, ReplyError):
            raise reply
    return replies


def strings(visit: Visit) -> None:
    client = visit.connect()
    client.call("HELLO", visit.draw.choice((2, 3)))
    for token in visit.tokens():
        value, pair = b"%d" % token, dialogues.any_pair(visit.draw, "")
        stored, read, echoed, both = ask(client, ("SET", visit.key, value, "EX", 600), ("GET", visit.key), ("ECHO", value), ("MGET", *pair))
        visit.expect((stored, echoed), (b"OK", value))
        visit.expect(read, value, None)
        data.check_pair(both, visit.witnesses.is_cache)
        visit.expect(client.call("GET", dialogues.small_key(visit.draw, "")), data.SMALL, None)
    client.call("DEL", visit.key)


def transactions(visit: Visit) -> None:
    client = visit.connect()
    for token in visit.tokens():
        value, (left, right) = b"%d" % token, dialogues.any_pair(visit.draw, "")
        replies = ask(client, ("MULTI",), ("SET", left, value), ("SET", right, value), ("MGET", left, right), ("EXEC",))
        visit.expect(replies, [b"OK", b"QUEUED", b"QUEUED", b"QUEUED", [b"OK", b"OK", [value, value]]])
        data.check_pair(client.call("EVAL", "return redis.call('MGET', KEYS[1], KEYS[2])", 2, left, right), visit.witnesses.is_cache)


def large_values(visit: Visit) -> None:
    client = visit.connect()
    key, value = visit.draw.choices((("medium", data.MEDIUM), ("large", data.LARGE), ("upload", data.UPLOAD)), (10, 4, 1))[0]
    found = client.call("GET", key)
    visit.expect(found, value, None)
    if found is None:
        visit.expect(client.call("SET", key, value), b"OK")
    if visit.witnesses.is_cache:
        fill(client, visit.draw, 2)


def fill(client: Connected, draw: random.Random, values: int) -> None:
    """Writes new large values, so that a cache stays full."""
    for _ in range(values):
        client.call("SET", f"filler:{draw.getrandbits(64)}", data.LARGE[:FILLER_BYTES])


def blocking(visit: Visit) -> None:
    consumer, producer = visit.connect(), visit.connect_anywhere()
    # A cache may evict an element that is pushed before the consumer waits.
    seconds = 1 if visit.witnesses.is_cache else 0
    for token in visit.tokens():
        consumer.send_raw(dialogues.unanswered(("BLPOP", visit.key, seconds)).request)
        visit.expect(producer.call("RPUSH", visit.key, token), 1)
        if (popped := consumer.read()) is None and seconds:
            producer.call("DEL", visit.key)
        else:
            visit.expect(popped, [visit.key.encode(), b"%d" % token])


def messages(visit: Visit) -> None:
    # Both use one node: on a busy machine, another one may learn of the subscription late, which disconnects the subscriber.
    subscriber, publisher, channel = visit.connect(), visit.connect(Port.PLAIN), visit.key.encode()
    visit.is_subscribed = True
    visit.expect(subscriber.call("SUBSCRIBE", channel), [b"subscribe", channel, 1])
    for token in visit.tokens():
        visit.expect(publisher.call("PUBLISH", channel, token), 1)
        visit.expect(subscriber.read(), [b"message", channel, b"%d" % token])


def invalidations(visit: Visit) -> None:
    reader, writer = visit.connect(), visit.connect_anywhere()
    allowed = ([b"invalidate", [visit.key.encode()]], [b"invalidate", None])

    def call(*command: str) -> tuple[object, bool]:
        """The reply, and whether an invalidation came first. They may arrive early or twice, and after any change of leader."""
        reply, is_invalidated = reader.call(*command), False
        while reply in allowed:
            reply, is_invalidated = reader.read(), True
        return reply, is_invalidated

    reader.call("HELLO", 3)
    visit.expect(call("CLIENT", "TRACKING", "ON")[0], b"OK")
    value = None
    for token in visit.tokens():
        found, is_invalidated = call("GET", visit.key)
        visit.expect(found, value, None)
        value = b"%d" % token
        visit.expect(writer.call("SET", visit.key, value, "EX", 600), b"OK")
        if not is_invalidated and (pushed := reader.read()) not in allowed:
            visit.expect(pushed, allowed[0])
    writer.call("DEL", visit.key)


def search(visit: Visit) -> None:
    client = visit.connect()
    page, cursor = client.call("FT.AGGREGATE", data.INDEX, "*", "LOAD", 1, "@number", "WITHCURSOR", "COUNT", 25, "MAXIDLE", int(HANG_SECONDS * 500))
    rows = page[1:]
    while cursor:
        page, cursor = client.call("FT.CURSOR", "READ", data.INDEX, cursor)
        rows += page[1:]
    found = sorted(int(row[1]) for row in rows if row)
    visit.expect(found, list(range(data.DOCUMENTS)), sorted(set(found) & set(range(data.DOCUMENTS))))


def cluster_port(visit: Visit) -> None:
    client = visit.connect(Port.CLUSTER, Port.TLS_CLUSTER)
    for token in visit.tokens():
        found, echoed = client.pipeline([("GET", dialogues.small_key(visit.draw, "")), ("ECHO", token)])
        visit.expect(echoed, b"%d" % token)
        if not (isinstance(found, ReplyError) and str(found).startswith("MOVED ")):
            visit.expect(found, data.SMALL, None)


def sentinel(visit: Visit) -> None:
    client = visit.connect(Port.SENTINEL)
    masters = [[node.server.host.encode(), b"%d" % node.ports[Port.PLAIN]] for node in visit.witnesses.nodes]
    for _ in visit.tokens():
        if (master := client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")) not in masters:
            raise Failed(f"{master} is not a node")


def memcached(visit: Visit) -> None:
    client = visit.connect(Port.MEMCACHED, Port.TLS_MEMCACHED)

    def line() -> bytes:
        if not (text := client.stream.readline()):
            raise ProtocolError("the connection was closed")
        if text.startswith(b"SERVER_ERROR"):
            raise ReplyError(text.decode())
        return text

    for token in visit.tokens():
        value = b"%d" % token
        client.send_raw(dialogues.text_set(visit.key, value) + f"mg {visit.key} v\r\ndelete {visit.key}\r\n".encode())
        visit.expect(line(), b"STORED\r\n")
        header = line()
        visit.expect(header + line() if header.startswith(b"VA") else header, b"VA %d\r\n%s\r\n" % (len(value), value), b"EN\r\n")
        visit.expect(line(), b"DELETED\r\n", b"NOT_FOUND\r\n")


def rest(visit: Visit) -> None:
    connection = http.client.HTTPConnection(visit.node.server.host, visit.node.ports[Port.HTTP], timeout=HANG_SECONDS)
    visit.opened.callback(connection.close)

    def request(method: str, body: bytes | None = None) -> tuple[int, bytes]:
        connection.request(method, f"/v1/keys/{visit.key}/value", body)
        response = connection.getresponse()
        text = response.read()
        if response.status in (503, 504):
            raise ReplyError(f"UNKNOWN {text.decode()}")
        return response.status, b"" if response.status == 404 else text

    for token in visit.tokens():
        visit.expect(request("PUT", b"%d" % token), (204, b""))
        visit.expect(request("GET"), (200, b"%d" % token), (404, b""))
    visit.expect(request("DELETE"), (204, b""), (404, b""))


VISITS: dict[str, Callable[[Visit], None]] = {
    visit.__name__: visit for visit in (strings, transactions, large_values, blocking, messages, invalidations, search, cluster_port, sentinel, memcached, rest)
}
