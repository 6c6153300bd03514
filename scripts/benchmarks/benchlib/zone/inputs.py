"""The files that the rows work on: C headers, a Git repository and Python packages. Each is made once and kept."""

import os
import shutil
import sys
from pathlib import Path

from ..sandbox import Failure, Scope

PACKAGES = ["pandas==3.1.2", "numpy==2.4.6"]
GO_PACKAGES = ["encoding", "go", "net"]
HEADER_PACKAGES = ["libc6-dev", "linux-libc-dev"]
INTRINSICS = {"x86_64": ["immintrin.h"], "aarch64": ["arm_neon.h"]}.get(os.uname().machine, [])
INCLUDED = ["stdio.h", "stdlib.h", "pthread.h", "netdb.h", "signal.h", "math.h", *INTRINSICS, "sys/stat.h", "linux/fs.h"]
# As in most builds, the search fails in some directories before it finds a header.
INCLUDE_PATH = ["include/empty", "include/compiler", f"include/{os.uname().machine}-linux-gnu", "include"]
IMPORT_PANDAS = ["env", "PYTHONDONTWRITEBYTECODE=", "PYTHONPATH=packages", sys.executable, "-S", "-c", "import pandas"]

# Names in the directory of inputs. Packages hold compiled code for one version of Python.
HEADERS, REPOSITORY, SITE = "headers.tar", "repository", f"packages-{sys.implementation.cache_tag}"


def make_headers(scope: Scope) -> Path:
    scope.mkdir("include/empty")
    shutil.copytree(scope.output("gcc", "-print-file-name=include").strip(), scope.dir / "include/compiler")
    for path in map(Path, scope.output("dpkg-query", "--listfiles", *HEADER_PACKAGES).splitlines()):
        if path.suffix == ".h" and path.is_relative_to("/usr/include"):
            shutil.copy2(path, scope.mkdir(str(path.parent.relative_to("/usr"))))
    scope.write("main.c", *(f"#include <{header}>" for header in INCLUDED))
    scope.run("tar", "cf", HEADERS, "include", "main.c", cwd=scope.dir)
    return scope.dir / HEADERS


def make_repository(scope: Scope) -> Path:
    """A part of Go's standard library."""
    library, tree = Path(scope.output("go", "env", "GOROOT").strip()) / "src", scope.mkdir(REPOSITORY)
    scope.run("cp", "-r", *(library / package for package in GO_PACKAGES), tree)
    scope.env["GIT_CONFIG_GLOBAL"] = str(scope.write("gitconfig", "[user]", "name = bench", "email = bench@localhost"))
    for step in (["init"], ["add", "--all"], ["commit", "--message", "sources"]):
        scope.run("git", *step, cwd=tree)
    return tree


def make_site(scope: Scope) -> Path:
    """Without tests, and with bytecode for just the modules that the import loads."""
    site = scope.dir / "packages"
    scope.run(sys.executable, "-m", "pip", "install", "--only-binary", ":all:", "--no-compile", "--target", site, *PACKAGES)
    for tests in sorted(site.rglob("tests"), reverse=True):
        shutil.rmtree(tests)
    scope.run(*IMPORT_PANDAS, cwd=scope.dir)
    return site


MAKERS = {HEADERS: make_headers, REPOSITORY: make_repository, SITE: make_site}


def prepare(directory: Path, names: set[str]) -> None:
    """Makes those that are missing. pip needs the network, so this comes before the sandbox."""
    for name in sorted(name for name in names if not (directory / name).exists()):
        print(f"preparing {directory / name}", file=sys.stderr)
        try:
            directory.mkdir(parents=True, exist_ok=True)
            with Scope(directory, "unfinished", dict(os.environ)) as scope:
                MAKERS[name](scope).rename(directory / name)
        except (Failure, OSError) as error:
            sys.exit(f"error: cannot prepare {name}: {error}")
