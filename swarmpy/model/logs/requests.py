"""The requests to routes that nodes keep in their logs."""

from typing import Final

SLOW_REQUEST_S: Final = 1.0
"""A request is slow if its response's headers take at least this long."""
