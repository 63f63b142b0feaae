"""The lock file and the cache of assembled archives. `tests/e2e/test_assembly.py` assembles some."""

from __future__ import annotations

import os
import sys
import tomllib

import pytest

from scripts.cluster import ROOT
from scripts.lock import LIBRARIES, SUBDIRS, required_versions
from swarmpy.provision.assembly.cache import Cache
from swarmpy.provision.assembly.contents import PROGRAMS
from swarmpy.provision.assembly.lock import PYTHON, read_lock


@pytest.mark.parametrize("architecture", SUBDIRS)
def test_the_lock_matches_the_dependencies_and_their_constraints(architecture, tmp_path, monkeypatch):
    if sys.version_info >= (3, 14):  # servers need this package, which has no dependencies and cannot be installed here
        (tmp_path / "backports_zstd.dist-info").mkdir()
        (tmp_path / "backports_zstd.dist-info/METADATA").write_text("Name: backports.zstd\n")
        monkeypatch.syspath_prepend(tmp_path)
    parts = read_lock()[architecture]
    assert {part.name: part.version for part in parts.wheels} == required_versions(architecture), "run `make lock`"
    versions = {part.name: part.version for part in parts.conda}
    assert versions.keys() - {"restic"} == {"python", *LIBRARIES}
    assert versions["python"].startswith(f"{PYTHON}.")


def test_an_archive_has_the_programs_of_the_package():
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert {name: f"{module}:main" for name, module in PROGRAMS.items()} == scripts


def test_the_least_recently_used_files_leave_a_full_cache(tmp_path):
    cache = Cache(tmp_path, max_bytes=30)
    for time_s, name in enumerate(("used", "partial-of-a-killed-command", "unused")):
        (tmp_path / name).write_bytes(bytes(10))
        os.utime(tmp_path / name, (time_s, time_s))
    assert cache.find("used") == tmp_path / "used"
    with cache.create("new") as file:
        file.write(bytes(20))
        assert cache.find("new") is None
    assert {path.name for path in tmp_path.iterdir()} == {"used", "new"}
