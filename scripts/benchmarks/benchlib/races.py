"""Races between two mounts and the kernel's caches of pages, sizes and names. Each is right in a local directory."""

import contextlib
import fcntl
import itertools
import mmap
import os
import shutil
import signal
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import MIB
from .sandbox import Failure

# Longer than the default validity of attributes and names.
EXPIRY_S = 1.1
APPEND = os.O_WRONLY | os.O_APPEND
LINE = b"a line of the log\n"
RECORDS = b"a" * 999 + b"\n", b"b" * 999 + b"\n"


@dataclass
class Trial:
    """One directory on the mounts A and B, a local one, and the count of a race's tries."""

    a: Path
    b: Path
    local: Path
    client_of_a: Callable[[], int]
    wanted: int
    deadline: float
    tries: int = 0
    wrong: int = 0

    def rounds(self, size: int = 1) -> Iterator[range]:
        """The numbers of the next tries, until there are enough or the time is over."""
        while self.tries < self.wanted and (self.tries == 0 or time.monotonic() < self.deadline):
            numbers = range(self.tries, min(self.tries + size, self.wanted))
            yield numbers
            self.tries = numbers.stop


@contextlib.contextmanager
def opened(path: Path, flags: int = os.O_RDONLY) -> Iterator[int]:
    fd = os.open(path, flags, 0o644)
    try:
        yield fd
    finally:
        os.close(fd)


def append(path: Path, data: bytes) -> None:
    with opened(path, APPEND) as fd:
        os.write(fd, data)


def counters(count: int) -> "memoryview":
    """Integers that child processes share."""
    return memoryview(mmap.mmap(-1, 8 * count)).cast("q")


@contextlib.contextmanager
def beside(*steps: Callable[[], object]) -> Iterator[None]:
    """Repeats each step in a process of its own. All have run once when this begins, and none may fail."""
    is_over, runs, children = counters(1), counters(len(steps)), []
    for n, step in enumerate(steps):
        if (pid := os.fork()) == 0:
            try:
                while not is_over[0]:
                    step()
                    runs[n] = 1
            except BaseException:
                traceback.print_exc()
                runs[n] = 1
                os._exit(1)
            os._exit(0)
        children.append(pid)
    try:
        while not all(runs):
            time.sleep(0.01)
        yield
    finally:
        is_over[0] = 1
        statuses = [os.waitpid(pid, 0)[1] for pid in children]
    if any(statuses):
        raise Failure("a process of the race has failed")


def dirty_mapping(trial: Trial, changes_mode: bool) -> None:
    """A stores into a mapping, B appends, and A calls `stat`. B's bytes must stay."""
    for numbers in trial.rounds(250):
        names = [str(n) for n in numbers]
        with contextlib.ExitStack() as files:
            for name in names:
                (trial.a / name).write_bytes(b"a" * 100)
                fd = files.enter_context(opened(trial.a / name, os.O_RDWR))
                files.enter_context(mmap.mmap(fd, 100))[0] = ord("!")
                append(trial.b / name, b"b" * 100)
                if changes_mode:
                    (trial.b / name).chmod(0o600)
            time.sleep(EXPIRY_S)
            for name in names:
                (trial.a / name).stat()
        trial.wrong += sum((trial.b / name).read_bytes() != b"!" + b"a" * 99 + b"b" * 100 for name in names)


def read_beside_stat(trial: Trial) -> None:
    """A has a log cached, B appends a line, and A reads it while a `stat` makes the kernel drop the pages."""
    size, buffer = 4 * MIB + 100, bytearray(MIB)
    with contextlib.ExitStack() as files:
        logs = []
        for n in range(min(50, trial.wanted)):
            with opened(trial.b / str(n), APPEND | os.O_CREAT) as fd:
                os.ftruncate(fd, size)
            logs.append(files.enter_context(opened(trial.a / str(n))))
        for numbers in trial.rounds(len(logs)):
            for n, fd in enumerate(logs[: len(numbers)]):
                for offset in range(0, size, MIB):
                    os.preadv(fd, [buffer], offset)
                append(trial.b / str(n), LINE)
            time.sleep(EXPIRY_S)
            for fd in logs[: len(numbers)]:
                stat = threading.Thread(target=os.fstat, args=[fd])
                stat.start()
                trial.wrong += os.pread(fd, len(LINE), size) != LINE
                stat.join()
            size += len(LINE)


def copy_beside_follower(trial: Trial) -> None:
    """B appends 20 lines a second. A follows the log, and copies it to a local disk."""
    (trial.b / "log").write_bytes(b"a" * 8 * MIB)
    zeroes = counters(1)

    def write() -> None:
        append(trial.b / "log", LINE)
        time.sleep(0.05)

    def follow() -> None:
        zeroes[0] += 0 in os.read(follower, MIB)
        time.sleep(0.002)

    with opened(trial.a / "log") as follower, beside(write, follow):
        for _ in trial.rounds():
            seen = zeroes[0]
            shutil.copyfile(trial.a / "log", trial.local / "copy")
            trial.wrong += 0 in (trial.local / "copy").read_bytes() or zeroes[0] > seen


def follow_truncated(trial: Trial, logs: int, appenders: int, is_foreign: bool, follower_first: bool) -> None:
    """A appends to logs and follows them, while one is truncated every 15 ms. A try is a truncation."""
    names, positions, zeroes = [str(n) for n in range(logs)], [0] * logs, counters(logs)
    turns = itertools.cycle(range(logs))

    def write(fds: list[int]) -> None:
        os.write(fds[next(turns)], LINE * 5)
        time.sleep(0.0002)

    def follow() -> None:
        n = next(turns)
        size = os.fstat(fds[os.O_RDONLY][n]).st_size
        start = positions[n] if positions[n] <= size else 0
        data = os.pread(fds[os.O_RDONLY][n], size - start, start)
        positions[n] = start + len(data)
        if 0 in data:
            zeroes[n] = 1
        if not data:
            time.sleep(0.0001)

    with contextlib.ExitStack() as files:
        order = (os.O_RDONLY, APPEND) if follower_first else (APPEND, os.O_RDONLY)
        fds = {flags: [files.enter_context(opened(trial.a / name, flags | os.O_CREAT)) for name in names] for flags in order}
        with beside(follow, *[partial(write, fds[APPEND])] * appenders):
            for (n,) in trial.rounds():
                os.truncate((trial.b if is_foreign else trial.a) / names[n % logs], 0)
                time.sleep(0.015)
                due = (n + 1) % logs
                trial.wrong, zeroes[due] = trial.wrong + zeroes[due], 0
        trial.wrong += sum(zeroes)


def remade_directory(trial: Trial) -> None:
    """B lists a directory, A removes it and makes it again, and B creates a file in it."""
    for (n,) in trial.rounds():
        here, there = trial.a / str(n), trial.b / str(n)
        here.mkdir()
        os.listdir(there)
        here.rmdir()
        here.mkdir()
        with contextlib.suppress(OSError), opened(there / "f", os.O_WRONLY | os.O_CREAT):
            pass
        trial.wrong += not (here / "f").exists()


def store_after_truncation(trial: Trial) -> None:
    """A keeps reading a mapping, and B truncates the file. A opens it, appends, and stores into a mapping."""
    (trial.a / "f").write_bytes(b"o" * 3000)
    with opened(trial.a / "f", os.O_RDWR) as fd, mmap.mmap(fd, 3000) as mapping, beside(lambda: mapping[0]):
        for _ in trial.rounds():
            os.pwrite(fd, b"o" * 3000, 0)
            os.fsync(fd)
            os.truncate(trial.b / "f", 100)
            # Before Linux 6.6 an appender can be mapped only because the file has a cached reader.
            with opened(trial.a / "f", os.O_RDWR | os.O_APPEND) as appender:
                os.write(appender, b"n" * 300)
                with mmap.mmap(appender, 1) as page:
                    page[0] = ord("!")
            trial.wrong += (trial.b / "f").read_bytes() != b"!" + b"o" * 99 + b"n" * 300


def appends_beside_kills(trial: Trial) -> None:
    """A has a reader open, and both mounts append records. A try is a kill of A's client."""
    written = counters(2)

    def write(fd: int, n: int) -> None:
        os.write(fd, RECORDS[n])
        written[n] += 1

    (trial.a / "log").write_bytes(b"")
    with opened(trial.a / "log"), opened(trial.a / "log", APPEND) as ours, opened(trial.b / "log", APPEND) as theirs:
        with beside(partial(write, ours, 0), partial(write, theirs, 1)):
            for (n,) in trial.rounds():
                os.kill(trial.client_of_a(), signal.SIGKILL)
                # The second record from now is one that the next client has taken.
                enough, limit = written[0] + 2 + n % 5, time.monotonic() + 120
                while written[0] < enough:
                    if time.monotonic() > limit:
                        raise Failure("the appends do not go on after a kill")
                    time.sleep(0.002)
    with (trial.b / "log").open("rb") as log:
        stored = Counter(log)
    trial.wrong = max(abs(stored[RECORDS[n]] - written[n]) for n in range(2))


def read_after_resize(trial: Trial) -> None:
    """B alternates a file's size. A opens and reads it, while another process there rewrites its first byte."""
    (trial.a / "f").write_bytes(b"x" * 9000)
    with opened(trial.a / "f", os.O_WRONLY) as ours, beside(lambda: os.pwrite(ours, b"x", 0)):
        for (n,) in trial.rounds():
            size = 9000 if n % 2 else 5000
            with opened(trial.b / "f", os.O_WRONLY) as theirs:
                os.pwrite(theirs, b"x" * (size - 5000), 5000)
                os.ftruncate(theirs, size)
            with opened(trial.a / "f") as reader:
                trial.wrong += os.read(reader, 20_000) != b"x" * size


def copy_under_lock_file(trial: Trial) -> None:
    """B appends under a lock file. A takes that lock, and copies from its open descriptor with `sendfile`."""
    with contextlib.ExitStack() as files:
        paths = trial.a / "lock", trial.b / "lock", trial.a / "log", trial.local / "copy"
        ours, theirs, log, copy = (files.enter_context(opened(path, os.O_RDWR | os.O_CREAT)) for path in paths)
        for (n,) in trial.rounds():
            fcntl.flock(theirs, fcntl.LOCK_EX)
            append(trial.b / "log", LINE)
            fcntl.flock(theirs, fcntl.LOCK_UN)
            fcntl.flock(ours, fcntl.LOCK_EX)
            os.lseek(copy, 0, os.SEEK_SET)
            copied = os.sendfile(copy, log, 0, MIB)
            trial.wrong += os.pread(copy, copied, 0) != LINE * (n + 1)
            fcntl.flock(ours, fcntl.LOCK_UN)


RACES: dict[str, Callable[[Trial], None]] = {
    "dirty-mapping": partial(dirty_mapping, changes_mode=False),
    "dirty-mapping-chmod": partial(dirty_mapping, changes_mode=True),
    "read-beside-stat": read_beside_stat,
    "copy-beside-follower": copy_beside_follower,
    "local-truncation": partial(follow_truncated, logs=1, appenders=2, is_foreign=False, follower_first=True),
    "remade-directory": remade_directory,
    "store-after-truncation": store_after_truncation,
    "appends-beside-kills": appends_beside_kills,
    "copytruncate": partial(follow_truncated, logs=100, appenders=1, is_foreign=True, follower_first=False),
    "copytruncate-older-follower": partial(follow_truncated, logs=100, appenders=1, is_foreign=True, follower_first=True),
    "read-after-resize": read_after_resize,
    "copy-under-lock-file": copy_under_lock_file,
}
