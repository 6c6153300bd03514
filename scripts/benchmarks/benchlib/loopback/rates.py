"""Runs `fusefs bench` on all mounts."""

import json
from dataclasses import dataclass
from pathlib import Path

from ..cluster import Cluster
from ..report import Report


@dataclass(frozen=True)
class Column:
    name: str
    mountpoint: Path
    processes: list[str]

    def toml(self) -> str:
        return "\n".join(["[[peer]]", *(f"{key} = {json.dumps(value, default=str)}" for key, value in vars(self).items())])


def measure(cluster: Cluster, report: Report, columns: list[Column], flags: list[str]) -> bool:
    """The first column is the default mount. Returns whether all rows ran; the figures of the others count either way."""
    scope = cluster.scope
    peers = scope.write("peers.toml", *(column.toml() for column in columns[1:]))
    targets = [str(columns[0].mountpoint), "--floor", "--local", str(scope.mkdir("local")), "--peers", str(peers)]
    output = scope.output(cluster.program, "bench", *targets, "--processes", ",".join(cluster.processes), "--json", *flags, check=False)
    if not output.startswith("["):
        raise scope.failure("`fusefs bench` failed")
    cells = json.loads(output)
    for cell in cells:
        row, column, threads = cell["row"], cell["target"], str(cell["threads"])
        report.add("rate", f"{row}, {cell['unit']}", column, cell["rate"] or None, threads)
        report.add("CPU, us each", row, column, cell["cpu_us"] or None, threads)
        report.add("99th percentile, us", row, column, cell["p99_us"] or None, threads)
        report.detail(**cell)
        if cell["error"]:
            report.note(f"{row} ({threads}) cannot run in {column}: {cell['error']}")
    return not any(cell["error"] for cell in cells)
