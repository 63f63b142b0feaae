from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from scripts.cluster.network import LoopbackBlock


@pytest.fixture
def block() -> Iterator[LoopbackBlock]:
    with contextlib.closing(LoopbackBlock()) as block:
        yield block


@pytest.fixture
def source(block: LoopbackBlock) -> str:
    return block.address(1)


@pytest.fixture
def peer(block: LoopbackBlock) -> str:
    return block.address(2)
