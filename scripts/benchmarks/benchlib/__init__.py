"""What the programs of scripts/bench share. Imported, not run."""

import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# How the user has started this program.
COMMAND = os.environ.get("FUSEFS_BENCH_SCRIPT", sys.argv[0])
KIB, MIB = 1 << 10, 1 << 20
