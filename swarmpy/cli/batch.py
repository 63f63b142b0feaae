"""Helpers for commands that act on several objects, reporting each failure and continuing with the rest."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, TypeVar

from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.client import Client

T = TypeVar("T")


def collect_each(
    session: Session, refs: Sequence[str], get: Callable[[Client, str], Awaitable[T]], *, absent_is_fine: bool = False
) -> tuple[list[tuple[str, T]], int]:
    """Call `get` for each name or ID, printing errors. Return the successful (ref, result) pairs and the exit status.

    Args:
        absent_is_fine: print NOT_FOUND errors, but do not count them as failures.
    """
    return session.run(lambda client: collect_each_async(session, client, refs, get, absent_is_fine=absent_is_fine))


async def collect_each_async(
    session: Session,
    client: Client,
    refs: Sequence[str],
    get: Callable[[Client, str], Awaitable[T]],
    *,
    absent_is_fine: bool = False,
) -> tuple[list[tuple[str, T]], int]:
    """Await `get` for each name or ID, printing errors.

    Return the successful (ref, result) pairs and the exit status.
    """
    found, failed = [], 0
    for ref in refs:
        try:
            found.append((ref, await get(client, ref)))
        except SwarmError as error:
            failed = failed if absent_is_fine and error.code is Code.NOT_FOUND else 1
            session.warn(f"Error: {error.message}")
    return found, failed


def apply_to_each(
    session: Session,
    refs: Sequence[str],
    work: Callable[[Client, str], Awaitable[object]],
    *,
    absent_is_fine: bool = False,
) -> int:
    """Call `work` for each name or ID in order, printing the ref on success. Return the exit status."""

    async def apply_and_print(client: Client, ref: str) -> None:
        await work(client, ref)
        session.echo(ref)

    return collect_each(session, refs, apply_and_print, absent_is_fine=absent_is_fine)[1]


def print_reclaimed_space(session: Session, freed_bytes: int) -> None:
    """Print the last line of a prune command: the total disk space reclaimed."""
    session.echo(f"Total reclaimed space: {units.human_bytes(freed_bytes)}")
