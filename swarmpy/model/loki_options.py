"""Public names kept for compatibility; see `swarmpy.model.logs.receivers`."""

from swarmpy.model.logs.receivers import LokiAddress

__all__ = ["LokiAddress"]
