"""Rows of `scripts/run bench`, which prints their errors and decides its own exit code."""
