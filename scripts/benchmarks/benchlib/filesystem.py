"""What a benchmark needs of any file system: new mounts."""

import abc
import contextlib
import itertools
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .link import Link
from .sandbox import Scope, Word


@dataclass(frozen=True)
class Distance:
    """How far mounts are from the servers, and everything is from the object store."""

    link: Link | None = None
    store_ms: float | None = None


class FileSystem(abc.ABC):
    """Its servers run from its construction to the end of its scope."""

    # Whose CPU time counts, as `fusefs bench --processes` takes them.
    processes: list[str]

    def __init__(self, scope: Scope, distance: Distance) -> None:
        self.scope, self.distance = scope, distance
        self.mounts: list[subprocess.Popen[bytes]] = []
        # The command that runs each mount's processes, if any.
        self.launcher: list[Word] = []

    @abc.abstractmethod
    def mount_command(self, at: Path) -> list[Word]:
        """It stays in the foreground."""

    def unmount_command(self, at: Path) -> list[Word]:
        return ["umount", at]

    @contextlib.contextmanager
    def mount(self, *options: Word) -> Iterator[Path]:
        """A new client with empty caches, at the first free mount point. When it has ended, all its writes are committed."""
        at = next(at for n in itertools.count() if not (at := self.scope.mkdir(f"mnt-{n}")).is_mount())
        enter = list(self.distance.link.enter) if self.distance.link else []
        client = self.scope.start(*enter, *self.launcher, *self.mount_command(at), *options)
        self.mounts.append(client)
        try:
            self.scope.wait_for("the mount", at.is_mount, client, every_s=0.01)
            yield at
            self.scope.run(*enter, *self.unmount_command(at))
            client.wait()
        except BaseException:
            self.scope.run("umount", "--lazy", "--no-canonicalize", at, check=False)
            raise


class LocalDisk:
    """The disk on which all servers keep their data. Its page cache outlives a "mount"."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope

    @contextlib.contextmanager
    def mount(self) -> Iterator[Path]:
        yield self.scope.mkdir("disk")
