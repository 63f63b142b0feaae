"""The outcome that `deploy_stack` returns."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class DeploySummary:
    """The outcome of a deploy that has not failed. Services have their full names, such as `shop_web`.

    Attributes:
        is_complete: the deploy has succeeded. It is false with `detach`, and while an update waits to be promoted or
            resumed. The lists then say what was submitted.
        updated: the services that were changed, or whose failed update or job was tried again.
        removed: the services that `prune` removed.
        urls: the addresses of the routes or, if there are none, of the published ports. Empty unless `is_complete`.
    """

    stack: str
    is_complete: bool
    created: tuple[str, ...] = ()
    updated: tuple[str, ...] = ()
    unchanged: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    urls: tuple[str, ...] = ()
