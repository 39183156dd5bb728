"""Rows of scripts/bench.sh, which prints their errors and decides its own exit code."""
