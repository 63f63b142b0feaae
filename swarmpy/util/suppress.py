"""A context manager that ignores the errors with certain codes."""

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
