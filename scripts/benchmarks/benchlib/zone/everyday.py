"""Everyday programs on each file system: one mount writes their files, and a new one reads them, alone and beside a second mount."""

import contextlib
import itertools
import os
import random
import sqlite3
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from .. import MIB
from ..cluster import Cluster
from ..filesystem import LocalDisk
from ..peers import CephFS, JuiceFS, MooseFS
from ..probes import files_below
from ..sandbox import Failure, Scope
from .bench import Bench, Sample, System
from .inputs import HEADERS, IMPORT_PANDAS, INCLUDE_PATH, REPOSITORY, SITE
from .neighbours import Site, log_writer

TRANSACTIONS, TRANSACTION_ROWS, VALUE_BYTES, QUERIES = 100, 20, 300, 500
SAVES, SAVED_BYTES = 200, 1000
GREP = ["grep", "--recursive", "--files-with-matches", "--exclude-dir=.git", "Mutex", "clone"]
STATUS = ["git", "-C", "clone", "status", "--short"]
PREPROCESS = ["gcc", "-E", "-nostdinc", *(f"-I{directory}" for directory in INCLUDE_PATH), "main.c"]
# Stands for the row's input in its command.
INPUT = "{input}"
# The mounts of a round, in order. Only fusefs has those that are named after their options.
WRITER, READER, LOCAL_LOCKS, ONE_NODE = "writer", "reader", "--local-locks", "--close journal --local-locks"
# What a second mount does during a row.
LOG_WRITER, WEB_SERVER = "log writer", "web server"
# The metanodes' counters that are shown. The JSON has all.
COUNTERS = ["reads", "writes", "answered_batches", "proposals"]

SYSTEMS: dict[str, Callable[[Bench, Scope], System]] = {
    "fusefs": Bench.cluster,
    "CephFS": lambda bench, scope: CephFS(scope, bench.distance),
    "MooseFS": lambda bench, scope: MooseFS(scope, bench.distance),
    "JuiceFS": lambda bench, scope: JuiceFS(scope, bench.distance),
    "local": lambda _, scope: LocalDisk(scope),
}


def fill_database(at: Path) -> None:
    draw = random.Random(2)
    with contextlib.closing(sqlite3.connect(at / "database")) as database:
        database.execute("CREATE TABLE items (key PRIMARY KEY, value)")
        for _ in range(TRANSACTIONS):
            with database:
                for _ in range(TRANSACTION_ROWS):
                    database.execute("INSERT INTO items VALUES (?, ?)", (draw.randbytes(16), draw.randbytes(VALUE_BYTES)))


def query_database(at: Path) -> None:
    """Each query is a transaction, which takes and releases its locks."""
    with contextlib.closing(sqlite3.connect(at / "database")) as database:
        for n in range(QUERIES):
            if list(database.execute("SELECT length(value) FROM items WHERE rowid = ?", [n + 1])) != [(VALUE_BYTES,)]:
                raise Failure(f"row {n + 1} of the database is damaged")


def save_atomically(at: Path) -> None:
    draft = at / "document.new"
    for version in range(SAVES):
        with draft.open("wb", buffering=0) as file:
            file.write(version.to_bytes(SAVED_BYTES, "big"))
            os.fsync(file.fileno())
        draft.replace(at / "document")


@dataclass(frozen=True)
class Row:
    name: str
    mount: str
    # None: the pages of a site.
    work: list[str] | Callable[[Path], None] | None
    after: str = ""
    input: str = ""
    beside: str = ""

    @property
    def options(self) -> list[str]:
        return self.mount.split() if self.mount.startswith("--") else []

    @property
    def title(self) -> str:
        return " ".join([self.name, *self.options])

    def run(self, scope: Scope, inputs: Path, at: Path, site: Site | None) -> None:
        if self.work is None:
            assert site, "a row with pages runs beside a web server"
            site.serve_pages(at)
        elif callable(self.work):
            self.work(at)
        else:
            scope.run(*(word.replace(INPUT, str(inputs / self.input)) for word in self.work), cwd=at)


WRITES = [
    Row("untar", WRITER, ["tar", "xf", INPUT], input=HEADERS),
    Row("git-clone", WRITER, ["git", "clone", "--quiet", "--no-local", INPUT, "clone"], input=REPOSITORY),
    Row("copy-packages", WRITER, ["cp", "-a", INPUT, "packages"], input=SITE),
    Row("sqlite-write", WRITER, fill_database),
]
ROWS = [
    *WRITES,
    Row("save-fsync", WRITER, save_atomically),
    Row("import-cold", READER, IMPORT_PANDAS, after="copy-packages"),
    Row("import-again", READER, IMPORT_PANDAS, after="import-cold"),
    Row("grep-cold", READER, GREP, after="git-clone"),
    Row("grep-again", READER, GREP, after="grep-cold"),
    Row("status-first", READER, STATUS, after="grep-again"),
    Row("status-again", READER, STATUS, after="status-first"),
    Row("compile-cold", READER, PREPROCESS, after="untar"),
    Row("compile-again", READER, PREPROCESS, after="compile-cold"),
    Row("sqlite-read", READER, query_database, after="sqlite-write"),
    Row("import-beside", READER, IMPORT_PANDAS, after="import-again", beside=LOG_WRITER),
    Row("grep-beside", READER, GREP, after="grep-again", beside=LOG_WRITER),
    Row("status-beside", READER, STATUS, after="status-again", beside=LOG_WRITER),
    Row("compile-beside", READER, PREPROCESS, after="compile-again", beside=LOG_WRITER),
    Row("remove", READER, ["rm", "-rf", "packages"], after="copy-packages"),
    Row("pages-first", READER, None, after="untar", beside=WEB_SERVER),
    Row("pages-again", READER, None, after="pages-first", beside=WEB_SERVER),
    Row("sqlite-read", LOCAL_LOCKS, query_database, after="sqlite-write"),
    *(replace(row, mount=ONE_NODE) for row in WRITES),
]


def with_prerequisites(names: list[str]) -> list[Row]:
    wanted = set(names)
    for row in reversed(ROWS):
        if row.name in wanted:
            wanted.add(row.after)
    return [row for row in ROWS if row.name in wanted]


def load_input(bench: Bench, name: str) -> None:
    """Into the page cache, so that no system pays for reading it. Its size depends on the machine's packages."""
    files = files_below(bench.inputs / name) or [bench.inputs / name]
    bench.report.setup[name] = {"files": len(files), "bytes": sum(len(file.read_bytes()) for file in files)}


def record(bench: Bench, system: str, row: str, sample: Sample) -> None:
    bench.report.add("seconds", row, system, sample.seconds)
    if system != "local":
        bench.report.add("packets", row, system, sample.packets)
    if system == "fusefs":
        requests: dict[str, float] = {name: sample.counters[name] for name in COUNTERS}
        requests |= {"GET": sample.traffic.gets, "PUT": sample.traffic.puts, "MiB fetched": sample.traffic.bytes_down / MIB}
        for column, count in requests.items():
            bench.report.add("requests of fusefs", row, column, count)


@contextlib.contextmanager
def second_mount(bench: Bench, system: System, role: str) -> Iterator[Site | None]:
    if not role:
        yield None
        return
    with bench.mount(system) as other:
        if role == WEB_SERVER:
            yield Site.of(other, "include")
        else:
            with log_writer(other):
                yield None


def measure_mount(bench: Bench, scope: Scope, name: str, system: System, rows: list[Row]) -> None:
    with bench.mount(system, *rows[0].options) as work:
        at = work / "one-node" if rows[0].mount == ONE_NODE else work
        if rows[0].mount in (WRITER, ONE_NODE):
            at.mkdir(parents=True)
        elif rows[0].mount == LOCAL_LOCKS:
            os.listdir(at)  # as the import has done on the mount that this one is compared with
        for role, its_rows in itertools.groupby(rows, lambda row: row.beside):
            with second_mount(bench, system, role) as site:
                for row in its_rows:
                    sample = bench.measure(system, name, row.title, lambda: row.run(scope, bench.inputs, at, site))
                    record(bench, name, row.title, sample)


def measure_round(bench: Bench, name: str, rows: list[Row]) -> None:
    """On new servers, while those of no other system run."""
    with bench.scope.child(name) as scope:
        system = SYSTEMS[name](bench, scope)
        for mount, its_rows in itertools.groupby(rows, lambda row: row.mount):
            if mount == READER and isinstance(system, Cluster) and "FUSEFS_INLINE_BYTES" in scope.env:
                system.store.settle()  # until all that exceeds this budget is packed
            measure_mount(bench, scope, name, system, list(its_rows))


def measure(bench: Bench, systems: list[str], rows: list[Row]) -> None:
    plan = {system: [row for row in rows if not row.options] for system in systems}
    if "fusefs" in plan and plan["fusefs"] != rows and bench.supports(LOCAL_LOCKS):
        plan["fusefs"] = rows
    for name in dict.fromkeys(row.input for row in rows if row.input):
        load_input(bench, name)
    for n in range(bench.rounds):
        for system in list(plan):
            try:
                measure_round(bench, system, plan[system])
            except (Failure, OSError, sqlite3.Error) as error:
                if system == "fusefs":
                    raise
                bench.report.note(f"{system} is left out from round {n + 1} on: {error}")
                del plan[system]
