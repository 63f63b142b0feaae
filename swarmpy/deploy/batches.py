"""Concurrent calls about a stack's secrets and configs, so that a distant client does not wait for each in turn."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, TypeVar

from swarmpy.model.spec.config import MAX_CONFIG_BYTES

if TYPE_CHECKING:
    from swarmpy.compose.configs_secrets import StackConfigOrSecret

T = TypeVar("T")

MAX_CALLS: Final = 64
MAX_BYTES: Final = MAX_CONFIG_BYTES
"""The size limit for the data of all calls that run concurrently. It equals the size limit of a single call.

With a higher limit, concurrent calls could time out on a slow link that could carry them one at a time.
"""


async def call_for_each(
    data: Iterable[StackConfigOrSecret], call: Callable[[StackConfigOrSecret], Awaitable[T]]
) -> AsyncIterator[tuple[StackConfigOrSecret, T]]:
    """Yield each secret or config with the result of its call, in order.

    The calls run concurrently, in batches. If a call fails, the other results of its batch are yielded before the error
    is raised, so that every change can be reported.
    """
    for batch in _batches(data):
        results = await asyncio.gather(*map(call, batch), return_exceptions=True)
        for item, result in zip(batch, results, strict=True):
            if not isinstance(result, BaseException):
                yield item, result
        for result in results:
            if isinstance(result, BaseException):
                raise result


def _batches(data: Iterable[StackConfigOrSecret]) -> Iterator[list[StackConfigOrSecret]]:
    """Split secrets and configs into batches. A repeated name starts a new batch, because its writes would conflict."""
    batch, batch_bytes = list["StackConfigOrSecret"](), 0
    for item in data:
        size_bytes = 0 if item.spec is None else len(item.spec.data)
        is_repeated = any(other.name == item.name for other in batch)
        if len(batch) == MAX_CALLS or batch_bytes + size_bytes > MAX_BYTES or is_repeated:
            yield batch
            batch, batch_bytes = [], 0
        batch.append(item)
        batch_bytes += size_bytes
    yield batch
