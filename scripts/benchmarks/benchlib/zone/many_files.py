"""How the time of grep and the client's memory grow with the number of files."""

from ..probes import files_below
from .bench import Bench
from .everyday import GREP
from .inputs import GO_PACKAGES, REPOSITORY

TABLE = "many-files"


def measure(bench: Bench, scale: int) -> None:
    sources = [bench.inputs / REPOSITORY / package for package in GO_PACKAGES]
    files = sum(len(files_below(source)) for source in sources)
    columns = {copies: f"{copies * files:,} files" for copies in (1, scale)}
    with bench.scope.child(TABLE) as scope:
        cluster = bench.cluster(scope)
        with bench.mount(cluster) as at:
            for target in (at / f"{copies}/clone/{n}" for copies in columns for n in range(copies)):
                target.mkdir(parents=True)
                scope.run("cp", "-r", *sources, target)
        cluster.store.settle()  # otherwise only the older files would be packed
        for copies, column in list(columns.items()) * bench.rounds:
            figures: dict[str, float] = {}
            with bench.mount(cluster) as at:
                for row in ("grep-cold", "grep-again"):
                    sample = bench.measure(cluster, column, row, lambda: scope.run(*GREP, cwd=at / str(copies)))
                    figures |= {f"{row}, s": sample.seconds, f"{row}, packets": sample.packets, f"{row}, GETs": sample.traffic.gets}
                figures["the client's peak memory, MiB"] = cluster.peak_client_mib()
            for row, value in figures.items():
                bench.report.add(TABLE, row, column, value)
    for row in figures:
        bench.report.add_ratio(TABLE, row, columns[scale], columns[1])
