"""Pull progress for a container's missing image. It goes to stderr because stdout carries the container's output."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.cli.image.layers import LayerProgressPrinter
from swarmpy.cli.session import Session
from swarmpy.docker.layer_stages import PULL

if TYPE_CHECKING:
    from swarmpy.client.containers import PullStep


class ImplicitPullPrinter:
    """Progress callback that prints each step of an image pull."""

    def __init__(self, session: Session, image: str) -> None:
        self._session = session
        self._image = image
        self._layers = LayerProgressPrinter(session.err, PULL, live=session.terminal and session.err.isatty())
        self._begun = False

    def __call__(self, step: PullStep) -> None:
        is_over = step.stage == "done" and not step.digest
        if not self._begun:
            if is_over:
                return  # the image was already present
            self._begun = True
            self._session.warn(f"Unable to find image '{self._image}' locally")
        if is_over:
            self._session.warn(f"Status: Downloaded newer image for {self._image}")
        else:
            self._layers(step)
