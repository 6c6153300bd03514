"""Changes files through the mount argv[1] whose set-id bits and capabilities were set through the mount argv[2]."""

import os
import sys
import time
from pathlib import Path

HERE, THERE = map(Path, sys.argv[1:3])
STRANGER = 12345
CAPABILITY = "security.capability"
NET_RAW = bytes.fromhex("0100000200200000" + "00" * 12)
(HERE / "source").write_bytes(b"other bytes")
SOURCE = os.open(HERE / "source", os.O_RDONLY)

# Open flags, the change, and whether root keeps the bits.
CHANGES = {
    "write": (0, lambda fd: os.pwrite(fd, b"y", 0), True),
    "append": (os.O_APPEND, lambda fd: os.write(fd, b"y"), True),
    "truncate": (0, lambda fd: os.ftruncate(fd, 0), True),
    "extend": (0, lambda fd: os.ftruncate(fd, 9), True),
    "sendfile": (0, lambda fd: os.sendfile(fd, SOURCE, 0, 5), True),
    "copy": (0, lambda fd: os.copy_file_range(SOURCE, fd, 5, 0, 0), True),
    "fallocate": (0, lambda fd: os.posix_fallocate(fd, 0, 4096), False),
    "chown": (0, lambda fd: os.fchown(fd, STRANGER, -1), False),
}


def run_as(uid, change, fd):
    if (child := os.fork()) == 0:
        os.setgroups([])
        os.setgid(uid)
        os.setuid(uid)
        change(fd)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0


def privilege(name):
    os.chmod(THERE / name, 0o6777)
    os.setxattr(THERE / name, CAPABILITY, NET_RAW)


def check(is_open_before):
    cases = [(f"{kind}-{uid}-{is_open_before}", uid, *how) for kind, how in CHANGES.items() for uid in (0, STRANGER)]
    files = {}
    for name, _, flags, _, _ in cases:
        (THERE / name).write_bytes(b"x")
        os.chown(THERE / name, STRANGER, STRANGER)
        if is_open_before:
            files[name] = os.open(HERE / name, os.O_WRONLY | flags)
            os.write(files[name], b"x")  # the kernel notes that there is nothing to clear
            os.fsync(files[name])
        privilege(name)
    time.sleep(1.2)  # the validity of attributes
    for name, uid, flags, change, _ in cases:
        fd = files[name] if is_open_before else os.open(HERE / name, os.O_WRONLY | flags)
        run_as(uid, change, fd)
        os.close(fd)
    wrong = []
    for name, uid, _, _, root_keeps in cases:
        with (THERE / name).open("rb") as file:
            found = (oct(os.fstat(file.fileno()).st_mode & 0o7777), os.listxattr(file.fileno()))
        if found != ("0o6777" if uid == 0 and root_keeps else "0o777", []):
            wrong.append((name, found))
    assert not wrong, wrong


def chown_nothing(_):
    try:
        os.chown(HERE / "roots", -1, -1)
    except PermissionError:
        pass


check(is_open_before=False)
check(is_open_before=True)
(THERE / "roots").write_bytes(b"x")
os.chmod(THERE / "roots", 0o4755)
run_as(STRANGER, chown_nothing, None)
assert (HERE / "roots").stat().st_mode & 0o7777 == 0o4755, "a user without any right has cleared the bit"
