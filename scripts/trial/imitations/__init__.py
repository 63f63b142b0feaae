"""Imitations of the official images on which examples/postgres-cluster and examples/notes build.

Like the official images, they are Debian 13 with a working apt, so the examples' own Dockerfiles run on them. They are
kept in a storage of buildah's in .cache/trial. The trial's hosts have no internet, so the examples are built once on
this machine, and the hosts' builds then find every step in the cache.
"""

from __future__ import annotations

import functools
import os
import re
import shutil
import ssl
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT
from scripts.trial.debian import CACHE, bootstrap

CLUSTER: Final = ROOT / "examples" / "postgres-cluster"
NOTES: Final = ROOT / "examples" / "notes"
POSTGRES_IMAGE: Final = "postgres:17"
CLUSTER_IMAGE: Final = "postgres-cluster:17"

_STORAGE_CONFIG: Final = CACHE / "storage.conf"
BUILD_ENVIRON: Final = {"CONTAINERS_STORAGE_CONF": str(_STORAGE_CONFIG)}
"""The environment in which buildah finds these images."""


@functools.cache
def build_all() -> None:
    """Build the imitations, and the examples on them."""
    context = CACHE / "imitations"
    shutil.copytree(Path(__file__).parent, context, dirs_exist_ok=True, ignore=shutil.ignore_patterns("__*"))
    (context / "debian.tar").unlink(missing_ok=True)
    (context / "debian.tar").hardlink_to(bootstrap("trixie", "apt", ("postgresql-17", "gosu", "ca-certificates")))
    shutil.copy(ssl.get_default_verify_paths().cafile, context / "ca-certificates.crt")
    _STORAGE_CONFIG.write_text(
        f'[storage]\ndriver = "overlay"\ngraphroot = "{CACHE}/images"\nrunroot = "{CACHE}/run"\n'
    )
    (etcd,) = re.findall(r"^FROM (\S+) AS etcd$", (CLUSTER / "Dockerfile").read_text(), re.MULTILINE)
    names = {"postgres": f"docker.io/library/{POSTGRES_IMAGE}", "python": "docker.io/library/python:3.13-slim"}
    for target, name in (names | {"etcd": etcd}).items():
        if not _buildah("images", "--quiet", f"--filter=reference={name}"):
            _build(context, name, f"--target={target}")
    _build(CLUSTER, CLUSTER_IMAGE, f"--build-arg=POSTGRES_IMAGE={POSTGRES_IMAGE}")
    _build(NOTES, "notes")


def build_version(version: str) -> str:
    """Build the imitation of another version of PostgreSQL, such as 18.1, and the cluster on it. Return its name."""
    name = f"docker.io/library/postgres:{version}"
    if not _buildah("images", "--quiet", f"--filter=reference={name}"):
        with tempfile.TemporaryDirectory() as directory:
            programs = Path(directory, "programs")
            options = (f"--prefix={programs}", "--relocate-prefix=/opt/postgresql", "--channel=conda-forge")
            subprocess.run(["micromamba", "create", "--quiet", "--yes", *options, f"postgresql={version}"], check=True)
            arguments = (f"--build-arg=MAJOR={version.partition('.')[0]}", f"--build-arg=VERSION={version}")
            _build(programs, name, f"--file={Path(__file__).with_name('other-version.Dockerfile')}", *arguments)
    _build(CLUSTER, f"postgres-cluster:{version}", f"--build-arg=POSTGRES_IMAGE=postgres:{version}")
    return f"postgres:{version}"


def write_archive(image: str, path: Path) -> None:
    """Write `POSTGRES_IMAGE` or `CLUSTER_IMAGE` to a file, for `swarmpy image import`."""
    build_all()
    _buildah("push", "--quiet", image, f"docker-archive:{path}:{image}")


def _build(context: Path, name: str, *options: str) -> None:
    print(f"Building {name}.", flush=True)
    _buildah(
        "build", "--layers", "--pull-never", "--network=host", "--format=docker", "-t", name, *options, str(context)
    )


def _buildah(*args: str) -> str:
    return subprocess.check_output(
        ["buildah", *args], env={**os.environ, **BUILD_ENVIRON, "BUILDAH_RUNTIME": "runc"}, text=True
    )
