"""Times git, cp, rm and cargo on each file system, and two mounts that contend for a directory."""

import os
from pathlib import Path

from .. import ROOT
from ..cluster import Cluster
from ..probes import seconds
from ..report import Report
from ..sandbox import Failure, Scope, Word

COPIED_FILES = 20_000
GROUPS = ["git", "cp", "cargo"]


def make_files(top: Path, count: int, per_directory: int) -> list[Path]:
    """Of 100 to 4,000 bytes, three levels down."""
    files = [top / f"p{n // per_directory // 8}/lib/d{n // per_directory}/f{n}.js" for n in range(count)]
    for n, file in enumerate(files):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{n}\n" + "x" * (100 + n * 37 % 3900))
    return files


def make_repository(scope: Scope, top: Path, count: int) -> None:
    """Its branches `one` and `two` differ in half of the files."""

    def git(*steps: str) -> None:
        for step in steps:
            scope.run("git", *step.split(), cwd=top)

    files = make_files(top, count, 25)
    git("config --global user.name bench", "config --global user.email bench@localhost", "config --global gc.auto 0")
    git("init -b one", "add -A", "commit -m one", "checkout -b two")
    for file in files[::2]:
        os.truncate(file, file.stat().st_size + 1)
    git("commit -a -m two", "checkout one", "gc")


def measure(scope: Scope, report: Report, mounts: dict[str, Path], files: int, only: list[str]) -> None:
    repository, modules = scope.dir / "repository", scope.dir / "modules"
    make_repository(scope, repository, max(1, files // 4))
    make_files(modules, files, 6)
    for system, mountpoint in mounts.items():
        at = mountpoint / "programs/here"
        at.mkdir(parents=True)
        steps: list[tuple[str, str, list[Word]]] = [
            ("git", f"git clone, {files // 4:,} files", ["git", "clone", "-q", "--no-local", repository, at / "clone"]),
            ("git", f"git checkout, {files // 8:,}", ["git", "-C", at / "clone", "checkout", "-q", "two"]),
            ("cp", f"cp -r, {files:,}", ["cp", "-r", modules, at / "modules"]),
            ("cp", "rm -rf of them", ["rm", "-rf", at / "modules"]),
            ("cargo", "cargo build", ["cargo", "build", "--offline", "--quiet", "-p", "fusefs-types", "--target-dir", at / "target"]),
        ]
        for _, title, command in (step for step in steps if step[0] in only):
            os.sync()
            try:
                report.add("s", system, title, seconds(scope.run, *command, cwd=ROOT))
            except (Failure, FileNotFoundError) as error:
                report.add("s", system, title, None)
                report.note(f"{title} cannot run in {system}: {error}")
        scope.run("rm", "-rf", at.parent)  # the mounts of fusefs show one volume


def take_turns(directories: list[Path], files: int) -> None:
    for n in range(files):
        file = directories[n % 2] / f"f{n}"
        file.write_bytes(b"")
        file.unlink()


def measure_contention(cluster: Cluster, report: Report, files: int) -> None:
    for column, options in (("fusefs", list[str]()), ("--no-delegations", ["--no-delegations"])):
        with cluster.mount(*options) as one, cluster.mount(*options) as other:
            directories = [at / "turns" / column / "here" for at in (one, other)]
            directories[0].mkdir(parents=True)
            os.sync()
            report.add("two mounts in one directory, s", f"{files:,} files in turns", column, seconds(take_turns, directories, files))
