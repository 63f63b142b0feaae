"""The `--builder` option, for commands that build or read images on the client's machine."""

from __future__ import annotations

from typing import Final

import click

builder_option: Final = click.option(
    "--builder",
    type=click.Choice(["docker", "buildah", "podman"]),
    help="The program that builds and stores images here (default: $SWARMPY_BUILDER, or the first that works).",
)
