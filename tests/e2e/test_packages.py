"""The sdist and wheel contain the whole `swarmpy` package and nothing else."""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
import tarfile
import venv
import zipfile
from pathlib import Path

import pytest

from scripts.cluster import ROOT, STOP_TASKS, LoopbackBlock, blocking_until
from scripts.compiled_wheel import BUILD, copy
from swarmpy.dashboard.rendering import STATIC_DIR, TEMPLATE_DIR
from tests.support.archives import extract

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

SOURCES = ("swarmpy", "manager", "worker", "scripts", "tests", "pyproject.toml", "README.md", "LICENSE", "MANIFEST.in")
COMMAND_S = 60


def build(kind: str, sources: Path, into: Path) -> Path:
    """Build a package with the setuptools that are installed, and return its file."""
    into.mkdir()
    subprocess.run([sys.executable, "-c", BUILD, kind, into], cwd=sources, check=True, capture_output=True)
    (made,) = into.iterdir()
    return made


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The archive of the checkout's sources, which is built of a copy: building leaves files beside them."""
    top = tmp_path_factory.mktemp("packages")
    checkout = top / "checkout"
    checkout.mkdir()
    copy(SOURCES, checkout, symlinks=True)
    return build("build_sdist", checkout, top / "sdist")


@pytest.fixture(scope="module")
def wheel(sdist: Path) -> Path:
    """The wheel, built of the archive: so that has everything, too."""
    unpacked = sdist.parent.with_name("unpacked")
    with tarfile.open(sdist) as archive:
        extract(archive, unpacked, only="data")
    (sources,) = unpacked.iterdir()
    return build("build_wheel", sources, sdist.parent.with_name("wheel"))


def test_swarmpy_is_the_only_top_level_package(sdist: Path, wheel: Path) -> None:
    with tarfile.open(sdist) as archive:
        folders = {Path(name).parts[1] for name in archive.getnames() if len(Path(name).parts) > 2}
    assert folders == {"swarmpy", "swarmpy.egg-info", "scripts"}  # the build needs scripts/bundle_xterm.py
    with zipfile.ZipFile(wheel) as archive:
        names = [Path(name) for name in archive.namelist()]
    assert {name.parts[0] for name in names if not name.parts[0].endswith(".dist-info")} == {"swarmpy"}
    modules = {path.relative_to(ROOT) for top in ("manager", "worker") for path in (ROOT / top).rglob("*.py")}
    assert {Path("swarmpy") / path for path in modules} <= set(names)


def test_wheel_has_the_files_of_the_dashboard(wheel: Path) -> None:
    files = {
        path.relative_to(ROOT).as_posix()
        for top in (STATIC_DIR, TEMPLATE_DIR)
        for path in top.rglob("*")
        if path.is_file()
    }
    with zipfile.ZipFile(wheel) as archive:
        assert files - set(archive.namelist()) == set()


def test_wheel_has_the_templates_of_haproxy(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        assert {f"swarmpy/worker/edge/{name}" for name in ("haproxy.cfg", "relay.cfg", "actions.lua")} <= set(
            archive.namelist()
        )


def test_a_checkout_without_symlinks_gives_the_same_wheel(wheel: Path, tmp_path: Path) -> None:
    copy(set(SOURCES) - {"tests"}, tmp_path, symlinks=True)
    for link in [path for path in (tmp_path / "swarmpy").rglob("*") if path.is_symlink()]:
        assert link.is_dir(), "its content would be the link's target"
        target = link.readlink()
        link.unlink()
        link.write_text(str(target))  # as Git does on Windows
    with zipfile.ZipFile(build("build_wheel", tmp_path, tmp_path / "wheel")) as built, zipfile.ZipFile(wheel) as usual:
        assert sorted(built.namelist()) == sorted(usual.namelist())
        assert {"swarmpy/provision/assembly/lock.json", "swarmpy/provision/swarmpyd.service"} <= set(built.namelist())


def test_installed_package_can_init_a_swarm(wheel: Path, tmp_path: Path) -> None:
    place = tmp_path / "environment"
    venv.create(place, symlinks=True)
    pip = [sys.executable, "-m", "pip", "--python", str(place), "install"]
    subprocess.run([*pip, "--quiet", "--no-deps", "--no-index", "--no-compile", wheel], check=True)
    # Its dependencies are those of the tests: a path file of ours names them, and theirs, which name the checkout, are
    # not read.
    (site,) = place.glob("lib/python*/site-packages")
    (site / "dependencies.pth").write_text(f"{sysconfig.get_path('purelib')}\n")

    block = LoopbackBlock()
    state = Path(os.environ["TMPDIR"]) / "installed"
    environ = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    environ["SWARMPY_STATE_DIR"] = str(state)
    daemon = [str(place / "bin" / "swarmpyd"), "--addr", block.address(1), *STOP_TASKS]

    def said(*words: str) -> str:
        command = [str(place / "bin" / "swarmpy"), *words]
        done = subprocess.run(
            command, env=environ, cwd=tmp_path, capture_output=True, text=True, timeout=COMMAND_S, check=False
        )
        return done.stdout if done.returncode == 0 else ""

    with (tmp_path / "log").open("wb") as log, subprocess.Popen(daemon, env=environ, cwd=tmp_path, stderr=log) as node:
        try:
            blocking_until(lambda: said("info"), what="the node answers")
            assert "is now a manager" in said("swarm", "init")
            assert "Leader" in said("node", "ls")
            assert str(place).encode() in Path(f"/proc/{node.pid}/cmdline").read_bytes()
        finally:
            node.terminate()
            node.wait(COMMAND_S)
            block.close()
