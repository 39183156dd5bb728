"""CPU time of commands that Redis documents as O(1) or O(log N), on values of 1,000,000 elements against 10.

Each command runs alone, in MULTI and in a script, the last two with a write to another group. One client sends one command at a time. On three
nodes it uses the first, the second leads the value, and the third leads the other keys. The commands are in workloads/complexity_rows.py.

The target is a ratio of at most 2, or Redis' own ratio. --short allows 15, uses no Redis, and leaves out commands on a whole value or database.

Redis 8.8 is needed if a row is above 2. It comes from conda-forge through micromamba, unless REDIS8_SERVER names it.
"""

import argparse
import contextlib
import functools
import itertools
import random
import re
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import groups
from resp import ReplyError, encode

import server as servers
from harness.cluster import Cluster, running, wait_until_idle
from harness.errors import Failed, UsageError
from harness.flags import positive
from harness.key_placement import Keys
from harness.report import print_head, print_row, verdict
from harness.workloads.complexity_rows import MOVE, RENAME_ACROSS_SHARDS, VALUES, WHOLE_DATABASE, WHOLE_STRING, Command, Value, member

SMALL = 10
ALONE, MULTI, SCRIPT = MODES = ("alone", "MULTI", "script")
RATIO_MAX, SHORT_RATIO_MAX = 2.0, 15.0
# Each size is measured this often, in turns. The median ignores one disturbed sample.
SAMPLES = 3
# A sample includes the servers' periodic work, up to a millisecond. A short one that was descheduled must not charge all that to one command.
SAMPLE_COMMANDS_MIN = 4
SAMPLE_OVERTIME_SECONDS_MAX = 0.1
# The kernel may update the CPU clock of a running process only this often.
TICK_SECONDS = 0.004
REPLY_SECONDS_MAX = 5.0
FILL_SECONDS_MAX = 30.0
FILL_PIPELINE_BYTES = 128 << 10
FILL_KEY = "<key>"
# A snapshot of the large values would be charged to whichever row runs at the time.
SETTINGS = ("--wal-max-bytes", "4gb")
KEY_PLACEHOLDERS = ("{key}", "{near}", "{far}")


class RowFailed(Exception):
    """An error reply, or a value that could not be filled or kept at its size."""


@dataclass(frozen=True)
class Cell:
    """A row in one mode."""

    value: Value
    row: str
    mode: str

    def title(self) -> str:
        names = dict.fromkeys(" ".join(re.findall(r"^(?:XGROUP |XINFO |OBJECT )?\w+", command.lstrip("!"))) for command in self.row.split("; "))
        return f"{self.value.name}: {', '.join(names)}{' across shards' if '{far}' in self.row else ''}"


@dataclass
class Result:
    cell: Cell
    nodes: int
    small_seconds: float
    large_seconds: float
    redis_ratio: float | None = None

    @property
    def ratio(self) -> float:
        return self.large_seconds / self.small_seconds

    @property
    def has_target(self) -> bool:
        return self.nodes == 1 or self.cell.row != RENAME_ACROSS_SHARDS

    def misses(self, ratio_max: float) -> bool:
        return self.has_target and self.ratio > max(ratio_max, self.redis_ratio or 0)


class Bench:
    """Fills and measures one running deployment."""

    def __init__(self, group: Cluster, options: argparse.Namespace, deadline: float, errors: list[str]) -> None:
        self.group = group
        self.options = options
        self.deadline = deadline
        self.errors = errors
        self.draw = random.Random(options.seed)
        self.client = group.client(REPLY_SECONDS_MAX)
        keys = Keys(group, self.draw)
        # All values have this hash tag, so that small and large ones have the same leader.
        self.tag = keys.led_by(1)
        self.far, self.other = keys.led_by(2), keys.led_by(2)

    def run(self, cells: list[Cell]) -> Iterator[Result]:
        """A row that fails is recorded in `errors`, and the others still run."""
        for value, its_cells in itertools.groupby(cells, lambda cell: cell.value):
            with self.recording_failure(value.name):
                yield from self.run_value(value, list(its_cells))

    def run_value(self, value: Value, cells: list[Cell]) -> Iterator[Result]:
        sizes = (SMALL, min(self.options.elements, value.elements_max or self.options.elements))
        for size in sizes:
            self.fill(value, size)
        wait_until_idle(self.group, 0.05)
        before = [self.invariant(value, size) for size in sizes]
        for cell in cells:
            with self.recording_failure(f"{cell.title()} ({cell.mode})"):
                yield self.measure(cell, sizes)
        if (after := [self.invariant(value, size) for size in sizes]) != before:
            raise RowFailed(f"the reply to {value.invariant} changed from {before} to {after}")

    @contextlib.contextmanager
    def recording_failure(self, what: str) -> Iterator[None]:
        if time.monotonic() > self.deadline:
            raise Failed(f"out of time at {what}; raise --deadline, or select rows with --only")
        try:
            yield
        except (RowFailed, TimeoutError) as error:
            self.errors.append(f"{what} on {len(self.group.members)} x {self.group.name}: {error}")
            # A late reply must not be taken for that of the next command.
            self.client.close()
            self.client = self.group.client(REPLY_SECONDS_MAX)

    def select(self, value: Value, size: int) -> None:
        self.client.call("SELECT", (2 if size == SMALL else 3) if value.is_database else 0)

    def key(self, value: Value, size: int) -> str:
        return f"{{{self.tag}}}{value.name}:{size}"

    def fill(self, value: Value, size: int) -> None:
        pipelines = fill_requests(value.fill, size)
        deadline = time.monotonic() + FILL_SECONDS_MAX
        self.select(value, size)
        key = self.key(value, size).encode()
        for count, requests in pipelines:
            self.client.send_raw(requests.replace(b"$%d\r\n%s" % (len(FILL_KEY), FILL_KEY.encode()), b"$%d\r\n%s" % (len(key), key)))
            check([self.client.read() for _ in range(count)])
            if time.monotonic() > deadline:
                raise RowFailed(f"adding {size:,} elements takes more than {FILL_SECONDS_MAX:.0f} s")

    def invariant(self, value: Value, size: int) -> object:
        self.select(value, size)
        return self.client.call(*(word.format(key=self.key(value, size)) for word in value.invariant.split()))

    def measure(self, cell: Cell, sizes: tuple[int, int]) -> Result:
        samples: dict[int, list[float]] = {size: [] for size in sizes}
        started = time.monotonic()
        for _ in range(SAMPLES):
            for size in sizes:
                samples[size].append(self.sample(cell, size))
            # A row this slow is far above any target, and more samples would only use up the run's time.
            if time.monotonic() - started > 1 + 2 * self.options.seconds:
                break
        small, large = (statistics.median(samples[size]) for size in sizes)
        return Result(cell, len(self.group.members), small, large)

    def sample(self, cell: Cell, size: int) -> float:
        """Runs the row at least once. Returns the CPU seconds of all servers per command."""
        key, commands = self.key(cell.value, size), [command.split() for command in cell.row.split("; ")]
        names: dict[str, object] = {"key": key, "near": f"{key}:near", "far": self.far, "size": size, "last": member(size - 1)}
        if cell.row in WHOLE_STRING:
            names["whole"] = "x" * size
        self.select(cell.value, size)
        count, before, deadline = 0, self.group.cpu_seconds(), time.monotonic() + self.options.seconds / SAMPLES
        while count == 0 or time.monotonic() < deadline + SAMPLE_OVERTIME_SECONDS_MAX * (count < SAMPLE_COMMANDS_MIN):
            index = self.draw.randrange(size)
            names.update(index=index, member=member(index))
            first = self.send(commands[0], names, cell.mode)
            if "{first}" in cell.row:
                names["first"] = first.decode() if isinstance(first, bytes) else first
            for command in commands[1:]:
                self.send(command, names, cell.mode)
            count += len(commands)
        # Followers apply a write after the client has its reply.
        wait_until_idle(self.group, min(TICK_SECONDS, self.options.seconds / 8), 2.0)
        return float(self.group.cpu_seconds() - before) / count

    def send(self, template: list[str], names: dict[str, object], mode: str) -> object:
        """Returns the reply to the command itself."""
        words = [word.lstrip("!").format_map(names) for word in template]
        if mode == ALONE or template[0].startswith("!"):
            return check(self.client.pipeline([words]))[0]
        if mode == MULTI:
            replies = check(self.client.pipeline([["MULTI"], words, ["SET", self.other, "v"], ["EXEC"]]))[-1]
            if not isinstance(replies, list):
                raise RowFailed("EXEC was aborted")
            return replies[0]
        keys = [word for word, source in zip(words, template, strict=True) if source in KEY_PLACEHOLDERS]
        arguments = [word for word, source in zip(words[1:], template[1:], strict=True) if source not in KEY_PLACEHOLDERS]
        return check(self.client.pipeline([["EVAL", script(tuple(template)), 1 + len(keys), self.other, *keys, *arguments]]))[0]


@functools.cache
def script(template: tuple[str, ...]) -> str:
    """A script that writes to KEYS[1], and runs the command with its keys declared."""
    keys, arguments = itertools.count(2), itertools.count(1)
    words = [f"'{template[0]}'", *(f"KEYS[{next(keys)}]" if word in KEY_PLACEHOLDERS else f"ARGV[{next(arguments)}]" for word in template[1:])]
    return f"redis.call('SET', KEYS[1], 'v') return redis.call({', '.join(words)})"


@functools.cache
def fill_requests(fill: Callable[[str, int], Iterator[Command]], size: int) -> list[tuple[int, bytes]]:
    """Pipelines that fill FILL_KEY, each with its number of commands. Cached, because encoding them takes longer than running them."""
    pipelines, requests, length = [], [], 0
    for request in map(encode, fill(FILL_KEY, size)):
        requests.append(request)
        length += len(request)
        if length >= FILL_PIPELINE_BYTES:
            pipelines.append((len(requests), b"".join(requests)))
            requests, length = [], 0
    return [*pipelines, (len(requests), b"".join(requests))]


def check(replies: list[object]) -> list[object]:
    for reply in replies:
        if isinstance(reply, ReplyError):
            raise RowFailed(str(reply))
        if isinstance(reply, list):
            check(reply)
    return replies


def add_redis_ratios(directory: str, cells: list[Cell], results: list[Result], options: argparse.Namespace, deadline: float, errors: list[str]) -> None:
    """Measures Redis for the results that are above the target."""
    above = [result for result in results if result.misses(options.ratio_max)]
    if not above:
        return
    with running(Cluster.redis_8(directory)) as group:
        for redis in Bench(group, options, deadline, errors).run([cell for cell in cells if any(result.cell == cell for result in above)]):
            for result in above:
                if result.cell == redis.cell:
                    result.redis_ratio = redis.ratio


def print_results(results: list[Result], options: argparse.Namespace) -> None:
    shown = [result for result in results if options.all or result.ratio > options.ratio_max]
    if shown:
        print_head("commands", "mode", "nodes", f"CPU µs per command, {SMALL} elements", f"{options.elements:,} elements", "ratio", "Redis' ratio", "")
    for it in shown:
        cap = it.cell.value.elements_max
        title = it.cell.title() + (f" ({cap:,} elements)" if cap and cap < options.elements else "")
        print_row(title, it.cell.mode, str(it.nodes), f"{it.small_seconds * 1e6:,.0f}", f"{it.large_seconds * 1e6:,.0f}", f"{it.ratio:.2f}",
                  f"{it.redis_ratio:.2f}" if it.redis_ratio else "", verdict(not it.misses(options.ratio_max)) if it.has_target else "no target")
    print_head("nodes", "mode", "rows", "median CPU µs per command", "median ratio", "highest ratio", f"above {options.ratio_max:g} and above Redis")
    for nodes, mode in itertools.product(options.nodes, MODES):
        if part := [it for it in results if (it.nodes, it.cell.mode) == (nodes, mode) and it.has_target]:
            ratios = [it.ratio for it in part]
            print_row(str(nodes), mode, str(len(part)), f"{statistics.median(it.large_seconds for it in part) * 1e6:,.0f}",
                      f"{statistics.median(ratios):.2f}", f"{max(ratios):.2f}", str(sum(it.misses(options.ratio_max) for it in part)))


def measure(directory: str, cells: list[Cell], options: argparse.Namespace) -> int:
    deadline = time.monotonic() + options.deadline
    results: list[Result] = []
    errors: list[str] = []
    try:
        for nodes in options.nodes:
            # A single node has the default number of threads.
            group = Cluster([servers.ringfort(directory, threads=0, extra=SETTINGS)]) if nodes == 1 else Cluster.ringfort(directory, nodes, SETTINGS)
            with running(group):
                # The rows choose their keys by the node that leads them.
                groups.configure(group, "leaders-follow-writes", "no")
                for result in Bench(group, options, deadline, errors).run(cells):
                    results.append(result)
        if not options.short:
            add_redis_ratios(directory, cells, results, options, deadline, errors)
    finally:
        # The rows before a failure are still of use.
        print_results(results, options)
        for error in errors:
            print(f"complexity: not measured: {error}")
    if errors:
        raise Failed(f"{len(errors)} of the rows could not be measured")
    return sum(result.misses(options.ratio_max) for result in results)


def handles_all_data(row: str, mode: str) -> bool:
    """Whether a row's cost is known to grow with the data (docs/limits.md). Only the full run reports these."""
    return row in (*WHOLE_STRING, *WHOLE_DATABASE, RENAME_ACROSS_SHARDS) or (row, mode) == (MOVE, SCRIPT)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--elements", type=positive(int), help="of the large values (default 1000000, 50000 with --short)")
    parser.add_argument("--nodes", type=int, nargs="+", choices=(1, 3), default=[1, 3], help="the deployments (default both)")
    parser.add_argument("--only", metavar="PATTERN", default="", help="a regular expression, searched in titles such as 'zset: ZREM, ZADD (MULTI)'")
    parser.add_argument("--seconds", type=positive(float), help="per row, mode, size and deployment (default 0.08, 0.009 with --short)")
    parser.add_argument("--deadline", type=positive(float), default=400, metavar="SECONDS", help="fail if rows are left after this time (default 400)")
    parser.add_argument("--all", action="store_true", help="print every row")


def run(options: argparse.Namespace, directory: str) -> int:
    options.elements = options.elements or (50_000 if options.short else 1_000_000)
    options.seconds = options.seconds or (0.009 if options.short else 0.08)
    options.ratio_max = SHORT_RATIO_MAX if options.short else RATIO_MAX
    if options.elements <= SMALL:
        raise UsageError(f"--elements must be greater than {SMALL}")
    try:
        only = re.compile(options.only, re.IGNORECASE)
    except re.error as error:
        raise UsageError(f"--only: {error}") from error
    cells = [Cell(value, row, mode) for value in VALUES for row in value.rows for mode in MODES if not (options.short and handles_all_data(row, mode))]
    cells = [cell for cell in cells if only.search(f"{cell.title()} ({cell.mode})")]
    if not cells:
        raise UsageError("--only matches no row")
    return measure(directory, cells, options)
