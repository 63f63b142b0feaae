"""Public names kept for compatibility; see `swarmpy.model.required_capabilities`."""

from swarmpy.model.required_capabilities import Permission

__all__ = ["Permission"]
