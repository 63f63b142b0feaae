"""Subnet validation and address allocation on local networks."""

from __future__ import annotations

from ipaddress import IPv4Network

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import Network, NetworkRow, NetworkSpec
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.service_spec import NetworkAttachment, TaskSpec
from swarmpy.worker.assignments import TaskNetworkAttachment
from swarmpy.worker.standalone.local.addresses import allocate_addresses, check_no_overlap, next_address, with_subnet
from swarmpy.worker.standalone.record import ContainerRecord

FRONT = with_subnet(Network(id="n1", spec=NetworkSpec(name="front")), IPv4Network("10.5.0.0/29"))
NETWORKS = {"n1": FRONT, "front": FRONT}


def container(name: str, *joined: NetworkAttachment, live: bool = False) -> ContainerRecord:
    """Return a container that has joined the networks that it names."""
    record = ContainerRecord(id=name, name=name, config=ContainerConfig(task=TaskSpec(networks=joined)), run=int(live))
    return record if not joined else placed(record)


def placed(record: ContainerRecord, *others: ContainerRecord, last: str = "", starts: bool = False) -> ContainerRecord:
    """Return a container with the places that it is given."""
    found = allocate_addresses(record, NETWORKS.get, others, {"n1": last} if last else {}, starts=starts)
    task = record.config.task
    joined = tuple(msgspec.structs.replace(one, target=found[one.target].row.id) for one in task.networks)
    config = msgspec.structs.replace(record.config, task=msgspec.structs.replace(task, networks=joined))
    return msgspec.structs.replace(record, config=config, networks=tuple(found.values()))


def address(record: ContainerRecord) -> str:
    return record.networks[0].address


def refusal(record: ContainerRecord, *others: ContainerRecord, starts: bool = False) -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        placed(record, *others, starts=starts)
    return caught.value


def on_front(address: str = "") -> NetworkAttachment:
    return NetworkAttachment(target="front", address=address)


def test_overlapping_subnet_is_rejected() -> None:
    check_no_overlap(NetworkSpec(subnet="10.5.1.0/24"), [FRONT], [IPv4Network("172.18.0.0/20")])
    with pytest.raises(SwarmError, match=r"overlaps with 10\.5\.0\.0/29 of network front"):
        check_no_overlap(NetworkSpec(subnet="10.5.0.0/16"), [FRONT], [])
    with pytest.raises(SwarmError, match=r"overlaps with 172\.18\.0\.0/20"):
        check_no_overlap(NetworkSpec(subnet="172.18.1.0/24"), [FRONT], [IPv4Network("172.18.0.0/20")])


def test_the_gateway_is_the_first_address_or_the_chosen_one() -> None:
    assert FRONT.gateway == "10.5.0.1"
    chosen = Network(id="n2", spec=NetworkSpec(gateway="10.5.0.6"))
    assert with_subnet(chosen, IPv4Network("10.5.0.0/29")).gateway == "10.5.0.6"


def test_addresses_are_allocated_round_robin_without_duplicates() -> None:
    assert next_address(FRONT, [], "") == "10.5.0.2"
    assert next_address(FRONT, ["10.5.0.3"], "10.5.0.2") == "10.5.0.4"
    assert next_address(FRONT, ["10.5.0.6"], "10.5.0.5") == "10.5.0.2", "round, past the gateway"
    with pytest.raises(SwarmError) as caught:
        next_address(FRONT, [f"10.5.0.{n}" for n in range(2, 7)], "10.5.0.4")
    assert caught.value.code is Code.RESOURCE_EXHAUSTED


def test_addresses_come_from_the_ip_range() -> None:
    part = msgspec.structs.replace(FRONT, spec=NetworkSpec(name="front", ip_range="10.5.0.4/31"))
    assert next_address(part, [], "") == "10.5.0.4"
    assert next_address(part, ["10.5.0.4"], "10.5.0.4") == "10.5.0.5"


def test_aux_addresses_are_not_allocated() -> None:
    router = msgspec.structs.replace(FRONT, spec=NetworkSpec(name="front", aux_addresses={"router": "10.5.0.2"}))
    assert next_address(router, [], "") == "10.5.0.3"


def test_a_container_keeps_its_address() -> None:
    db = container("db", on_front())
    assert placed(db, container("web", on_front("10.5.0.3")), last="10.5.0.5") == db


def test_static_address_must_be_valid_for_the_network() -> None:
    for chosen, words in (
        ("10.6.0.2", "not a host address in"),
        ("10.5.0.7", "not a host address in"),
        ("10.5.0.1", "the gateway"),
    ):
        record = ContainerRecord(id="a", name="a", config=ContainerConfig(task=TaskSpec(networks=(on_front(chosen),))))
        assert words in refusal(record).message


def test_only_one_container_with_a_static_address_can_run() -> None:
    old = container("old", on_front("10.5.0.5"), live=True)
    new = ContainerRecord(id="new", name="new", config=ContainerConfig(task=TaskSpec(networks=(on_front("10.5.0.5"),))))
    made = placed(new, old)
    assert address(made) == address(old), "so that one replaces the other"
    assert "Address already in use: 10.5.0.5 on front" in refusal(made, old, starts=True).message
    assert placed(made, msgspec.structs.replace(old, ended_run=1), starts=True) == made


def test_address_conflict_names_the_running_container() -> None:
    """Each `docker compose up` that fails may leave a container behind that was never started."""
    old, left = container("old", on_front("10.5.0.5"), live=True), container("left", on_front("10.5.0.5"))
    new = container("new", on_front("10.5.0.5"))
    assert "is used by container old" in refusal(new, old, left, starts=True).message


def test_dynamic_address_yields_to_a_static_one() -> None:
    db = container("db", on_front())
    taker = container("taker", on_front(address(db)), live=True)
    assert address(placed(db, taker, starts=True)) != address(db)


def test_removed_network_is_resolved_by_name_or_not_found() -> None:
    db = container("db", on_front())
    later = msgspec.structs.replace(FRONT, id="n9")
    found = allocate_addresses(db, {"n9": later, "front": later}.get, (), {}, starts=True)
    assert found["n1"].row.id == "n9"
    with pytest.raises(SwarmError, match="network front not found"):
        allocate_addresses(db, lambda _: None, (), {}, starts=True)


def test_cluster_networks_are_ignored() -> None:
    there = NetworkAttachment(target="overlay"), NetworkAttachment(target="bridge")
    given = (TaskNetworkAttachment(row=NetworkRow(id="overlay"), address="10.1.0.2"),)
    record = ContainerRecord(id="a", name="a", config=ContainerConfig(task=TaskSpec(networks=there)), networks=given)
    assert allocate_addresses(record, NETWORKS.get, (), {}, starts=True) == {}
