"""Tests of when connections to a VIP start and stop waiting."""

from __future__ import annotations

from ipaddress import IPv4Address

import pytest

from swarmpy.errors import SwarmError
from swarmpy.worker.network.nft.vip import Vip
from swarmpy.worker.network.nft.vip_waits import TABLE, VIPS, VipWaitTable
from tests.support.netfilter import FakeNetfilter

WEB, DB, OLD, OTHER_OLD, NEW = (IPv4Address(f"10.0.1.{number}") for number in (2, 3, 11, 12, 13))


class Client:
    """A task of the service `proxy`, which reaches `web` and `db`."""

    def __init__(self, kernel: FakeNetfilter) -> None:
        self._kernel = kernel
        self._backends = {WEB: (OLD, OTHER_OLD), DB: (OLD,)}
        self.table = VipWaitTable(kernel, "proxy")

    def change(self, *backends: IPv4Address, address: IPv4Address = WEB, updating: str = "web") -> bool:
        """Set a VIP's backends, and return whether the kernel was changed."""
        before = len(self._kernel.batches)
        self.table.change([Vip(address, backends, updating_service=updating)], (), self._backends.__getitem__)
        self._backends[address] = backends
        return len(self._kernel.batches) > before

    @property
    def waiting(self) -> set[IPv4Address]:
        return set(map(IPv4Address, self._kernel.tables[TABLE].sets[VIPS]))


@pytest.fixture
def client(kernel: FakeNetfilter) -> Client:
    return Client(kernel)


def test_each_old_backend_that_leaves_starts_a_wait(client: Client) -> None:
    assert not client.change(OLD, OTHER_OLD)
    assert client.change(OTHER_OLD)
    assert not client.change(OTHER_OLD, NEW)
    assert client.change(NEW)
    assert client.waiting == {WEB}


def test_a_crash_loop_does_not_extend_the_wait(client: Client) -> None:
    assert client.change()
    for address in (NEW, OLD):  # a new task may get the address of an old one
        assert not client.change(address)
        assert not client.change()


def test_nothing_waits_outside_an_update(client: Client) -> None:
    for backends in ((), (NEW,), ()):
        assert not client.change(*backends, updating="")


def test_the_update_of_a_service_that_is_down_starts_a_wait(client: Client) -> None:
    client.change(updating="")
    assert client.change()


def test_a_task_does_not_wait_for_its_own_service(client: Client) -> None:
    assert not client.change(updating="proxy")


def test_the_table_is_deleted_with_the_last_wait(client: Client, kernel: FakeNetfilter) -> None:
    client.change()
    client.change(address=DB, updating="db")
    assert client.waiting == {WEB, DB}
    kernel.tables[TABLE].sets[VIPS].pop(WEB.packed)  # it has expired
    client.change(NEW, updating="")
    assert client.waiting == {DB}
    client.table.change((), [DB], lambda _: ())
    assert not kernel.tables


def test_the_next_update_waits_again(client: Client) -> None:
    client.change()
    client.change(NEW, updating="")
    client.change()
    assert client.waiting == {WEB}


def test_a_flushed_table_is_recreated_after_one_error(client: Client, kernel: FakeNetfilter) -> None:
    client.change(OTHER_OLD)
    kernel.tables.clear()
    with pytest.raises(SwarmError):
        client.change()
    client.change(address=DB, updating="db")
    assert client.waiting == {DB}
