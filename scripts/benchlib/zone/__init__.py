"""The workloads of scripts/bench-zone."""
