"""The files that builders are given, and the images that they find."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path

import pytest

from swarmpy.compose.builds import ComposeBuild
from swarmpy.deploy.packing.builders import BuildRequest, write_dockerfile
from swarmpy.deploy.packing.docker import DockerBuilder
from swarmpy.errors import precondition
from swarmpy.registry.platforms import host_platform, parse_platform
from tests.support.images import Entry, ImageBuilder, tar_bytes, write_docker_tar


def test_a_linked_dockerfile_is_copied_with_the_ignore_file_of_the_link(tmp_path):
    context, private = tmp_path / "app", tmp_path / "private"
    context.mkdir()
    private.mkdir()
    (tmp_path / "shared").write_text("FROM box")
    (context / "Dockerfile").symlink_to("../shared")
    (context / "Dockerfile.dockerignore").write_text(".env")
    path = Path(write_dockerfile(BuildRequest(ComposeBuild(str(context)), host_platform(), "tag", {}, private)))
    assert not path.is_symlink() and path.read_text() == "FROM box"
    assert Path(f"{path}.dockerignore").read_text() == ".env"


class DockerOnArm:
    """Docker 29 with the containerd store, which has pulled `web` for its own platform only."""

    async def capture(self, *arguments):
        image = {"Id": "sha256:3f2a", "RepoTags": ["other:latest", "web:latest"], "Architecture": "", "RootFS": {}}
        if "--platform=linux/amd64" not in arguments:
            image |= {"Os": "linux", "Architecture": "arm64", "RootFS": {"Layers": ["sha256:1"]}}
        return json.dumps([image])


async def test_a_platform_that_was_never_pulled_is_not_found():
    amd64, arm64 = map(parse_platform, ("amd64", "arm64"))
    for platforms in ([amd64], [amd64, arm64]):
        assert [one.config.platform for one in await DockerBuilder(DockerOnArm()).find("web", platforms)] == [arm64]


async def test_an_image_is_exported_by_its_full_tag():
    builder = DockerBuilder(DockerOnArm())
    assert [(await builder.find(name, []))[0].id for name in ("web", "3f2a")] == ["web:latest", "3f2a"]


class LocalDocker:
    """A daemon with an image of two layers. Its pushes fail, as do its first saves."""

    LAYERS = ([Entry("a", b"1")], [Entry("b", b"2")])

    def __init__(self, failing_saves=0, **details):
        self.failing_saves, self.details, self.exports = failing_saves, details, []

    async def capture(self, command, *arguments):
        if command in ("save", "push"):
            self.exports.append(command)
            if command == "push" or self.exports.count("save") <= self.failing_saves:
                raise precondition(f"docker {command} failed")
            builder = ImageBuilder(docker=True)
            for entries in self.LAYERS:
                builder.layer(entries, "none")
            write_docker_tar(Path(arguments[0].removeprefix("--output=")), {"web:latest": builder.build({})})
        if command == "context":
            return "unix:///run/docker.sock"
        diff_ids = [f"sha256:{hashlib.sha256(tar_bytes(entries)).hexdigest()}" for entries in self.LAYERS]
        image = {"Id": "3f2a", "RepoTags": ["web:latest"], "Architecture": "amd64", "RootFS": {"Layers": diff_ids}}
        return json.dumps([{**image, "Size": 2, **self.details}])


@pytest.mark.parametrize(
    ("options", "known_layers", "exports"),
    [
        ({}, 0, ["save"]),
        ({}, 1, ["push", "save"]),
        ({"Size": 1 << 60}, 0, ["push", "save"]),
        ({"Descriptor": {}}, 0, ["push", "save"]),
        ({"failing_saves": 1}, 0, ["save", "push", "save"]),
    ],
    ids=["new image", "change", "no space", "containerd store", "failed save"],
)
async def test_only_a_new_and_uncompressed_image_is_saved_first(tmp_path, options, known_layers, exports):
    builder = DockerBuilder(docker := LocalDocker(**options))
    (image,) = await builder.find("web", [])
    missing = set(image.config.diff_ids[known_layers:])
    layers = await builder.export(image, missing, tmp_path)
    assert (docker.exports, layers.keys()) == (exports, missing)
    assert set(filter(Path.is_file, tmp_path.rglob("*"))) == {layer.path for layer in layers.values()}
