"""Three nodes grow to five and shrink back, while clients write at half of the cluster's peak throughput.

Prints throughput, p50, p99, the longest stall and the bytes moved in each phase. A lost write, an error at a client that retries, or a history
that is not linearizable or cannot be judged always fails the run; `python3 scripts/lib/history.py FILE` checks a kept history again.
Unless --report-only is given, so does a second below 70 % of the earlier throughput, or a p99 of 10 times the earlier one.
With --one-shard, the limit is instead that the shard is unavailable for at most 200 ms.

Needs 20 GB of free disk for --data 1gb, and cargo unless ELASTIC_LOAD names the load.
"""

import os

from harness import standalone, tools

SCRIPT = "elastic.py"
SCRIPT_HAS_HELP = True


def main(words: list[str]) -> None:
    os.environ["ELASTIC_LOAD"] = tools.elastic_load()
    standalone.check_history_checker()
    standalone.execute(SCRIPT, words)
