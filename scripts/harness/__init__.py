"""The checks and benchmarks behind `scripts/run`.

Each module of `checks` and `benchmarks` is a command; `cli` describes what it must define. Commands do not import each other. What they share
is in `workloads` and in the modules of this directory, which build on the untyped `server`, `groups` and `resp` of scripts/lib.
"""
