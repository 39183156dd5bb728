"""The conformance files pass through the plain port of three nodes.

    scripts/run conformance [FILES]        runs only the files whose path contains FILES, such as generic/

`cargo test --test conformance` runs them against a single node. Needs cargo, and exits with its code.
"""

from harness import standalone, tools

SCRIPT = "conformance.py"


def main(words: list[str]) -> None:
    tools.need_cargo()
    standalone.execute(SCRIPT, words)
