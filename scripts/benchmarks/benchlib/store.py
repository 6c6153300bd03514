"""An S3 server with one bucket, optionally far away."""

import array
import shutil
import sys
import time
from typing import NamedTuple

from . import ROOT
from .sandbox import Failure, Scope, new_address

BUCKET, ACCESS_KEY, SECRET_KEY = "bench", "KEY", "SECRET"
# Longer than metanodes take to begin packing or defragmenting.
SETTLED_S = 35


class Traffic(NamedTuple):
    """Requests for file data, as scripts/bench proxy counts them."""

    gets: int
    puts: int
    bytes_down: int
    bytes_up: int

    def since(self, earlier: "Traffic") -> "Traffic":
        return Traffic(*(now - then for now, then in zip(self, earlier)))


class Store:
    """Each file system has its own, so that its CPU time and requests can be told from those of others."""

    def __init__(self, scope: Scope, latency_ms: float | None = None, logs_requests: bool = False) -> None:
        if not shutil.which("versitygw"):
            raise Failure("versitygw is missing; scripts/bench peers and scripts/test install it")
        self.bucket, self.counts, self.access_log = scope.mkdir(f"s3/{BUCKET}"), scope.dir / "counts", scope.dir / "requests"
        scope.env.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET_KEY, AWS_REGION="us-east-1")
        scope.env.update(ROOT_ACCESS_KEY=ACCESS_KEY, ROOT_SECRET_KEY=SECRET_KEY)
        address = near = new_address()
        log = ["--access-log", str(self.access_log)] if logs_requests else []
        scope.serve(near, "versitygw", "--quiet", "--keep-alive", "--port", near, *log, "posix", self.bucket.parent)
        if latency_ms is not None:
            address = new_address()
            scope.serve(address, sys.executable, ROOT / "scripts/benchmarks/proxy", self.counts, address, near, str(latency_ms))
        self.endpoint, self.url, self.process = f"http://{address}", f"http://{address}/{BUCKET}", f"versitygw {near}"

    def traffic(self) -> Traffic:
        """Needs a latency, even if it is 0."""
        return Traffic(*array.array("Q", self.counts.read_bytes()))

    def logged_requests(self) -> int:
        return self.access_log.read_text().count("\n")

    def settle(self) -> None:
        """Waits until nothing has been uploaded for a while."""
        puts, quiet_s = self.traffic().puts, 0
        while quiet_s < SETTLED_S:
            time.sleep(1)
            earlier, puts = puts, self.traffic().puts
            quiet_s = quiet_s + 1 if puts == earlier else 0
