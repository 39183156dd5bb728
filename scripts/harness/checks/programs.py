"""Unchanged job queues, web frameworks and lock libraries work through one of three nodes, while the other two are killed in turn.

The programs are Celery, RQ, Dramatiq, Bull, BullMQ, Django Channels, Flask-Session, django-redis, and the locks of redis-py and redlock-py.
All run at once on the plain port, with `close-on-unknown yes`, and every result must be right. It takes 90 seconds, or half with --no-kills.

Needs Python's venv and the package registries. Bull and BullMQ are skipped without Node.js 20 and npm. Pinned versions of the libraries are
installed in target/programs.
"""

import os

from harness import standalone, tools

SCRIPT = "programs.py"
SCRIPT_HAS_HELP = True


def main(words: list[str]) -> None:
    python, node = tools.from_shell("programs.sh", "install_programs", "PYTHON_OF_PROGRAMS", "NODE_PROGRAMS")
    os.environ.update(PYTHON_OF_PROGRAMS=python, NODE_PROGRAMS=node)
    standalone.execute(SCRIPT, words)
