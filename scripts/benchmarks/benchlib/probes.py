"""Measures time and memory, and puts the machine's memory into a known state."""

import concurrent.futures
import mmap
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import ParamSpec

from . import MIB

P = ParamSpec("P")


def seconds(work: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> float:
    begun = time.monotonic()
    work(*args, **kwargs)
    return time.monotonic() - begun


def memory_mib(pid: int, field: str) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024


def touch_memory(mib: int) -> None:
    """A hypervisor may take free memory back, which makes its next use slow. How much it has taken depends on what ran last."""
    os.sync()
    mmap.mmap(-1, mib * MIB, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE).close()


def files_below(top: Path) -> list[Path]:
    return sorted(path for path in top.rglob("*") if path.is_file())


def drop_page_cache(files: list[Path]) -> None:
    """Only of these files, so that programs need not be loaded again."""
    for path in files:
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def longest_fsync_ms(directories: list[Path], during: Callable[[], object]) -> float:
    """A writer appends to files in several directories, and waits for each commit."""
    paths = sorted(top / "probe" for top in directories)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        work, longest = pool.submit(during), 0.0
        while not work.done():
            for path in paths:
                begun = time.monotonic()
                with open(path, "ab", buffering=0) as file:
                    file.write(b"x")
                    os.fsync(file.fileno())
                longest = max(longest, time.monotonic() - begun)
        work.result()
    return longest * 1000
