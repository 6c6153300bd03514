"""What the scripts/bench-* programs share. Imported, not run."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
KIB, MIB = 1 << 10, 1 << 20
