"""The CLI and the client work without what only Linux has, as on a Mac."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

WITHOUT_LINUX = r"""
import errno, fcntl, importlib, io, mmap, os, pkgutil, re, resource, select, signal, socket, sys, time

LINUX_ONLY = {
    errno: "ENOKEY|EKEY.*|EUCLEAN|EREMOTEIO|ENOMEDIUM|EBADFD|ENONET|ENOTUNIQ",
    fcntl: "F_[GS]ETPIPE_SZ|F_.*SEAL.*|FICLONE.*",
    mmap: "MAP_POPULATE|MADV_.*HUGEPAGE|MADV_DONTFORK",
    os: "O_(PATH|TMPFILE|DIRECT|NOATIME|LARGEFILE)|(MFD|EFD|CLONE|SPLICE|XATTR|GRND|RWF)_.*|P_PIDFD|.*xattr|pidfd_open"
    "|memfd_create|eventfd.*|splice|copy_file_range|sched_.*affinity|setns|unshare|pipe2|getrandom|fdatasync"
    "|posix_f.*|[gs]etres[ug]id|waitid",
    resource: "prlimit|RLIMIT_(MSGQUEUE|NICE|RTPRIO|RTTIME|SIGPENDING)",
    select: "epoll|EPOLL.*|POLLRDHUP",
    signal: "SIG(RTMIN|RTMAX|PWR|STKFLT|POLL|CLD)|pidfd_send_signal|sigtimedwait|sigwaitinfo",
    socket: "AF_(NETLINK|PACKET|VSOCK)|NETLINK_.*|SO_(PEERCRED|PASSCRED|MARK|PRIORITY|DOMAIN|PROTOCOL)"
    "|SOCK_(CLOEXEC|NONBLOCK)|SCM_CREDENTIALS|TCP_(CORK|KEEPIDLE|QUICKACK|USER_TIMEOUT)|MSG_(MORE|CMSG_CLOEXEC)",
    time: "CLOCK_(BOOTTIME|TAI)",
}
for module, pattern in LINUX_ONLY.items():
    for name in [name for name in vars(module) if re.fullmatch(pattern, name)]:
        delattr(module, name)
os.process_cpu_count = os.cpu_count  # as Python 3.13 defines it without `sched_getaffinity`
for name in ("selectors", "subprocess", "shutil"):  # they choose their system calls when they are imported
    sys.modules.pop(name, None)

def hide_kernel_files(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and re.match("/(proc|sys)(/|$)", str(arguments[0])):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])

sys.addaudithook(hide_kernel_files)

for package in map(importlib.import_module, ("swarmpy.client", "swarmpy.cli", "swarmpy.deploy", "swarmpy.compose")):
    for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(found.name)

from swarmpy.cli.main import run
from swarmpy.cli.session import Session

for line in sys.argv[1:]:
    print(run(line.split(), Session(out=sys.stdout, err=sys.stdout, environ=os.environ)))
"""


@pytest.mark.slow
def test_cli_runs_without_linux(manager, tmp_path: Path) -> None:
    """The stand-in for ssh runs the remote command here, where Linux is available."""
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "ssh").write_text('#!/bin/sh\nfor last; do :; done\nexec /bin/sh -c "$last"\n')
    (programs / "swarmpy").write_text(f'#!/bin/sh\nexec {sys.executable} -m swarmpy "$@"\n')
    for program in programs.iterdir():
        program.chmod(0o755)
    (tmp_path / "stack.yml").write_text("services: {web: {image: nginx, stop_signal: SIGRTMIN+3}}")
    lines = {
        f"context create prod ssh://m1{manager.state_dir}": "prod\n0\n",
        "--context prod config ls -q": "0\n",
        f"--context prod stack deploy -d --resolve-image never -c {tmp_path}/stack.yml shop": "shop_web",
        f"--state-dir {tmp_path}/none service ls": "cannot reach swarmpyd",
    }
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_LINUX, *lines],
        env={"HOME": str(tmp_path), "PATH": str(programs), "SWARMPY_DEBUG": "1", "TMPDIR": tempfile.gettempdir()},
        cwd=Path(__file__).parents[4],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert re.search(".*".join(map(re.escape, lines.values())), done.stdout, re.DOTALL), done.stdout
    assert done.stdout.count("Error") == 1, done.stdout
