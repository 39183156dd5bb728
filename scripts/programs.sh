#!/usr/bin/env bash
# Real programs, unchanged, on the plain port of a cluster of three nodes: Celery, RQ, Dramatiq, Bull, BullMQ, Django Channels, Flask-Session,
# django-redis, and the locks of redis-py and redlock-py. All work at once through the address of one node, while the other two are killed and started
# again, one after the other. Each must finish its work with every result right.
#
#   scripts/programs.sh [--nodes N] [--no-kills] [PROGRAM...]      (without names: all)
#   scripts/programs.sh --rate                                     how many jobs a second BullMQ does, beside one Redis
#
# Needs Python 3 with venv, and the package registries; Bull and BullMQ are left out where Node.js or npm is missing. The libraries are installed
# under target/programs, in versions that are written down.
# RINGFORT_BIN names another program. One line for each program; exit code 1 when one failed, and then data and logs are kept.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
source "$ROOT/scripts/lib/programs.sh"
need_python
use_ringfort
install_programs
exec python3 "$ROOT/scripts/programs.py" "$@"
