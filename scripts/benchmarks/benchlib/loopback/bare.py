"""One large file, and as many bytes by an S3 client that does nothing else, in turns on the same server."""

import os

from ..cluster import Cluster
from ..probes import seconds, touch_memory
from ..report import Report
from ..sandbox import Word

ROUNDS, FILE_MIB = 5, 1024
# Parts of 5 MiB are the smallest that S3 allows in a multipart upload.
PARTS = ["--concurrency", "4", "--part-size", "5"]


def measure(cluster: Cluster, report: Report, rounds: int = ROUNDS, mib: int = FILE_MIB) -> None:
    scope, source, s5cmd = cluster.scope, cluster.scope.dir / "source", ["s5cmd", "--endpoint-url", cluster.store.endpoint]
    scope.run("dd", "if=/dev/urandom", f"of={source}", "bs=1M", f"count={mib}", "iflag=fullblock")
    scope.run(*s5cmd, "mb", "s3://bare")

    def rate(n: int, column: str, *command: Word) -> None:
        os.sync()
        report.add("round, MiB/s", str(n + 1), column, mib / seconds(scope.run, *command))

    with cluster.mount() as writer:
        for n in range(rounds):
            rate(n, "fusefs writes", "dd", f"if={source}", f"of={writer}/large{n}", "bs=1M", "conv=fsync")
            with cluster.mount() as at:
                rate(n, "fusefs reads", "dd", f"if={at}/large{n}", "bs=1M")
            with cluster.mount() as at:
                touch_memory(mib * 3 // 2)
                rate(n, "into touched memory", "dd", f"if={at}/large{n}", "bs=1M")
            with cluster.mount() as at:
                rate(n, "with O_DIRECT", "dd", f"if={at}/large{n}", "bs=1M", "iflag=direct")
            rate(n, "bare S3 client writes", *s5cmd, "cp", *PARTS, source, "s3://bare/large")
            rate(n, "bare S3 client reads", *s5cmd, "cat", *PARTS, "s3://bare/large")
            (writer / f"large{n}").unlink()
