"""A cache of Compose's results, which do not depend on swarmpy's code."""

from __future__ import annotations

import hashlib
import json
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from scripts.apps.images import DATA, IMAGES
from scripts.apps.layers import CACHE, layer_file
from scripts.apps.projects import Project
from scripts.apps.registry import read_tree
from scripts.apps.verdict import Results, is_valid_reference
from tests.support.needs import locate

_DIRECTORY: Final = CACHE / "compose"
_MODULES: Final = ("deployment", "engines", "events", "images", "probes", "registry")
"""The modules that decide what Compose does, and what is checked."""


class References:
    """Compose's cached results for one sequence of events. A changed project, image, check or Docker voids them."""

    def __init__(self, events: Sequence[str]) -> None:
        self._events = events
        self._inputs = (
            list(events),
            [Path(__file__).with_stem(name).read_bytes() for name in _MODULES],
            [layer_file(image.layer).name for image in IMAGES],
            read_tree(DATA / "images"),
            [Path(str(locate(name))).stat().st_mtime for name in ("dockerd", "docker-compose")],
        )

    def load(self, projects: Sequence[Project]) -> Results:
        paths = {project.name: self._path(project) for project in projects}
        return {name: json.loads(path.read_text()) for name, path in paths.items() if path.exists()}

    def save(self, projects: Sequence[Project], results: Results) -> None:
        """Store the results of the projects that have served after every event."""
        _DIRECTORY.mkdir(exist_ok=True)
        for project in projects:
            checks = results.get(project.name, {})
            if all(is_valid_reference(checks.get(event)) for event in self._events):
                with tempfile.NamedTemporaryFile("w", dir=_DIRECTORY, delete=False) as file:
                    json.dump(checks, file, indent=1)
                Path(file.name).rename(self._path(project))

    def _path(self, project: Project) -> Path:
        inputs = repr((self._inputs, project, read_tree(project.source)))
        return _DIRECTORY / f"{project.name}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}.json"
