"""A cluster with one replica and one mount, for benchmarks that observe its metanode and its bucket."""

import contextlib
import json
from pathlib import Path

from .cluster import VOLUME, Cluster
from .filesystem import Distance
from .probes import memory_mib
from .sandbox import Scope


class Deployment(Cluster):
    """It starts mounted, and with backups off."""

    def __init__(self, scope: Scope, program: Path, store_ms: float | None = None) -> None:
        super().__init__(scope, Distance(store_ms=store_ms), program, replicas=1, logs_requests=True)
        self.fusefs("volume", "set", VOLUME, "--backup", "off")
        self.mounted = contextlib.ExitStack()
        self.start_client()

    def start_client(self) -> None:
        self.mountpoint = self.mounted.enter_context(self.mount())
        self.scope.push(self.mounted)

    def stop_client(self) -> None:
        """Returns when everything is committed."""
        self.mounted.close()

    def memory_mib(self, field: str) -> float:
        return memory_mib(self.metanodes[0].pid, field)

    def reset_peak(self) -> None:
        Path(f"/proc/{self.metanodes[0].pid}/clear_refs").write_text("5")

    def objects(self, prefix: str) -> dict[Path, int]:
        return {path: path.stat().st_size for path in self.store.bucket.glob(f"{prefix}*/**/*") if path.is_file()}

    def newest_point(self) -> int:
        return int(json.loads(self.fusefs("backup", "list", "--volume", VOLUME, "--json"))[0]["points"][-1]["point"])
