"""What a second mount does while the first one is measured."""

import concurrent.futures
import contextlib
import fcntl
import random
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from ..probes import files_below

LOG_EVERY_S, LOG_HEAD_START_S = 2, 5
PAGES, PAGE_FILES = 20, 300


def append_lines(log: Path, stop: threading.Event) -> None:
    while not stop.is_set():
        with log.open("a") as file:
            print(time.ctime(), file=file)
        stop.wait(LOG_EVERY_S)


@contextlib.contextmanager
def log_writer(at: Path) -> Iterator[None]:
    """Appends to a file that no row reads. If that fails, so does the run."""
    stop = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(append_lines, at / "log", stop)
        try:
            time.sleep(LOG_HEAD_START_S)
            yield
        finally:
            stop.set()
        writer.result()


def serve_page(at: Path, files: list[Path]) -> None:
    """As PHP does: it locks the session file, checks whether its scripts have changed, and saves the session."""
    with (at / "session").open("r+b") as session:
        fcntl.flock(session, fcntl.LOCK_EX)
        visits = int(session.read())
        for file in files:
            (at / file).stat()
        session.seek(0)
        session.write(b"%8d" % (visits + 1))


@dataclass(frozen=True)
class Site:
    """Files that are scattered over a tree, and the mount of a second web server."""

    other: Path
    files: list[Path]

    @classmethod
    def of(cls, other: Path, tree: str) -> "Site":
        (other / "session").write_bytes(b"0")
        files = sorted(file.relative_to(other) for file in files_below(other / tree))
        return cls(other, random.Random(2).sample(files, PAGE_FILES))

    def serve_pages(self, at: Path) -> None:
        """Before each page, the other server has the session's lock for a page that checks no file."""
        for _ in range(PAGES):
            serve_page(self.other, [])
            serve_page(at, self.files)
