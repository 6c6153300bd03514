"""The workloads of scripts/benchmarks/loopback."""
