"""The workloads of scripts/benchmarks/zone."""
