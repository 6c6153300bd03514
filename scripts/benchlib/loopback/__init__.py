"""The workloads of scripts/bench-loopback."""
