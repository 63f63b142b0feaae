"""A context manager that ignores the errors with certain codes.

It is not part of `swarmpy.errors`, because a process of release 0.6.0 keeps its old `swarmpy.errors` in memory. After
an upgrade, that process may import new modules that need `suppress_code`.
"""

from __future__ import annotations

from swarmpy.errors import Code, SwarmError


class suppress_code:  # noqa: N801  # named like `contextlib.suppress`
    """Ends a block without an error if it raises a `SwarmError` with one of `codes`. Other exceptions propagate."""

    def __init__(self, *codes: Code) -> None:
        self._codes = codes

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        return isinstance(error, SwarmError) and error.code in self._codes
