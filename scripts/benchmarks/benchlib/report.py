"""Collects a benchmark's figures, and writes them as JSON with the commit, the command and the hardware."""

import json
import os
import re
import shlex
import statistics
import sys
import time
from pathlib import Path

from . import COMMAND, ROOT
from .sandbox import Scope
from .tables import Figure, Results, markdown, number


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def cpu_ticks() -> list[int]:
    """By state, with steal last."""
    return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]


def hardware(scope: Scope) -> dict[str, object]:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "cpu": model[1] if model else os.uname().machine,
        "cores": len(os.sched_getaffinity(0)),
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30),
        "disk": " on ".join(scope.output("df", "--output=fstype,source", scope.dir).splitlines()[-1].split()),
        "kernel": os.uname().release,
        "load_at_start": round(os.getloadavg()[0], 2),
    }


def commit(scope: Scope) -> str:
    """Of the checkout. The program may come from another one, so its checksum is recorded too."""
    git = ["git", "--no-optional-locks", "-C", str(ROOT)]
    head = scope.output(*git, "rev-parse", "--short", "HEAD", check=False).strip() or "unknown"
    return head + ("-dirty" if scope.output(*git, "status", "--porcelain", "--untracked-files=no", check=False) else "")


def command() -> str:
    names = ("FUSEFS_BIN", "FUSEFS_BENCH_DIR", "FUSEFS_MOUNT_MEMORY", "FUSEFS_INLINE_BYTES")
    variables = [f"{name}={os.environ[name]}" for name in names if name in os.environ]
    return shlex.join([*variables, *COMMAND.split(), *sys.argv[1:]])


class Report:
    """Leaving it writes the file and prints the tables, also after a failure."""

    def __init__(self, scope: Scope, name: str, program: Path, output: Path | None) -> None:
        self.path = output or ROOT / f"target/bench-{name}.json"
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.ticks = cpu_ticks()
        self.figures: dict[tuple[str, str, str, str], Figure] = {}
        self.setup: dict[str, object] = {
            "fusefs": scope.output(program, "--version").strip(),
            "fusefs_sha256": scope.output("sha256sum", program).split()[0],
        }
        self.results = Results(
            command=command(),
            commit=commit(scope),
            date=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            hardware=hardware(scope),
            setup=self.setup,
            complete=False,
            figures=[],
            notes=[],
            details=[],
        )

    def add(self, table: str, row: str, column: str, sample: float | None, part: str = "") -> None:
        """Adds one round's value; None if it could not be measured."""
        empty = Figure(table=table, row=row, column=column, part=part, samples=[], median=None)
        figure = self.figures.setdefault((table, row, column, part), empty)
        if sample is not None:
            figure["samples"].append(round(sample, 6))
            figure["median"] = statistics.median(figure["samples"])

    def add_value(self, table: str, row: str, *parts: float) -> None:
        """Adds a row that is measured once to a table with one column, and shows it at once."""
        progress(f"{row}: {' / '.join(map(number, parts))}")
        for part, sample in enumerate(parts):
            self.add(table, row, "value", sample, str(part))

    def median(self, table: str, row: str, column: str) -> float | None:
        figure = self.figures.get((table, row, column, ""))
        return figure["median"] if figure else None

    def add_ratio(self, table: str, row: str, dividend: str, divisor: str) -> None:
        """Adds the ratio of the medians in two columns, if both were measured."""
        above, below = self.median(table, row, dividend), self.median(table, row, divisor)
        if above is not None and below:
            self.add(table, row, f"{dividend} / {divisor}", above / below)

    def note(self, text: str) -> None:
        """Only the first line is kept: the rest of a failure is its log."""
        progress(text)
        self.results["notes"].append(text.partition("\n")[0])

    def detail(self, **fields: object) -> None:
        """What the file has beyond the tables."""
        self.results["details"].append(fields)

    def __enter__(self) -> "Report":
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        ticks = [now - then for now, then in zip(cpu_ticks(), self.ticks)]
        self.results["hardware"]["steal_percent"] = round(100 * ticks[-1] / max(1, sum(ticks)))
        self.results["complete"], self.results["figures"] = failure is None, list(self.figures.values())
        self.path.write_text(json.dumps(self.results, indent=1) + "\n")
        print(markdown(self.results), flush=True)
        progress(f"results are in {self.path}")
