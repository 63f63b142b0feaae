"""Docker's progress labels for the layers of a pull or push."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from swarmpy.model.spec.image import PullStep

PULL_LABELS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "exists": "Already exists",
        "waiting": "Waiting",
        "fetching": "Downloading",
        "fetched": "Download complete",
        "unpacking": "Extracting",
        "done": "Pull complete",
    }
)
PUSH_LABELS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "exists": "Layer already exists",
        "waiting": "Waiting",
        "fetching": "Pushing",
        "fetched": "Pushed",
        "done": "Pushed",
    }
)
_TRANSFER_STAGES: Final = frozenset({"fetched", "unpacking"})


class LayerProgressTracker:
    """Derives each layer's stage from the progress steps of one pull or push."""

    def __init__(self, labels: Mapping[str, str]) -> None:
        self.labels = labels
        self._transferred: set[str] = set()

    def stage_for(self, step: PullStep) -> str:
        """Return the stage to show for a step, or an empty string if the step is not about a layer."""
        if not step.digest or step.stage not in self.labels:
            return ""
        if step.stage in _TRANSFER_STAGES:
            self._transferred.add(step.digest)
        elif step.stage == "done" and self.labels is PULL_LABELS and step.digest not in self._transferred:
            return "exists"  # already unpacked, so nothing was downloaded
        return step.stage
