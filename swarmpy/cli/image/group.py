"""The `swarmpy image` command group."""

from __future__ import annotations

from typing import Final

import click

from swarmpy.cli.lazy import LazyCommandEntry, LazyGroup

_HERE: Final = "swarmpy.cli.image"
COMMANDS: Final = {
    "build": LazyCommandEntry(f"{_HERE}.build:build", "Build an image from a Dockerfile, by buildah"),
    "history": LazyCommandEntry(f"{_HERE}.inspect:history", "Show the steps that made an image"),
    "import": LazyCommandEntry(f"{_HERE}.archive:import_", "Import the images of an archive"),
    "inspect": LazyCommandEntry(f"{_HERE}.inspect:inspect", "Show images in detail"),
    "ls": LazyCommandEntry(f"{_HERE}.ls:ls", "List images"),
    "prune": LazyCommandEntry(f"{_HERE}.change:prune", "Remove images that nothing uses"),
    "pull": LazyCommandEntry(f"{_HERE}.transfer:pull", "Pull an image from its registry"),
    "push": LazyCommandEntry(f"{_HERE}.transfer:push", "Push an image to its registry"),
    "rm": LazyCommandEntry(f"{_HERE}.change:rm", "Remove images"),
    "save": LazyCommandEntry(f"{_HERE}.archive:save", "Write images to an archive"),
    "tag": LazyCommandEntry(f"{_HERE}.change:tag", "Give an image another name"),
}


@click.group(cls=LazyGroup, entries=COMMANDS, aliases={"load": COMMANDS["import"]})
def image() -> None:
    """Manage the images of this node."""
