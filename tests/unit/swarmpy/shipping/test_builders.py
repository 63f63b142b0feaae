"""The files that builders are given."""

from __future__ import annotations

from pathlib import Path

from swarmpy.registry.platforms import host_platform
from swarmpy.shipping.builders import BuildRequest, write_dockerfile
from swarmpy.stack.builds import ComposeBuild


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
