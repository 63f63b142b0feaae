"""The former name of `ProgressTracker`."""

from swarmpy.client.tracker import ProgressTracker as Convergence

__all__ = ["Convergence"]
