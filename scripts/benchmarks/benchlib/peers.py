"""The file systems that fusefs is compared with, each with its default mount options."""

import shutil
import tempfile
import uuid
from pathlib import Path

from .filesystem import Distance, FileSystem
from .report import Report
from .sandbox import HOST, PORTS, START_S, Scope, Word, new_address
from .store import ACCESS_KEY, SECRET_KEY, Store


class CephFS(FileSystem):
    """One monitor, one metadata server, three copies on three OSDs, and the FUSE client. It uses no S3."""

    processes = ["ceph-mon", "ceph-osd", "ceph-mds", "ceph-fuse"]
    COPIES = 3

    def __init__(self, scope: Scope, distance: Distance) -> None:
        super().__init__(scope, distance)
        monitor = new_address()
        scope.env["CEPH_CONF"] = str(self.configure(monitor))
        scope.run("ceph-mon", "--id", "main", "--mkfs")
        servers = [scope.serve(monitor, "ceph-mon", "--id", "main", "--foreground")]
        for _ in range(self.COPIES):
            identity = str(uuid.uuid4())
            number = self.ceph("osd", "new", identity).strip()
            scope.mkdir(f"osd.{number}")
            scope.run("ceph-osd", "--id", number, "--osd-uuid", identity, "--mkfs")
            servers.append(scope.start("ceph-osd", "--id", number, "--foreground"))
        for pool, placement_groups in (("metadata", 8), ("files", 16)):
            self.ceph("osd", "pool", "create", pool, str(placement_groups))
        self.ceph("fs", "new", "bench", "metadata", "files")
        scope.mkdir("mds.main")
        servers.append(scope.start("ceph-mds", "--id", "main", "--foreground"))
        scope.wait_for("Ceph's OSDs", lambda: f" {self.COPIES} up" in self.ceph("osd", "stat"), *servers, every_s=2)
        scope.wait_for("CephFS", lambda: "up:active" in self.ceph("mds", "stat"), *servers, every_s=2)

    def configure(self, monitor: str) -> Path:
        return self.scope.write(
            "ceph.conf",
            "[global]",
            f"fsid = {uuid.uuid4()}",
            f"mon host = v2:{monitor}",
            "ms bind msgr1 = false",
            *(f"auth {party} required = none" for party in ("cluster", "service", "client")),
            *(f"{daemon} data = {self.scope.dir}/$name" for daemon in ("mon", "osd", "mds")),
            f"crash dir = {self.scope.dir}",
            "run dir = /run",
            "log to file = false",
            "mon cluster log to file = false",
            f"osd pool default size = {self.COPIES}",
            "osd crush chooseleaf type = 0",  # copies may share a host
            "bluestore block size = 10G",
            "bluestore debug enforce settings = ssd",  # virtual disks claim to rotate
            f"[mon]\npublic addr = v2:{monitor}",
            *(f"[{daemon}]\npublic addr = {HOST}" for daemon in ("osd", "mds")),
        )

    def ceph(self, *arguments: str) -> str:
        return self.scope.output("timeout", str(START_S), "ceph", *arguments)

    def mount_command(self, at: Path) -> list[Word]:
        return ["ceph-fuse", "-f", at]


class MooseFS(FileSystem):
    """One copy, without S3. Unless told otherwise (NICE_LEVEL, mfsnice), its processes have a higher priority than all others."""

    processes = ["mfsmaster", "mfschunkserver", "mfsmount"]

    def __init__(self, scope: Scope, distance: Distance) -> None:
        super().__init__(scope, distance)
        (scope.mkdir("mfsmaster") / "metadata.mfs").write_text("MFSM NEW")  # an empty file system
        exports, disks = scope.write("exports", "* / rw,alldirs,admin,maproot=0:0"), scope.write("disks", str(scope.mkdir("chunks")))
        self.serve("mfsmaster", 9421, EXPORTS_FILENAME=exports, TOPOLOGY_FILENAME=scope.write("topology"))
        self.serve("mfschunkserver", 9422, HDD_CONF_FILENAME=disks, MASTER_HOST=HOST, BIND_HOST=HOST, MASTER_RECONNECTION_DELAY="1")
        with self.mount() as at:
            write = ["dd", "if=/dev/zero", f"of={at}/probe", "count=1", "conv=fsync"]
            scope.wait_for("MooseFS", lambda: scope.succeeds("timeout", "10", *write))

    def serve(self, program: str, port: int, **settings: Word) -> None:
        settings.update(WORKING_USER="root", WORKING_GROUP="root", NICE_LEVEL="0", DATA_PATH=self.scope.mkdir(program))
        file = self.scope.write(f"{program}.cfg", *(f"{name} = {value}" for name, value in settings.items()))
        self.scope.serve(f"{HOST}:{port}", program, "-c", file, "-f", "start")

    def mount_command(self, at: Path) -> list[Word]:
        return ["mfsmount", at, "-f", "-H", HOST, "-o", "mfsnice=0"]


class JuiceFS(FileSystem):
    """One unreplicated Redis, which syncs its log `always` or `everysec`."""

    def __init__(self, scope: Scope, distance: Distance, sync: str = "always") -> None:
        super().__init__(scope, distance)
        port = str(next(PORTS))
        self.store, self.url = Store(scope, distance.store_ms), f"redis://{HOST}:{port}/1"
        self.processes = [f"juicefs {self.url}", f"redis-server {HOST}:{port}", self.store.process]
        log = ["--dir", str(scope.dir), "--save", "", "--appendonly", "yes", "--appendfsync", sync]
        scope.serve(f"{HOST}:{port}", "redis-server", "--bind", HOST, "--port", port, "--protected-mode", "no", *log)
        bucket = ["--storage", "minio", "--bucket", self.store.url, "--access-key", ACCESS_KEY, "--secret-key", SECRET_KEY]
        scope.run("juicefs", "format", *bucket, "--trash-days", "0", self.url, "bench")

    def mount_command(self, at: Path) -> list[Word]:
        cache = tempfile.mkdtemp(dir=self.scope.dir, prefix="cache-")
        return ["juicefs", "mount", "--no-usage-report", "--backup-meta", "0", "--cache-dir", cache, self.url, at]


# The programs of each peer, with its client last.
PROGRAMS = {"CephFS": ["ceph", *CephFS.processes], "MooseFS": MooseFS.processes, "JuiceFS": ["redis-server", "juicefs"]}


def installed(scope: Scope, report: Report, systems: list[str]) -> list[str]:
    """Drops the peers that lack a program. The report gets these, and the versions of the others."""
    kept = []
    for system in systems:
        programs = PROGRAMS.get(system, [])
        if missing := [program for program in programs if not shutil.which(program)]:
            report.note(f"{system} is left out: PATH lacks {', '.join(missing)}")
            continue
        kept.append(system)
        if programs:
            report.setup[system] = scope.output("sh", "-c", '"$0" --version 2>&1', programs[-1], check=False).partition("\n")[0]
    return kept
