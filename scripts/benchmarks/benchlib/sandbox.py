"""Private namespaces for a benchmark, in which its processes and files end with their scope."""

import contextlib
import itertools
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from . import ROOT

# The address of all servers. MooseFS refuses 127.0.0.1.
HOST = "10.0.0.1"
# Above Ceph's range and below the ephemeral one.
PORTS = itertools.count(20_000)
START_S = 180
LOG_TAIL_LINES = 20
# Set for the copy of the script that runs inside the namespaces.
DIRECTORY_VARIABLE = "FUSEFS_BENCH_SANDBOX"

Word = str | Path


class Failure(Exception):
    """A command failed, or a server did not start."""


def new_address() -> str:
    return f"{HOST}:{next(PORTS)}"


def remove(directory: Path) -> None:
    # A killed mount leaves its mount point immutable.
    subprocess.run(["find", directory, "-xdev", "-name", "mnt-*", "-prune", "-exec", "chattr", "-f", "-i", "{}", "+"], check=False)
    subprocess.run(["rm", "-rf", "--one-file-system", directory], check=False)


def kill(process: "subprocess.Popen[bytes]") -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Scope(contextlib.ExitStack):
    """A directory, an environment and a log for processes. Leaving it kills the processes and removes the directory."""

    def __init__(self, parent: Path, name: str, env: dict[str, str]) -> None:
        super().__init__()
        self.dir, self.env = Path(tempfile.mkdtemp(dir=parent, prefix=f"{name}-")), dict(env)
        self.dir.chmod(0o755)
        self.callback(remove, self.dir)
        self.log = self.enter_context((self.dir / "log").open("ab"))

    def child(self, name: str) -> "Scope":
        """Ends with this scope at the latest."""
        return self.enter_context(Scope(self.dir, name, self.env))

    def mkdir(self, name: str) -> Path:
        (self.dir / name).mkdir(parents=True, exist_ok=True)
        return self.dir / name

    def write(self, name: str, *lines: str) -> Path:
        (self.dir / name).write_text("".join(f"{line}\n" for line in lines))
        return self.dir / name

    def failure(self, what: str) -> Failure:
        return Failure("\n".join([what, *(self.dir / "log").read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]]))

    def start(self, *command: Word, stdin: int = subprocess.DEVNULL, stdout: int | None = None) -> "subprocess.Popen[bytes]":
        process = subprocess.Popen(command, env=self.env, stdin=stdin, stdout=stdout or self.log, stderr=self.log, start_new_session=True)
        self.callback(kill, process)
        return process

    def run(self, *command: Word, cwd: Word = "/", stdout: int = subprocess.DEVNULL, check: bool = True) -> str:
        done = subprocess.run(command, env=self.env, cwd=cwd, stdin=subprocess.DEVNULL, stdout=stdout, stderr=self.log, text=True)
        if check and done.returncode != 0:
            raise self.failure(f"`{shlex.join(map(str, command))}` ended with status {done.returncode}")
        return done.stdout or ""

    def output(self, *command: Word, check: bool = True) -> str:
        return self.run(*command, stdout=subprocess.PIPE, check=check)

    def succeeds(self, *command: Word) -> bool:
        with contextlib.suppress(Failure):
            self.run(*command)
            return True
        return False

    def wait_for(self, what: str, is_ready: Callable[[], bool], *needed: "subprocess.Popen[bytes]", every_s: float = 0.2) -> None:
        """Gives up at once if a needed process ends."""
        end = time.monotonic() + START_S
        while not is_ready():
            if time.monotonic() > end or any(process.poll() is not None for process in needed):
                raise self.failure(f"{what} does not start")
            time.sleep(every_s)

    def serve(self, address: str, *command: Word) -> "subprocess.Popen[bytes]":
        """Starts a server, and returns when it listens."""
        process, port = self.start(*command), address.rpartition(":")[2]
        self.wait_for(str(command[0]), lambda: bool(self.output("ss", "-Hltn", f"sport = :{port}")), process)
        return process


def rerun_in_namespaces() -> int:
    if os.geteuid() != 0:
        sys.exit("error: mounts and namespaces need root; use sudo")
    directory = Path(tempfile.mkdtemp(dir=os.environ.get("FUSEFS_BENCH_DIR", "/var/tmp"), prefix="fusefs-bench-")).resolve()
    directory.chmod(0o755)
    unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # The shell stays as the first process, to reap orphans.
    command = [*unshare, "sh", "-c", '"$@"; exit', "-", sys.executable, *sys.argv]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return subprocess.call(command, env=os.environ | {DIRECTORY_VARIABLE: str(directory)})
    except KeyboardInterrupt:
        return 130
    finally:
        remove(directory)


def private_environment(home: Path) -> dict[str, str]:
    """Without the caller's proxies, keys and configuration, but with the caller's toolchains."""
    kept = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    kept = {name: value for name, value in kept.items() if not name.startswith(("AWS_", "CEPH_", "GIT_", "PYTHON", "XDG_"))}
    toolchains = {"CARGO_HOME": str(Path.home() / ".cargo"), "RUSTUP_HOME": str(Path.home() / ".rustup")}
    return toolchains | kept | {"HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}


@contextlib.contextmanager
def sandbox() -> Iterator[Scope]:
    """Runs this script again in new mount, network and PID namespaces, and yields only there. Code before it runs twice."""
    if DIRECTORY_VARIABLE not in os.environ:
        os.environ["PATH"] = f"{ROOT}/target/tools/bin:{os.environ['PATH']}:/usr/sbin:/sbin"
        sys.exit(rerun_in_namespaces())
    directory = Path(os.environ[DIRECTORY_VARIABLE])
    try:
        with Scope(directory, "run", private_environment(directory)) as scope:
            scope.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
            Path("/var/lib/fusefs").mkdir(exist_ok=True)
            scope.run("mount", "--bind", scope.mkdir("journals"), "/var/lib/fusefs")
            scope.run("ip", "link", "set", "lo", "up")
            scope.run("ip", "address", "add", f"{HOST}/32", "dev", "lo")
            yield scope
    except (Failure, FileNotFoundError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
