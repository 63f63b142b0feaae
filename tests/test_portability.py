"""The client, the CLI and the dashboard also run on macOS, so the code that they reach may not need Linux.

mypy's stubs of the standard library say which names each platform has.
"""

from __future__ import annotations

import ast
import functools
import importlib.util
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from packaging.requirements import Requirement

from tests.support.needs import ROOT

STUBS = Path(importlib.util.find_spec("mypy").origin).with_name("typeshed") / "stdlib"
ENTRY_PACKAGES = ("cli", "client", "dashboard", "deploy")
LINUX_PATH = re.compile(r"/(proc|sys)/\S*")
DEPENDENCIES = list(map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]))
LINUX_LIBRARIES = {"ctypes", *(one.name for one in DEPENDENCIES if str(one.marker) == 'sys_platform == "linux"')}

ALLOWED = {
    "client/starting.py": {"/proc/"},  # looks for a swarmpyd on this machine, and finds none
    "daemon/client.py": {"socket.MSG_CMSG_CLOEXEC"},  # needs a connection to a swarmpyd on this machine
    "docker_json/container_network.py": {"/proc/"},  # only shown
    "util/files.py": {"ctypes"},  # `sync_file_system`, which only nodes call
    "model/storage/engines.py": {"/proc/", "/sys/"},  # only compared with paths in a container
    "model/storage/mounts.py": {"/proc/", "/sys/"},  # only compared with the sources of bind mounts
    "compose/files/load.py": {"/proc/self/fd/"},  # only compared with a file's name
}
"""Uses that a remote client never runs, or that do no harm."""
LINUX_MODULES = {"cgroup_support.py", "host_info.py", "oom_score.py", "proc.py", "signals.py", "syscalls.py"}
"""The modules of `linux/` that clients import, for their constants or for a node on the same machine."""


def defined_names(body: list[ast.stmt], platform: str) -> Iterator[str]:
    for node in body:
        if isinstance(node, ast.If):
            system = SimpleNamespace(platform=platform, version_info=(3, 11))
            is_met = eval(ast.unparse(node.test), {"sys": system})
            yield from defined_names(node.body if is_met else node.orelse, platform)
        elif isinstance(node, ast.ImportFrom):
            yield from (alias.asname for alias in node.names if alias.asname)
        elif isinstance(node, ast.AnnAssign | ast.Assign):
            yield ast.unparse(node.target if isinstance(node, ast.AnnAssign) else node.targets[0])
        elif isinstance(node, ast.FunctionDef | ast.ClassDef):
            yield node.name


@functools.cache
def linux_only_names(module: str) -> frozenset[str]:
    for stub in (STUBS / f"{module}.pyi", STUBS / module / "__init__.pyi"):
        if stub.exists():
            body = ast.parse(stub.read_text()).body
            return frozenset(defined_names(body, "linux")) - frozenset(defined_names(body, "darwin"))
    return frozenset()


def uses_of_linux(tree: ast.Module) -> set[str]:
    """Return the names and paths in a module that macOS lacks."""
    nodes, found = list(ast.walk(tree)), set()
    modules = {one.asname or one.name: one.name for node in nodes if isinstance(node, ast.Import) for one in node.names}
    for node in nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in modules:
            module = modules[node.value.id]
            found |= {f"{module}.{name}" for name in linux_only_names(module) & {node.attr}}
        elif isinstance(node, ast.ImportFrom) and node.module:
            found |= {f"{node.module}.{one.name}" for one in node.names if one.name in linux_only_names(node.module)}
            found |= LINUX_LIBRARIES & {node.module.partition(".")[0]}
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and LINUX_PATH.fullmatch(node.value):
            found.add(node.value)
    return found | (LINUX_LIBRARIES & {module.partition(".")[0] for module in modules.values()})


def without_functions(tree: ast.Module) -> ast.Module:
    return ast.Module([node for node in tree.body if not isinstance(node, ast.FunctionDef)], [])


def imported_files(tree: ast.Module) -> Iterator[Path]:
    """Yield the project's files that a module imports anywhere, with their packages."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            for parts in (f"{prefix}{alias.name}".split(".") for alias in node.names):
                for path in (ROOT.joinpath(*parts[:end]) for end in range(1, len(parts) + 1) if parts[0] == "swarmpy"):
                    yield from filter(Path.exists, (path.with_suffix(".py"), path / "__init__.py"))


def test_remote_clients_reach_nothing_that_needs_linux() -> None:
    pending = {path for package in ENTRY_PACKAGES for path in (ROOT / "swarmpy" / package).rglob("*.py")}
    seen, found = set(pending), {}
    while pending:
        path = pending.pop()
        tree = ast.parse(path.read_text())
        if path.parent.name == "linux" and path.name in LINUX_MODULES:
            assert not {use for use in uses_of_linux(without_functions(tree)) if not use.startswith("/")}, path
        else:
            found[path.relative_to(ROOT / "swarmpy").as_posix()] = uses_of_linux(tree)
        pending |= set(imported_files(tree)) - seen
        seen |= pending
    assert {name: uses for name, uses in found.items() if uses} == ALLOWED


@pytest.mark.parametrize(
    ("source", "uses"),
    [
        ("import socket\nsocket.TCP_KEEPIDLE, socket.TCP_KEEPCNT", {"socket.TCP_KEEPIDLE"}),
        ("import select as s\ndef f(): s.epoll()", {"select.epoll"}),
        ("from os import pipe, pipe2", {"os.pipe2"}),
        ("import uvloop.loop\nfrom acme.client import ClientV2", {"uvloop", "acme"}),
        ("open(f'/proc/{pid}')", {"/proc/"}),
    ],
)
def test_uses_of_linux_are_found(source: str, uses: set[str]) -> None:
    assert uses_of_linux(ast.parse(source)) == uses


def test_the_cli_points_windows_users_to_wsl() -> None:
    program = "import sys; from swarmpy.cli.start import main; sys.platform = 'win32'; main()"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert "wsl --install" in done.stderr


@pytest.mark.parametrize(("platform", "takes_newer"), [("darwin", False), ("linux", True)])
def test_macos_gets_the_last_re2_that_has_wheels_for_macos_14(platform: str, takes_newer: bool) -> None:
    """Otherwise pip compiles a newer version, which needs a compiler and RE2's headers."""
    environment = {"sys_platform": platform, "python_version": "3.13"}
    requirements = (dependency for dependency in DEPENDENCIES if dependency.name == "google-re2")
    allowed = [pin.specifier for pin in requirements if pin.marker is None or pin.marker.evaluate(environment)]
    assert all("1.1.20251105" in versions for versions in allowed)
    assert all("1.1.20261208" in versions for versions in allowed) == takes_newer
