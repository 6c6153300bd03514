"""Command-line options that several benchmarks have."""

import argparse
import fnmatch
import os
from collections.abc import Callable
from pathlib import Path

from . import COMMAND, ROOT


def executable(text: str) -> Path:
    if not (Path(text).is_file() and os.access(text, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is no program; set FUSEFS_BIN, or run: cargo build --release")
    return Path(text).resolve()


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def milliseconds(text: str) -> float:
    if not 0 <= float(text) <= 10_000:
        raise argparse.ArgumentTypeError("must be from 0 to 10000")
    return float(text)


def some_of(names: list[str]) -> Callable[[str], list[str]]:
    """Parses a list of names or patterns, in any case."""

    def choose(text: str) -> list[str]:
        chosen = []
        for pattern in text.lower().split(","):
            if not (found := [name for name in names if fnmatch.fnmatch(name.lower(), pattern)]):
                raise argparse.ArgumentTypeError(f"'{pattern}' matches none of {', '.join(names)}")
            chosen += found
        return [name for name in names if name in chosen]

    return choose


def add_choice(parser: argparse.ArgumentParser, flag: str, names: list[str]) -> None:
    words = f"names or patterns, out of {', '.join(names)} (default: all)"
    parser.add_argument(flag, type=some_of(names), default=names, metavar="A,B*", help=words)


def new_parser(description: str | None) -> argparse.ArgumentParser:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(COMMAND, description=description, formatter_class=formatter, allow_abbrev=False)
    program = os.environ.get("FUSEFS_BIN") or str(ROOT / "target/release/fusefs")
    parser.add_argument("--program", type=executable, default=program, metavar="FILE", help="default: FUSEFS_BIN, or the release build")
    parser.add_argument("--output", type=Path, metavar="FILE", help="for the results in JSON (default: target/bench-NAME.json)")
    return parser
