#!/usr/bin/env bash
# Measures the jobs per second of Sidekiq, RQ and BullMQ on three nodes and on one Redis, each with an empty queue and with 100,000 jobs
# waiting, and prints a Markdown table. The targets with a backlog are 0.5 of Redis, and 0.8 of ringfort with an empty queue.
#
#   scripts/queues.sh [--backlog JOBS] [--rounds N] [--seconds S] [--no-check] [sidekiq] [rq] [bullmq]        (without names: all)
#
# Needs Python 3.11 with venv, cargo, Sidekiq (Debian: ruby-sidekiq), and Node.js 20 with npm. RQ and BullMQ are installed as for
# scripts/programs.sh. Redis 8.8 comes from conda-forge through micromamba. RINGFORT_BIN and REDIS8_SERVER name other programs.
# Exit code 1 when a job or a library fails, or when a target is missed without --no-check.
set -euo pipefail
# shellcheck source=scripts/lib/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
# shellcheck source=scripts/lib/programs.sh
source "$ROOT/scripts/lib/programs.sh"
need_python
use_ringfort
install_programs
exec python3 "$ROOT/scripts/queues.py" "$@"
