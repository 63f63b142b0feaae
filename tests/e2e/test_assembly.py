"""Assembling archives from tiny packages, which a local server offers in place of conda-forge and PyPI."""

from __future__ import annotations

import asyncio
import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
import threading
import zipfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from swarmpy import __version__
from swarmpy.errors import Code, SwarmError
from swarmpy.provision.archive import Manifest
from swarmpy.provision.assembly.assembler import Assembler
from swarmpy.provision.assembly.contents import INTERPRETER, SITE_PACKAGES, STDLIB, UNCOMPILED, UNIT
from swarmpy.provision.assembly.lock import PYTHON, ArchiveParts, Part
from tests.support.ports import free_port
from tests.support.sshd import write_script

pytestmark = pytest.mark.e2e

PLACEHOLDER = "/build/" + "placeholder_" * 5
CONDA_PACKAGE = "python-3.13.0-0.tar.bz2"
WHEEL = "tiny-1.0-cp313-cp313-manylinux_2_28_aarch64.whl"
EITHER_SOURCE = pytest.mark.parametrize("file_name", [CONDA_PACKAGE, WHEEL])


def conda_package() -> bytes:
    interpreter = f"bin/python{PYTHON}"
    files = {
        interpreter: b"\x7fELF\0GLIBC_2.28\0" + PLACEHOLDER.encode() + b"/ssl\0end",
        "lib/libz.so.1.3": b"zlib",
        f"lib/python{PYTHON}/os.py": b"",
        f"lib/python{PYTHON}/test/test_os.py": b"",
        "include/Python.h": b"",
    }
    relocation = {"prefix_placeholder": PLACEHOLDER, "file_mode": "binary"}
    paths = [{"_path": name, **(relocation if name == interpreter else {})} for name in files]
    files |= {"info/paths.json": json.dumps({"paths": paths}).encode(), "info/licenses/LICENSE": b"PSF"}
    with io.BytesIO() as out:
        with tarfile.open(fileobj=out, mode="w:bz2") as package:
            for name, data in files.items():
                member = tarfile.TarInfo(name)
                member.size = len(data)
                package.addfile(member, io.BytesIO(data))
            link = tarfile.TarInfo("lib/libz.so.1")
            link.type, link.linkname = tarfile.SYMTYPE, "libz.so.1.3"
            package.addfile(link)
        return out.getvalue()


def wheel() -> bytes:
    files = {
        "tiny/a.py": "lower = 1",
        "tiny/A.py": "upper = 1",
        "tiny-1.0.data/platlib/tiny/b.py": "",
        "tiny-1.0.data/scripts/tiny": "",
        "tiny-1.0.dist-info/METADATA": "Metadata-Version: 2.1\nName: tiny\nVersion: 1.0\n",
        "tiny-1.0.dist-info/WHEEL": "Wheel-Version: 1.0\n",
        "tiny-1.0.dist-info/licenses/LICENSE": "MIT",
    }
    with io.BytesIO() as out:
        with zipfile.ZipFile(out, "w") as package:
            for name, text in files.items():
                package.writestr(name, text)
        return out.getvalue()


class MirrorHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        name = self.path.rpartition("/")[2]
        data = self.server.files.get(name) if name else f'<a href="/{WHEEL}">{WHEEL}</a>'.encode()
        self.server.requests.append(name)
        if data is None:
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("Content-Type", "application/octet-stream" if name else "text/html")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data[: len(data) // 2] if name in self.server.cut_off else data)

    def log_message(self, *_):
        pass


class Laptop:
    """A user's machine with a tiny `swarmpy` package, whose conda and pip settings name only the local mirror."""

    def __init__(self, directory, mirror):
        self.mirror, self.output = mirror, []
        self.package, self.cache = directory / "swarmpy", directory / "cache/swarmpy/archives"
        (self.package / "provision").mkdir(parents=True)
        (self.package / "provision" / UNIT).write_text("[Unit]")
        (self.package / "__init__.py").write_text("")
        url = f"http://127.0.0.1:{mirror.server_port}"
        self.environ = {
            "HOME": str(directory),
            "XDG_CACHE_HOME": str(directory / "cache"),
            "CONDA_CHANNEL_ALIAS": url,
            "PIP_CONFIG_FILE": os.devnull,
            "PIP_INDEX_URL": url,
            "PIP_RETRIES": "1",
        }
        python, tiny = (
            Part(name, "1.0", file_name, hashlib.sha256(data).hexdigest(), len(data))
            for name, (file_name, data) in zip(("python", "tiny"), mirror.files.items(), strict=True)
        )
        self.lock = {"aarch64": ArchiveParts("linux-aarch64", (python,), (tiny,))}

    def assemble(self, architecture="aarch64"):
        assembler = Assembler(self.environ, self.output.append, lock=self.lock, package=self.package)
        return assembler.archive(architecture)

    async def failure(self, code, architecture="aarch64"):
        with pytest.raises(SwarmError) as caught:
            await self.assemble(architecture)
        assert caught.value.code is code, caught.value
        assert [*self.cache.glob("partial-*"), *self.cache.glob("swarmpy-*")] == []
        return caught.value.message


@pytest.fixture
def laptop(tmp_path):
    with ThreadingHTTPServer(("127.0.0.1", 0), MirrorHandler) as mirror:
        mirror.files, mirror.cut_off, mirror.requests = {CONDA_PACKAGE: conda_package(), WHEEL: wheel()}, set(), []
        threading.Thread(target=mirror.serve_forever, args=(0.01,)).start()
        yield Laptop(tmp_path, mirror)
        mirror.shutdown()


def unpack(archive, directory):
    directory.mkdir()
    subprocess.run(["tar", "-xzf", archive.path, "-C", directory, "--strip-components=1"], check=True)
    return directory


async def test_an_archive_has_only_what_a_server_needs(laptop, tmp_path):
    for name in ("compiled.cpython-314-darwin.so", ".DS_Store", "__pycache__/x.cpython-314.pyc"):
        write_script(laptop.package / name, "")
    archive = await laptop.assemble()
    release = unpack(archive, tmp_path / "release")
    assert archive.manifest == Manifest(__version__, "aarch64", "2.28")
    names = {str(path.relative_to(release)) for path in release.rglob("*") if not path.is_dir()}
    assert {name for name in names if ".dist-info" not in name and "licenses/swarmpy/" not in name} == {
        *("release.json", UNIT, UNCOMPILED, "bin/swarmpy", "bin/swarmpyd", INTERPRETER, f"{STDLIB}/os.py"),
        *("python/lib/libz.so.1", "python/lib/libz.so.1.3", "licenses/python-1.0/LICENSE", "licenses/tiny-1.0/LICENSE"),
        *(f"{SITE_PACKAGES}/tiny/{name}.py" for name in "aAb"),
        *(f"{SITE_PACKAGES}/swarmpy/{name}" for name in ("__init__.py", f"provision/{UNIT}")),
    }
    assert (release / "python/lib/libz.so.1").readlink() == Path("libz.so.1.3")
    path = b"/opt/swarmpy/unused/ssl".ljust(len(f"{PLACEHOLDER}/ssl"), b"\0")
    assert (release / INTERPRETER).read_bytes().endswith(path + b"\0end")
    assert os.access(release / INTERPRETER, os.X_OK)
    assert any("has no restic" in line for line in laptop.output)
    assert any("no terminal" in line for line in laptop.output)


async def test_the_first_program_that_starts_compiles_the_bytecode(laptop, tmp_path):
    release = unpack(await laptop.assemble(), tmp_path / "release")
    write_script(release / INTERPRETER, f'case "$*" in *compileall*) exec {sys.executable} "$@" ;; esac; echo started')

    def start():
        return subprocess.run([release / "bin/swarmpyd"], capture_output=True, text=True, check=True)

    assert (start().stdout, len(list(release.glob(f"{SITE_PACKAGES}/tiny/__pycache__/*")))) == ("started\n", 3)
    (bytecode,) = release.glob(f"{STDLIB}/__pycache__/os.*")
    bytecode.unlink()
    assert (start().stderr, bytecode.exists()) == ("", False)


async def test_the_cache_is_used_until_the_code_changes_and_survives_damage(laptop):
    first, concurrent = await asyncio.gather(laptop.assemble(), laptop.assemble())
    laptop.mirror.requests.clear()
    laptop.output.clear()
    assert await laptop.assemble() == first == concurrent
    assert not any("Assembling" in line for line in laptop.output)

    (laptop.package / "__init__.py").write_text("edited = True")
    assert (await laptop.assemble()).sha256 != first.sha256
    assert laptop.mirror.requests == []

    (laptop.package / "__init__.py").write_text("")
    for path in (first.path, *laptop.cache.glob(f"*{CONDA_PACKAGE}")):
        path.write_bytes(path.read_bytes()[:-10])
    assert await laptop.assemble() == first  # the same bytes, so an upgrade can be resumed with them
    assert laptop.mirror.requests == [CONDA_PACKAGE]


@pytest.mark.parametrize("variable", ["CONDA_CHANNEL_ALIAS", "PIP_INDEX_URL"])
async def test_no_network(laptop, variable):
    laptop.environ[variable] = f"http://user:hunter2@127.0.0.1:{free_port()}"
    message = await laptop.failure(Code.UNAVAILABLE)
    assert ("cannot download" in message, variable in message, "hunter2" in message) == (True, True, False)
    assert "onnect" in message


async def test_the_mirror_in_condarc_lacks_a_package(laptop, tmp_path):
    (tmp_path / ".condarc").write_text(f"channel_alias: {laptop.environ.pop('CONDA_CHANNEL_ALIAS')}\n")
    del laptop.mirror.files[CONDA_PACKAGE]
    assert f"{CONDA_PACKAGE} from 127.0.0.1 (HTTP status 404)" in await laptop.failure(Code.UNAVAILABLE)


async def test_a_mirror_that_is_not_a_url(laptop):
    laptop.environ["CONDA_CHANNEL_ALIAS"] = "not a URL"
    assert "is not a URL" in await laptop.failure(Code.INVALID_ARGUMENT)


@EITHER_SOURCE
async def test_a_wrong_checksum(laptop, file_name):
    laptop.mirror.files[file_name] += b"\0"
    assert f"{file_name} does not have its pinned checksum" in await laptop.failure(Code.CORRUPT)
    assert list(laptop.cache.glob(f"*{file_name}")) == []


@EITHER_SOURCE
async def test_an_interrupted_download_is_repeated_by_the_next_run(laptop, file_name):
    laptop.mirror.cut_off.add(file_name)
    message = await laptop.failure(Code.UNAVAILABLE)
    assert ("was interrupted" in message, "run the command again" in message) == (True, True)
    laptop.mirror.cut_off.clear()
    await laptop.assemble()
    assert laptop.mirror.requests.count(CONDA_PACKAGE) == (2 if file_name == CONDA_PACKAGE else 1)


async def test_an_unsupported_architecture(laptop):
    assert "armv7l, only for aarch64" in await laptop.failure(Code.NOT_SUPPORTED, "armv7l")
    assert laptop.mirror.requests == []


async def test_a_cache_directory_that_cannot_be_created(laptop, tmp_path):
    (tmp_path / "cache").touch()
    assert "XDG_CACHE_HOME" in await laptop.failure(Code.FAILED_PRECONDITION)


@pytest.fixture
def small_cache(tmp_path):
    """A cache with space for the two packages, and not for the archive."""
    (tmp_path / "cache").mkdir()
    size_bytes = 2 * os.sysconf("SC_PAGE_SIZE")
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "cache", tmp_path / "cache"], check=True)
    yield
    subprocess.run(["umount", "--lazy", tmp_path / "cache"], check=True)


@pytest.mark.needs("root")
@pytest.mark.usefixtures("small_cache")
async def test_a_full_cache_directory(laptop):
    message = await laptop.failure(Code.FAILED_PRECONDITION)
    assert (f"{laptop.cache} (No space left on device)" in message, "free some space" in message) == (True, True)
