"""The buildah commands that a build runs."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarmpy.daemon.node_address import primary_address
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.image_build.base_images import with_full_history
from swarmpy.image_build.builder import BuildSpec, build
from swarmpy.model.spec.image import ImageLayer
from swarmpy.registry.manifests import DOCKER_LAYER_GZIP, OCI_LAYER_GZIP, digest_of
from swarmpy.registry.platforms import host_platform
from tests.support.buildah import export_output
from tests.support.images import Entry, tar_bytes

BASE_LAYER, NEW_LAYER = b"base layer", b"new layer"
CONFIG = b'{"config": {}}'
ID = digest_of(CONFIG).removeprefix("sha256:")
HOST = str(host_platform())
BOX = "docker.io/library/box:latest"


class Program:
    """A buildah that builds at once, and records its arguments and the files that they name."""

    def __init__(self):
        self.asked = ()
        self.tagged = []
        self.ignored = ""
        self.dockerfile = ""

    async def capture(self, *words):
        if words[0] == "tag":
            self.tagged.append(words[-1])
        return export_output(words, (BASE_LAYER, NEW_LAYER)) or ""

    async def run(self, *words):
        self.asked = words
        self.dockerfile = _read(words[words.index("--file") + 1]) if "--file" in words else ""
        self.ignored = "".join(_read(word.partition("=")[2]) for word in words if word.startswith("--ignorefile="))
        _write(words[words.index("--iidfile") + 1], f"sha256:{ID}")


def _write(path, text):
    Path(path).write_text(text)


def _read(path):
    return Path(path).read_text()


class Images:
    """A node that has `box` for its own platform."""

    def __init__(self, layers=(), *, has_layers=True):
        self.layers = layers
        self.has_layers = has_layers
        self.archive = b""
        self.here = {(BOX, HOST), ("built", HOST)}
        self.pulled = []
        self.saved = []

    async def get(self, name, *, platform=""):
        if (name, platform or HOST) not in self.here:
            raise not_found(name)
        return SimpleNamespace(image=SimpleNamespace(id=f"sha256:{ID}"), config=CONFIG, layers=self.layers)

    async def resolve(self, name, *, auth):
        return f"{name}@digest"

    async def pull(self, name, *, platform, auth):
        self.pulled.append((name, platform))
        self.here.add((name, platform))

    async def save(self, names, *, platform):
        self.saved += [(name, platform) for name in names]
        yield tar_bytes([Entry("manifest.json", b'[{"Layers": []}]')])

    async def load(self, pieces, **_):
        self.archive = b"".join([piece async for piece in pieces])
        if not self.has_layers and BASE_LAYER not in self.archive:
            raise SwarmError(Code.CORRUPT, "the archive is incomplete")
        return ["built"]


async def built(context, dockerfile, images=None, **recipe):
    (context / "Dockerfile").write_text(dockerfile)
    program, images = Program(), images or Images()

    async def anonymous(_image): ...

    client = SimpleNamespace(images=images)
    assert await build(client, program, BuildSpec(context, **recipe), anonymous, context) == f"sha256:{ID}"
    return program, images


async def test_local_base_is_provided_by_full_name_without_a_pull(tmp_path):
    program, images = await built(tmp_path, "FROM box\n", platform=HOST)
    assert (images.pulled, images.saved, program.tagged) == ([], [(BOX, HOST)], [BOX])
    assert "--pull=never" in program.asked and "--platform" not in program.asked


def stored_base(media_type=DOCKER_LAYER_GZIP):
    return (ImageLayer(digest_of(BASE_LAYER), "sha256:compressed", stored_bytes=7, media_type=media_type),)


async def test_only_the_layers_that_the_node_lacks_are_sent(tmp_path):
    _, images = await built(tmp_path, "FROM box\n", Images(stored_base()))
    assert NEW_LAYER in images.archive and BASE_LAYER not in images.archive
    assert f'{{"mediaType":"{OCI_LAYER_GZIP}","digest":"sha256:compressed","size":7}}'.encode() in images.archive


@pytest.mark.parametrize("layers", [stored_base(), stored_base("")], ids=["base removed meanwhile", "older node"])
async def test_all_layers_are_sent_if_the_base_cannot_be_reused(tmp_path, layers):
    _, images = await built(tmp_path, "FROM box\n", Images(layers, has_layers=False))
    assert NEW_LAYER in images.archive and BASE_LAYER in images.archive


@pytest.mark.parametrize(
    ("mount", "follows_others"),
    [
        ("type=bind,source=src/lock,target=/lock", False),
        ("src=/src,target=/src", False),
        ("from=extra,source=lock,target=/lock", False),
        ("source=$NAME,target=/lock", True),
        ("target=.", True),
        ("from=First,source=/out,target=/out", True),
    ],
)
async def test_a_step_is_not_cached_after_a_file_that_it_mounts_changes(tmp_path, mount, follows_others):
    context = tmp_path / "context"
    (context / "src").mkdir(parents=True)
    (context / "Dockerfile").write_text(f"FROM box AS first\nFROM box\nRUN --mount={mount} \\\n  make\n")

    async def cache_key():
        program, spec = Program(), BuildSpec(context, contexts={"extra": str(context / "src")})
        await build(SimpleNamespace(images=Images()), program, spec, None, tmp_path)
        return program.dockerfile.split("\n")[2]

    (context / "src/lock").write_text("1")
    first = await cache_key()
    assert first.startswith("ARG ") and await cache_key() == first
    (context / "other").touch()
    second = await cache_key()
    assert (second != first) == follows_others
    (context / "src/lock").write_text("22")
    assert await cache_key() != second


class OldProgram(Program):
    """A buildah of some version, whose images have the working directory /base."""

    def __init__(self, version):
        super().__init__()
        self.version = version

    async def capture(self, *words):
        if words == ("--version",):
            return f"buildah version {self.version} (image-spec 1.1.0-rc2, runtime-spec 1.0.2-dev)"
        if words[0] == "inspect" and words[-1] == "box":
            return json.dumps({"Config": json.dumps({"config": {"WorkingDir": "/base"}})})
        return await super().capture(*words)


@pytest.mark.parametrize(("version", "target"), [("1.28.2", "/base/lock"), ("1.43.0", "lock")])
async def test_only_an_old_buildah_gets_absolute_mount_targets(tmp_path, version, target):
    unused = "FROM missing\nRUN --mount=target=x a\n"
    (tmp_path / "Dockerfile").write_text(f"{unused}FROM box AS a\nFROM a\nRUN --mount=type=bind,target=lock make\n")
    program = OldProgram(version)
    await build(SimpleNamespace(images=Images()), program, BuildSpec(tmp_path), None, tmp_path)
    assert program.dockerfile.endswith(f"\nRUN --mount=type=bind,target={target} make\n")


class InterruptedProgram(Program):
    """A buildah that leaves a container, next to one of another build and one that vanishes."""

    def __init__(self, error):
        super().__init__()
        self.error = error
        self.containers = {"other": "--device=/dev/null:/dev/.swarmpy-build-0"}

    async def run(self, *words):
        self.containers["own"] = " ".join(words)
        raise self.error

    async def capture(self, *words):
        if words[0] == "containers":
            return "\n".join(("vanished", *self.containers))
        if words[-1] not in self.containers:
            raise not_found(words[-1])
        return self.containers.pop(words[-1]) if words[0] == "rm" else self.containers[words[-1]]


@pytest.mark.parametrize("error", [asyncio.CancelledError(), SwarmError(Code.FAILED_PRECONDITION, "killed")])
async def test_an_interrupted_build_removes_only_its_own_containers(tmp_path, error):
    (tmp_path / "Dockerfile").write_text("FROM scratch\n")
    program = InterruptedProgram(error)
    with pytest.raises(type(error)):
        await build(SimpleNamespace(images=Images()), program, BuildSpec(tmp_path), None, tmp_path)
    assert list(program.containers) == ["other"]


async def test_refresh_pulls_a_local_base(tmp_path):
    _, images = await built(tmp_path, "FROM box\n", refresh=True)
    assert images.pulled == [(BOX, HOST)]


async def test_buildah_pulls_unresolved_base_images(tmp_path):
    program, _ = await built(tmp_path, "FROM box${A:+:1}\n")
    assert "--pull=missing" in program.asked


async def test_a_base_of_another_platform_does_not_replace_the_local_tag(tmp_path):
    dockerfile = "FROM --platform=$BUILDPLATFORM box AS b\nFROM box\nCOPY --from=b /x /\n"
    program, images = await built(tmp_path, dockerfile, platform="wasm")
    assert images.pulled == [(f"{BOX}@digest", "linux/wasm")]
    assert images.saved == [(f"{BOX}@digest", "linux/wasm"), (BOX, HOST)]
    assert program.tagged[0] == BOX != program.tagged[1]
    assert program.asked[program.asked.index("--platform") + 1] == "linux/wasm"


async def test_multi_platform_build_is_rejected(tmp_path):
    with pytest.raises(SwarmError, match="several platforms"):
        await built(tmp_path, "FROM box\n", platform="arm64,amd64")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
async def test_ignore_patterns_are_normalized(tmp_path, encoding):
    (tmp_path / ".dockerignore").write_text("d\n! d/b\n!/d/c\n", encoding)
    program, _ = await built(tmp_path, "FROM scratch\n")
    assert program.ignored == "d\n!d/b\n!d/c"


async def test_host_gateway_resolves_to_the_node_address(tmp_path):
    options = ["--add-host=node:host-gateway", "--add-host=host-gateway:10.0.0.1"]
    program, _ = await built(tmp_path, "FROM scratch\n", options=options)
    assert {f"--add-host=node:{primary_address()}", "--add-host=host-gateway:10.0.0.1"} <= set(program.asked)


@pytest.mark.parametrize("history", [None, [], [{}], [{}, {"empty_layer": True}, {}], [{}, {}, {}]])
def test_history_gets_one_entry_for_each_layer(history):
    config = json.loads(with_full_history(json.dumps({"history": history}).encode(), 2))
    assert [entry.get("empty_layer", False) for entry in config["history"]].count(False) == 2
