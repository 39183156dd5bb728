"""CPU time per operation, memory and restart time against redis-server, also with TLS, with ACL rules and on three nodes.

The rows of one node are p1, p16, p64, always, cache, memory, restart, tls1, tls16, rules, tests, eval, multi, full and unix.
--cluster compares three nodes with a Redis that has two replicas, and --peers adds Redis 8 and kevy. `--cluster --rows plain` measures only
the plain port, against Redis 8.8, in about five minutes. A row above its limit gives exit code 1, unless --no-check is given.

Needs redis-server, redis-cli and redis-benchmark (Debian: redis-server, redis-tools), built with TLS for tls1 and tls16. REDIS_SERVER and
REDIS_BENCHMARK name other programs. Redis 8.8 comes from conda-forge through micromamba, unless REDIS8_SERVER names it.
"""

import os

from harness import standalone, tools

SCRIPT = "bench.py"
SCRIPT_HAS_HELP = True


def main(words: list[str]) -> None:
    tools.need_redis_server()
    tools.need(os.environ.get("REDIS_CLI", "redis-cli"), "redis-tools")
    tools.need_redis_benchmark()
    standalone.execute(SCRIPT, words)
