"""What guards cost, for scripts/bench.py: servers as clients see them who speak TLS, and one server as two users see it."""

from typing import Any

import server as servers
from harness import secured

USER, PASSWORD = "tenant", "of a tenant"
# Ten of them. Those of redis-benchmark's keys come last, behind all others that have to be looked at.
RULES = ["+@read", "+@write", "+@connection", "-@dangerous", "~user:*", "~order:*", "%R~config:*", "%R~stock:*", "~session:*", "~key:*"]


def with_tls(certs: str, server: Any) -> Any:
    """Clients come to the server by TLS; to begin with it answers plainly, too."""
    port = servers.free_port()
    server.arguments += secured.server_flags(certs, port)
    server.way = ["-p", str(port), *secured.client_flags(certs)]
    return server


class Seen:
    """A server as one user sees it."""

    def __init__(self, server: Any, name: str, way: list[str]) -> None:
        self.server, self.name, self.way = server, name, way

    def __getattr__(self, name: str) -> Any:
        return getattr(self.server, name)


def users(server: Any, names: tuple[str, str]) -> list[Seen]:
    """The server as `default` sees it, and as a user with ten rules does."""
    with server.client() as client:
        client.call("ACL", "SETUSER", USER, "on", f">{PASSWORD}", *RULES)
        # Only the first login pays for the hash.
        client.call("AUTH", USER, PASSWORD)
    return [Seen(server, names[0], []), Seen(server, names[1], ["--user", USER, "-a", PASSWORD])]
