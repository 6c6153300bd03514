"""What the leases of reading mounts cost a mount that writes other files in their partition."""

import concurrent.futures
import contextlib
import time
from pathlib import Path

from .. import KIB
from ..probes import seconds
from .bench import Bench

DEFAULT, NO_LEASES = "default", "--no-read-leases"
RATE = "1 KiB write+close, ops/s"
READ_FILES = 50
# Enough to ask for a lease. Readers at full speed would measure the competition for the CPU instead.
READS_PER_S = 30
# A partition grants leases only after a while without changes, and the writer is to meet them.
HEAD_START_S = 13


def read_steadily(directory: Path, count_from: float, end: float) -> int:
    """Returns the number of reads since `count_from`."""
    counted, n = 0, 0
    while (begun := time.monotonic()) < end:
        (directory / str(n % READ_FILES)).read_bytes()
        counted, n = counted + (begun >= count_from), n + 1
        time.sleep(max(0, begun + 1 / READS_PER_S - time.monotonic()))
    return counted


def write_until(directory: Path, end: float, durations: list[float]) -> None:
    while not durations or time.monotonic() < end:
        durations.append(seconds((directory / str(len(durations))).write_bytes, b"w" * KIB))


def measure_round(bench: Bench, column: str, readers: int, duration_s: int) -> dict[str, float]:
    """On a new cluster, because a partition whose writer had to wait grants no leases for longer each time."""
    with bench.scope.child("steady-writer") as scope, contextlib.ExitStack() as mounts:
        cluster = bench.cluster(scope)
        with bench.mount(cluster) as at:
            for name in ("read", "written"):
                (at / name).mkdir(parents=True)
            for n in range(READ_FILES):
                (at / f"read/{n}").write_bytes(b"r" * KIB)
        written = mounts.enter_context(bench.mount(cluster)) / "written"
        options = [] if column == DEFAULT else [column]
        directories = [mounts.enter_context(bench.mount(cluster, *options)) / "read" for _ in range(readers)]
        with concurrent.futures.ProcessPoolExecutor(readers) as pool:
            start = time.monotonic() + HEAD_START_S
            end, writes = start + duration_s, list[float]()
            reads = [pool.submit(read_steadily, directory, start, end) for directory in directories]
            pause_s = max(0, start - time.monotonic())
            sample = bench.measure(cluster, column, "steady-writer", lambda: write_until(written, end, writes), pause_s)
    return {
        RATE: len(writes) / sample.seconds,
        "longest write, ms": 1000 * max(writes),
        "waited for leases, ms": sample.counters["lease_wait_ms"],
        "all readers, files/s": sum(read.result() for read in reads) / duration_s,
    }


def measure(bench: Bench, readers: int, duration_s: int) -> None:
    table = f"steady-writer, {readers} readers"
    columns = [DEFAULT, NO_LEASES] if bench.supports(NO_LEASES) else [DEFAULT]
    for n in range(bench.rounds):
        for column in columns[:: -1 if n % 2 else 1]:
            for row, value in measure_round(bench, column, readers, duration_s).items():
                bench.report.add(table, row, column, value)
    bench.report.add_ratio(table, RATE, DEFAULT, NO_LEASES)
