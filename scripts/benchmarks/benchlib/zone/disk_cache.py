"""A new mount reads a large file from its disk cache, in turns with a cold read of the same bytes from the local disk."""

from pathlib import Path

from ..filesystem import LocalDisk
from ..probes import drop_page_cache, files_below, touch_memory
from .bench import Bench, Sample, System


def measure(bench: Bench, mib: int) -> None:
    table = f"disk-cache, {mib:,} MiB"
    with bench.scope.child("disk-cache") as scope:
        cluster, source, cache = bench.cluster(scope), scope.dir / "model", scope.dir / "cache"
        options = ["--cache-dir", str(cache), "--cache-size", f"{max(2 * mib, 10 << 10)}MiB"]

        def read_cold(system: System, column: str, file: Path) -> Sample:
            drop_page_cache([source, *files_below(cache)])
            touch_memory(2 * mib)  # pages of the mount, and of its cache files
            sample = bench.measure(system, column, "disk-cache", lambda: scope.run("dd", f"if={file}", "bs=1M"), pause_s=0)
            bench.report.add(table, "MiB/s", column, mib / sample.seconds)
            return sample

        scope.run("dd", "if=/dev/urandom", f"of={source}", "bs=1M", f"count={mib}", "iflag=fullblock")
        with bench.mount(cluster, *options) as at:
            at.mkdir(parents=True)
            scope.run("cp", source, at)
            cluster.fusefs("warm", at / source.name)
        gets = 0
        for _ in range(bench.rounds):
            with bench.mount(cluster, *options) as at:
                gets += read_cold(cluster, "fusefs", at / source.name).traffic.gets
            read_cold(LocalDisk(scope), "local", source)
    # Not a median: the first round would fill a gap in the cache for the others.
    bench.report.add(table, "GETs in all rounds", "fusefs", gets)
    bench.report.add_ratio(table, "MiB/s", "fusefs", "local")
