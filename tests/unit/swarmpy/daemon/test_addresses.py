"""Tests of the choice of the node's addresses, on a machine whose addresses change."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.daemon import address_choice, node_address
from swarmpy.daemon.address_choice import CHECK_INTERVAL_S, AddressWatcher
from swarmpy.daemon.settings import Settings
from swarmpy.daemon.state import StartupError, StateDirectory, open_state
from swarmpy.daemon.supervisor import prepare_node
from swarmpy.linux.epoll_loop import Loop
from swarmpy.linux.interface_addresses import lasting_addresses

PUBLIC, NEW_PUBLIC, PRIVATE, NEW_PRIVATE = "203.0.113.1", "203.0.113.2", "10.0.0.1", "10.0.0.2"


class Machine:
    """A machine's addresses with their interfaces. The first one is the source of the default route."""

    def __init__(self, state: StateDirectory) -> None:
        self.state = state
        self.addresses = {PUBLIC: "eth0", PRIVATE: "eth1"}
        self.interfaces = {"eth0", "eth1"}

    def check(self, option: str, address: str) -> str:
        if address not in self.addresses:
            raise StartupError(f"{option} {address}: not on this machine")
        return address

    def default(self, _family: object = None) -> str:
        return next(iter(self.addresses), "")

    def start(self, addr: str = "", data_addr: str = "") -> tuple[object, object]:
        prepare_node(self.state, Settings(self.state.path, addr=addr, data_addr=data_addr))
        return self.state.node["addr"], self.state.node["data_addr"]


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    machine = Machine(open_state(str(tmp_path / "state")))
    monkeypatch.setattr(node_address, "default_source", machine.default)
    monkeypatch.setattr(address_choice, "default_source", machine.default)
    monkeypatch.setattr(address_choice, "check_address", machine.check)
    monkeypatch.setattr(address_choice, "is_local_address", lambda address: address in machine.addresses)
    monkeypatch.setattr(address_choice, "lasting_addresses", lambda: machine.addresses)
    monkeypatch.setattr(address_choice, "_has_interface", lambda name: name in machine.interfaces)
    yield machine
    machine.state.close()


@pytest.mark.parametrize("option", ["", PUBLIC])
def test_lost_address_is_replaced_at_every_start(machine: Machine, option: str) -> None:
    assert machine.start(option) == (PUBLIC, PUBLIC)
    machine.addresses = {NEW_PUBLIC: "eth0", **machine.addresses}
    assert machine.start(option) == (PUBLIC, PUBLIC), "the machine still has it"
    del machine.addresses[PUBLIC]
    assert machine.start(option) == machine.start(option) == (NEW_PUBLIC, NEW_PUBLIC)
    machine.addresses = {"203.0.113.3": "eth0"}
    assert machine.start(option)[0] == "203.0.113.3"


def test_each_address_stays_on_its_interface_and_an_option_wins_when_it_is_back(machine: Machine) -> None:
    machine.start(PRIVATE, PUBLIC)
    machine.addresses = {NEW_PUBLIC: "eth0", "10.9.0.1": "eth0", NEW_PRIVATE: "eth1"}
    assert machine.start(PRIVATE, PUBLIC) == machine.start(PRIVATE, PUBLIC) == (NEW_PRIVATE, NEW_PUBLIC)
    machine.addresses[PRIVATE] = "eth1"
    assert machine.start(PRIVATE, PUBLIC) == (PRIVATE, NEW_PUBLIC)
    assert machine.start() == (PRIVATE, NEW_PUBLIC), "options are remembered"


@pytest.mark.parametrize(
    "left", [{}, {PUBLIC: "eth0"}, {PUBLIC: "eth1"}, {NEW_PRIVATE: "eth0"}, {"fd00::1": "eth1"}], ids=str
)
def test_private_address_is_not_replaced_from_another_network(machine: Machine, left: dict[str, str]) -> None:
    machine.start(PRIVATE)
    machine.addresses, machine.interfaces = left, set(left.values())
    with pytest.raises(StartupError, match=f"--addr {PRIVATE}: not on this machine any more.*/etc/default/swarmpyd"):
        machine.start(PRIVATE)


def test_detected_private_address_does_not_follow_the_default_route_to_a_public_one(machine: Machine) -> None:
    machine.addresses = {PRIVATE: "eth1", PUBLIC: "eth0"}
    machine.start()
    machine.addresses, machine.interfaces = {PUBLIC: "eth0"}, {"eth0"}
    with pytest.raises(StartupError, match=f"the machine has: {PUBLIC} .eth0."):
        machine.start()
    assert machine.start(PUBLIC) == (PUBLIC, PUBLIC)


def test_public_address_is_not_replaced_by_a_providers_extra_address(machine: Machine) -> None:
    machine.start(PUBLIC)
    machine.addresses = {PRIVATE: "eth1", "10.10.0.5": "eth0"}
    with pytest.raises(StartupError):
        machine.start(PUBLIC)


def test_primary_address_follows_a_renamed_interface(machine: Machine) -> None:
    machine.start(PUBLIC)
    machine.addresses, machine.interfaces = {NEW_PUBLIC: "ens3"}, {"ens3"}
    assert machine.start(PUBLIC)[0] == NEW_PUBLIC


def test_mistyped_option_is_refused(machine: Machine) -> None:
    machine.start(PUBLIC)
    with pytest.raises(StartupError, match=f"--addr {NEW_PUBLIC}: not on this machine$"):
        machine.start(NEW_PUBLIC)


def test_node_of_an_earlier_release_follows_after_one_start(machine: Machine) -> None:
    machine.state.write_node({"version": 1, "addr": PRIVATE, "data_addr": PRIVATE, "found": False})
    machine.start(PRIVATE)
    machine.addresses = {PUBLIC: "eth0", NEW_PRIVATE: "eth1"}
    assert machine.start(PRIVATE) == (NEW_PRIVATE, NEW_PRIVATE)


@pytest.mark.parametrize("has_netlink", [True, False])
def test_running_node_follows_a_change_that_lasts(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, has_netlink: bool
) -> None:
    kernel, notifications = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    monkeypatch.setattr(address_choice, "subscribe_to_changes", lambda: notifications if has_netlink else None)
    machine.start(PUBLIC)
    now_s, changes = 0.0, []
    loop = Loop(lambda: now_s)
    settings = Settings(machine.state.path, addr=PUBLIC)
    AddressWatcher(loop, machine.state, settings, lambda: changes.append(machine.state.node["addr"])).start()

    def run_for_an_interval() -> None:
        nonlocal now_s
        for step_s in (0.0, CHECK_INTERVAL_S):
            now_s += step_s
            loop.call_soon(lambda: None)  # so that the iteration does not wait
            loop.run_once()

    old, new = {PUBLIC: "eth0"}, {NEW_PUBLIC: "eth0"}
    with kernel, notifications, contextlib.closing(loop):
        for addresses, expected in ((new, []), (old, []), (new, []), ({}, []), (new, []), (new, [NEW_PUBLIC])):
            if addresses != machine.addresses:
                kernel.send(b"changed")
            machine.addresses = addresses
            run_for_an_interval()
            assert changes == expected
        machine.addresses = old
        run_for_an_interval()
        run_for_an_interval()
        assert changes == ([NEW_PUBLIC] if has_netlink else [NEW_PUBLIC, PUBLIC]), "with netlink, it does not poll"


def test_real_addresses_exclude_loopback() -> None:
    assert "127.0.0.1" not in lasting_addresses()
    assert all(map(node_address.is_local_address, lasting_addresses()))
