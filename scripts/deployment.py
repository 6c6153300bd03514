"""What benchmarks share: a master, a metanode, versitygw and a mount on this machine. Imported, not run."""
import concurrent.futures
import contextlib
import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Deployment:
    """The processes under test, with one volume."""

    def __init__(self, program: str, work: Path, processes: contextlib.ExitStack, store_ms: int = 0) -> None:
        self.program, self.work, self.processes = program, work, processes
        self.mountpoint, self.bucket, self.requests = work / "mnt", work / "s3/bench", work / "requests.log"
        self.mountpoint.mkdir()
        self.bucket.mkdir(parents=True)
        (work / "token").touch(0o600)
        (work / "token").write_text(os.urandom(16).hex())
        s3, master = free_address(), free_address()
        self.env = os.environ | {
            "FUSEFS_MASTER": master, "FUSEFS_TOKEN_FILE": str(work / "token"), "VGW_KEEP_ALIVE": "true",
            "ROOT_ACCESS_KEY": "key", "ROOT_SECRET_KEY": "secret", "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret",
        }
        self.start(str(ROOT / "target/tools/bin/versitygw"), "--port", s3, "--access-log", str(self.requests), "posix", str(work / "s3"))
        if store_ms:
            near, s3 = s3, free_address()
            (work / "counts").write_bytes(bytes(32))
            self.start(str(ROOT / "scripts/bench-proxy"), str(work / "counts"), s3, near, str(store_ms))
        self.start(program, "master", "--listen", master, "--peers", master, "--data-dir", str(work / "master"))
        self.metanode_address = free_address()
        self.start_metanode()
        time.sleep(3)
        self.fusefs("store", "add", "main", f"http://{s3}/bench")
        self.fusefs("volume", "create", "work")
        self.fusefs("volume", "set", "work", "--backup", "off")
        self.mount()

    def start_metanode(self) -> None:
        self.metanode = self.start(self.program, "metanode", "--listen", self.metanode_address, "--data-dir", str(self.work / "metanode"))

    def mount(self) -> None:
        self.client = self.start(self.program, "mount", "work", str(self.mountpoint), "--state-dir", str(self.work / "state"))
        while not self.mountpoint.is_mount():
            if self.client.poll() is not None:
                raise SystemExit((self.work / "log").read_text())
            time.sleep(0.01)

    def unmount(self) -> None:
        """Returns when everything is committed."""
        self.fusefs("umount", str(self.mountpoint))
        self.client.wait()

    def start(self, *command: str) -> "subprocess.Popen[bytes]":
        with open(self.work / "log", "ab") as log:
            process = self.processes.enter_context(subprocess.Popen(command, env=self.env, stdout=log, stderr=log))
        self.processes.callback(process.terminate)
        return process

    def fusefs(self, *arguments: str) -> str:
        return subprocess.run([self.program, *arguments], env=self.env, check=True, text=True, stdout=subprocess.PIPE).stdout

    def timed(self, *arguments: str) -> float:
        begun = time.monotonic()
        self.fusefs(*arguments)
        return time.monotonic() - begun

    def memory_mib(self, field: str) -> float:
        lines = Path(f"/proc/{self.metanode.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024

    def reset_peak(self) -> None:
        Path(f"/proc/{self.metanode.pid}/clear_refs").write_text("5")

    def objects(self, prefix: str) -> dict[Path, int]:
        return {path: path.stat().st_size for path in self.bucket.glob(f"{prefix}*/**/*") if path.is_file()}

    def newest_point(self) -> int:
        return int(json.loads(self.fusefs("backup", "list", "--volume", "work", "--json"))[0]["points"][-1]["point"])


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
