"""What all rows across the link share: how fusefs is started and mounted, and how a piece of work is measured."""

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from ..cluster import Cluster, has_mount_option
from ..filesystem import Distance, FileSystem, LocalDisk
from ..link import Link
from ..probes import seconds
from ..report import Report, progress
from ..sandbox import Scope
from ..store import Traffic

# Deep enough that all below it is in one partition, as a user's project is.
WORK = "home/user/work"
# Outlasts the cached attributes of every system, as the pause between a user's commands does.
PAUSE_S = 2

System = FileSystem | LocalDisk


@dataclass
class Sample:
    """Only fusefs has counters and traffic."""

    seconds: float
    packets: int
    counters: Counter[str] = field(default_factory=Counter)
    traffic: Traffic = Traffic(0, 0, 0, 0)


@dataclass
class Bench:
    scope: Scope
    report: Report
    link: Link
    store_ms: float
    program: Path
    mount_options: list[str]
    inputs: Path
    rounds: int

    @property
    def distance(self) -> Distance:
        return Distance(self.link, self.store_ms)

    def cluster(self, scope: Scope) -> Cluster:
        return Cluster(scope, self.distance, self.program, capacity="100GiB")

    def supports(self, option: str) -> bool:
        """The report says so if not."""
        if not (is_known := has_mount_option(self.program, option)):
            self.report.note(f"{option} is left out: {self.program} has no such mount option")
        return is_known

    @contextlib.contextmanager
    def mount(self, system: System, *options: str) -> Iterator[Path]:
        """Yields the working directory on a new mount, without touching it. Options are for fusefs."""
        common = [option for option in self.mount_options if option not in options]
        with system.mount(*common, *options) if isinstance(system, Cluster) else system.mount() as at:
            yield at / WORK

    def measure(self, system: System, column: str, row: str, work: Callable[[], object], pause_s: float = PAUSE_S) -> Sample:
        time.sleep(pause_s)
        if isinstance(system, Cluster):
            counters, traffic = system.counters(), system.store.traffic()
        packets = self.link.packets()
        sample = Sample(seconds(work), self.link.packets() - packets)
        if isinstance(system, Cluster):
            sample.traffic, sample.counters = system.store.traffic().since(traffic), system.counters() - counters
            self.report.detail(row=row, column=column, metanodes=sample.counters, store=sample.traffic._asdict())
        progress(f"{column}, {row}: {sample.seconds:.2f} s, {sample.packets} packets")
        return sample
