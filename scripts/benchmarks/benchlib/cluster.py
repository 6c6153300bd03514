"""The fusefs cluster of every benchmark: masters, metanodes, an object store and one volume."""

import contextlib
import http.client
import json
import os
import re
import ssl
import subprocess
from collections import Counter
from pathlib import Path

from .filesystem import Distance, FileSystem
from .probes import memory_mib
from .sandbox import Failure, Scope, Word, new_address
from .store import Store

VOLUME = "work"
COUNTER = re.compile(r"^fusefs_(\w+)_total(?:\{(.*)\})? (\d+)$", re.MULTILINE)
LABEL = re.compile(r'(\w+)="([^"]*)"')


def has_mount_option(program: Path, option: str) -> bool:
    return option in subprocess.check_output([program, "mount", "--help"], text=True).split()


def speaks_tls(program: Path) -> bool:
    """With FUSEFS_BENCH_PLAIN=1, clusters use plain text and whole keys, which are all that b7cace5d has by default."""
    has_ca = "ca" in subprocess.check_output([program, "tls", "--help"], text=True).split()
    return has_ca and not os.environ.get("FUSEFS_BENCH_PLAIN")


class Cluster(FileSystem):
    """It has a master and a metanode for each replica. `coding` has options of `store add`, which may name the key "key"."""

    def __init__(
        self,
        scope: Scope,
        distance: Distance,
        program: Path,
        replicas: int = 3,
        capacity: str = "0",
        logs_requests: bool = False,
        coding: tuple[str, ...] = (),
    ) -> None:
        super().__init__(scope, distance)
        self.program, self.token = program, os.urandom(16).hex()
        self.is_secure = speaks_tls(program)
        self.store = Store(scope, distance.store_ms, logs_requests)
        self.processes = [program.name, self.store.process]
        token_file = scope.write("token", self.token)
        token_file.chmod(0o600)
        masters = [new_address() for _ in range(replicas)]
        if coding and not self.is_secure:  # without TLS, only masters on loopback encrypt
            masters = [f"127.0.0.1:{address.rpartition(':')[2]}" for address in masters]
        if coding:
            scope.env.update(FUSEFS_CREDENTIALS_DIR=str(scope.mkdir("keys")))
            self.fusefs("key", "create", scope.dir / "keys/key.key")
        peers = ",".join(masters)
        scope.env.update(FUSEFS_MASTER=peers, FUSEFS_TOKEN_FILE=str(token_file), FUSEFS_INSECURE=str(not self.is_secure).lower())
        scope.env.update(FUSEFS_INSECURE_STORES="true")
        servers = [
            scope.start(program, "master", "--listen", address, "--peers", peers, "--data-dir", scope.dir / f"master-{n}")
            for n, address in enumerate(masters)
        ]
        self.metanode_addresses = [new_address() for _ in range(replicas)]
        self.metanodes = [self.start_metanode(n) for n in range(replicas)]
        scope.wait_for("fusefs", lambda: self.live_metanodes() == replicas, *servers, *self.metanodes)
        self.fusefs("store", "add", "main", self.store.url, *coding, *([] if self.is_secure else ["--whole"]))
        self.fusefs("volume", "create", VOLUME, "--replicas", str(replicas), "--capacity", capacity)

    def start_metanode(self, n: int) -> "subprocess.Popen[bytes]":
        place = ["--listen", self.metanode_addresses[n], "--host", f"host-{n}"]
        return self.scope.start(self.program, "metanode", *place, "--data-dir", self.scope.dir / f"metanode-{n}")

    def live_metanodes(self) -> int:
        status = json.loads(self.scope.output(self.program, "status", "--json", check=False) or "{}")
        return sum(node["alive"] for node in status.get("metanodes", []))

    def fusefs(self, *arguments: Word) -> str:
        return self.scope.output(self.program, *arguments)

    def mount_command(self, at: Path) -> list[Word]:
        return [self.program, "mount", VOLUME, at]

    def unmount_command(self, at: Path) -> list[Word]:
        return [self.program, "umount", at]

    def peak_client_mib(self) -> float:
        """Of the running mounts' largest process. A client is a child of the supervisor that `mount` starts."""
        supervisors = [str(process.pid) for process in self.mounts if process.poll() is None]
        clients = self.scope.output("pgrep", "--parent", ",".join(supervisors), check=False).split()
        return max(memory_mib(int(pid), "VmHWM") for pid in supervisors + clients)

    def metrics(self, address: str) -> str:
        connection = http.client.HTTPConnection(address, timeout=30)
        if self.is_secure:
            context = ssl.create_default_context(cadata=self.fusefs("tls", "ca"))
            context.check_hostname = False  # the certificate has no address
            connection = http.client.HTTPSConnection(address, timeout=30, context=context)
        with contextlib.closing(connection):
            connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {self.token}"})
            reply = connection.getresponse()
            if reply.status != 200:
                raise Failure(f"the metanode {address} refuses its metrics with status {reply.status}")
            return reply.read().decode()

    def counters(self) -> Counter[str]:
        """Sums over all metanodes and partitions: `fusefs_NAME_total` as "NAME", and by any further label as "NAME.VALUE"."""
        sums = Counter[str]()
        for address in self.metanode_addresses:
            for name, labels, count in COUNTER.findall(self.metrics(address)):
                kinds = [f"{name}.{value}" for label, value in LABEL.findall(labels) if label not in ("volume", "partition")]
                sums.update(dict.fromkeys([name, *kinds], int(count)))
        return sums
