"""The verdict on a new version's error rate and latency, compared with those of the stable version."""

import enum

from swarmpy.model.base import Model


class AnalysisVerdict(enum.IntEnum):
    """The result of a rollout analysis so far. Only FAILED is final: the analysis runs until the update ends."""

    PENDING = 0
    PASSED = 1
    TOO_LITTLE_TRAFFIC = 2
    FAILED = 3

    @property
    def allows_rollout(self) -> bool:
        """Whether the update may continue. With too little traffic, it relies on health checks."""
        return self in (AnalysisVerdict.PASSED, AnalysisVerdict.TOO_LITTLE_TRAFFIC)


class Analysis(Model, frozen=True):
    """The verdict on version `spec_version` of a service. `message` quotes the numbers at `decided_at`, a Unix time."""

    spec_version: int
    verdict: AnalysisVerdict = AnalysisVerdict.PENDING
    message: str = ""
    decided_at: float = 0.0
