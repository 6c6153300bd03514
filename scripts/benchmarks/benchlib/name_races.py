"""Races of programs that share names between two mounts. Except with SQLite, A's client is killed in every hundredth try."""

import contextlib
import os
import signal
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .races import Trial, opened

KILL_EVERY = 100
DATABASES = 10
ROWS = 40


def tries(trial: Trial) -> Iterator[int]:
    for (n,) in trial.rounds():
        if n % KILL_EVERY == KILL_EVERY // 2:
            os.kill(trial.client_of_a(), signal.SIGKILL)
        yield n


def use(path: Path, n: int) -> None:
    """Every other try looks a path up often enough for a lease."""
    for _ in range(40 if n % 2 else 1):
        path.stat()


def swapped_directory(trial: Trial) -> None:
    """B puts a new directory in the place of another, and A writes a file there."""
    for n in tries(trial):
        here, there = trial.a / str(n), trial.b / str(n)
        for name in ("d", "new"):
            (there / name).mkdir(parents=True)
            (there / name / "f").write_text(name)
        use(here / "d/f", n)
        (there / "d").rename(there / "d.old")
        (there / "new").rename(there / "d")
        with contextlib.suppress(OSError):
            (here / "d/f").write_text("written")
        trial.wrong += [(there / name / "f").read_text() for name in ("d", "d.old")] != ["written", "d"]


def replaced_file(trial: Trial) -> None:
    """B replaces a file that it has open, and A changes the mode."""
    (trial.b / "f").touch()
    for n in tries(trial):
        with opened(trial.b / "f"):
            (trial.b / "new").touch(0o644)
            use(trial.a / "f", n)
            (trial.b / "new").rename(trial.b / "f")
            with contextlib.suppress(OSError):
                (trial.a / "f").chmod(0o600)
        with opened(trial.b / "f") as new:
            trial.wrong += os.fstat(new).st_mode & 0o777 != 0o600


def packed_refs(trial: Trial) -> None:
    """B moves a branch and packs it, and a running `git cat-file` on A reads it."""

    def git(*words: str) -> str:
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        return subprocess.check_output(["git", *identity, *words], cwd=trial.b, stdin=subprocess.DEVNULL, text=True).strip()

    git("init", "--quiet", "--bare", "--initial-branch", "main")
    commits = [git("commit-tree", "-m", str(n), git("mktree")) for n in range(3)]
    pipe = subprocess.PIPE
    with subprocess.Popen(["git", "cat-file", "--batch-check"], cwd=trial.a, stdin=pipe, stdout=pipe, text=True) as reader:
        assert reader.stdin and reader.stdout
        for n in tries(trial):
            git("update-ref", "refs/heads/main", commits[n % 3])
            git("pack-refs", "--all")
            print("refs/heads/main", file=reader.stdin, flush=True)
            trial.wrong += not reader.stdout.readline().startswith(commits[n % 3])


def insert_rows(path: Path) -> int:
    """Returns how many were committed. A refusal is right, and ends the attempts."""
    committed = 0
    with contextlib.closing(sqlite3.connect(path, timeout=1)) as database, contextlib.suppress(sqlite3.Error):
        while committed < ROWS:
            with database:
                database.execute("insert into t values (1)")
            committed += 1
    return committed


def wal_database(trial: Trial) -> None:
    """Both mounts write a SQLite database in WAL mode. It must have every committed row."""

    def loses_rows(n: int) -> bool:
        with contextlib.closing(sqlite3.connect(trial.a / str(n))) as database:
            database.executescript("pragma journal_mode = wal; create table t (n)")
        with ThreadPoolExecutor() as both:
            committed = sum(both.map(insert_rows, [trial.a / str(n), trial.b / str(n)]))
        with contextlib.closing(sqlite3.connect(trial.a / str(n))) as database, contextlib.suppress(sqlite3.DatabaseError):
            return committed < ROWS or bool(database.execute("select count(*) from t").fetchone()[0] != committed)
        return True

    with ThreadPoolExecutor(DATABASES) as databases:
        for numbers in trial.rounds(DATABASES):
            trial.wrong += sum(databases.map(loses_rows, numbers))


NAME_RACES: dict[str, Callable[[Trial], None]] = {
    "swapped-directory": swapped_directory,
    "replaced-file": replaced_file,
    "packed-refs": packed_refs,
    "wal-database": wal_database,
}
