"""Podman as a builder, against a script with the output of Podman 4.3."""

import pytest

from swarmpy.compose.builds import ComposeBuild
from swarmpy.deploy.packing.builders import BuildRequest
from swarmpy.deploy.uploads import choose_builder
from swarmpy.registry.platforms import Platform

PODMAN = """#!/bin/sh
case "$*" in
version) echo "Client:       Podman Engine" ;;
build*--format=docker*) for word; do case $word in --iidfile=*) echo sha256:abc > "${word#*=}" ;; esac; done ;;
"image inspect -- sha256:abc")
    echo '[{"Id": "abc", "Os": "linux", "Architecture": "arm64", "RootFS": {"Layers": ["sha256:1"]},
        "Config": {"Cmd": ["serve"]}, "Healthcheck": {"Test": ["CMD", "true"]}}]' ;;
*) exit 125 ;;
esac
"""


@pytest.mark.parametrize("name", ["podman", "docker"])
async def test_podman_is_found_under_either_name_and_keeps_the_health_check(tmp_path, name):
    (tmp_path / name).write_text(PODMAN)
    (tmp_path / name).chmod(0o755)
    builder = await choose_builder(None, {"PATH": str(tmp_path)}, None, None, None)
    build = ComposeBuild(context=str(tmp_path), dockerfile="Dockerfile")
    image = await builder.build(BuildRequest(build, Platform("linux", "arm64"), "localhost/web", {}, tmp_path))
    assert image.config.settings == {"Cmd": ["serve"], "Healthcheck": {"Test": ["CMD", "true"]}}
    assert image.config.diff_ids == ("sha256:1",)
    assert await builder.find("missing", []) == []
