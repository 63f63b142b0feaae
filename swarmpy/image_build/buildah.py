"""The installed buildah, with the environment that it needs."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmpy.errors import precondition
from swarmpy.image_build.program import OutputCallback as OutputCallback
from swarmpy.image_build.program import Program
from swarmpy.model.cluster.node import RUNC

_GO_GC_PERCENT: Final = "400"
"""buildah keeps little in memory but allocates buffers for each file, so with Go's default it collects constantly."""


class Buildah(Program):
    def __init__(self, environ: Mapping[str, str], on_output: OutputCallback | None = None) -> None:
        """Find buildah in the PATH of `environ`.

        Raises:
            SwarmError: FAILED_PRECONDITION, it is not installed.
        """
        path = shutil.which("buildah", path=environ.get("PATH"))
        if path is None:
            raise precondition("images are built by buildah, which is not installed: apt-get install buildah")
        own = _without_missing_logins(environ)
        own.setdefault("GOGC", _GO_GC_PERCENT)
        if runc := shutil.which(RUNC, path=environ.get("PATH")):
            # buildah prefers crun if it is installed, even where crun does not support the machine's cgroups.
            own.setdefault("BUILDAH_RUNTIME", runc)
        super().__init__(path, own, on_output)


def _without_missing_logins(environ: Mapping[str, str]) -> dict[str, str]:
    """Drop DOCKER_CONFIG from the environment if it has no `config.json`, because buildah would fail on that."""
    directory = environ.get("DOCKER_CONFIG")
    is_missing = directory and not Path(directory, "config.json").exists()
    return {name: value for name, value in environ.items() if not (is_missing and name == "DOCKER_CONFIG")}
