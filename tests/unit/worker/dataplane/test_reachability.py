"""Tests of the choice of backends to avoid while nodes are unreachable."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.networking.endpoints import (
    Backend,
    EndpointsUpdate,
    HostPort,
    ServiceEndpoint,
    TargetPort,
    backends_for,
)
from swarmpy.worker.dataplane.endpoints import EndpointDiff, EndpointTable
from tests.support.name_resolution import neighbour

HTTP, METRICS = HostPort(80, 20000), HostPort(90, 20001)


def on(node: str, task_id: str = "", ports: tuple[HostPort, ...] = (HTTP,), **fields) -> Backend:
    return Backend(task_id or node, "web", 1, node, "10.0.0.1", ports, **fields)


def table_of(*backends: Backend, lost: str = "b", **rows) -> EndpointTable:
    table = EndpointTable()
    table.apply(EndpointsUpdate(1, True, (ServiceEndpoint("web", "web"),), backends=backends, **rows))
    table.set_unreachable_nodes(frozenset(lost))
    return table


def serving(table: EndpointTable) -> list[str]:
    return [backend.task_id for backend in table.backends("web")]


@pytest.mark.parametrize(
    ("backends", "expected"),
    [
        ((on("a"), on("b")), ["a"]),
        ((on("b", "b1"), on("b", "b2")), ["b1", "b2"]),
        ((on("a", starting=True), on("b")), ["a", "b"]),
        ((on("a"), on("b", ports=(HTTP, METRICS))), ["a", "b"]),
        ((on("a", closed_ports=(TargetPort(90),)), on("b")), ["a", "b"]),
        ((on("a", canary=True), on("b")), ["a", "b"]),
        ((on("a"), on("b", canary=True)), ["a"]),
        ((on("a"), on("b", canary=True, ports=(HTTP, METRICS))), ["a", "b"]),
        ((on("a"), on("b", canary=True), on("c", canary=True)), ["a", "c"]),
        ((on("a", canary=True, standby=True), on("b")), ["b"]),
        ((on("a", node_is_down=True), on("b")), ["b"]),
    ],
)
def test_a_task_is_avoided_only_if_others_can_replace_it(backends, expected) -> None:
    assert serving(table_of(*backends)) == expected


def test_a_single_task_that_is_down_is_avoided_until_it_is_back() -> None:
    table = table_of(on("a", "a1"), on("a", "a2"), lost="")
    assert (table.set_unreachable_nodes(frozenset({"a1"})).changed, serving(table)) == ({"web"}, ["a2"])
    assert (table.set_unreachable_nodes(frozenset()).changed, serving(table)) == ({"web"}, ["a1", "a2"])


@pytest.mark.parametrize("standby", [False, True])
def test_the_name_of_the_canaries_keeps_the_last_one(standby) -> None:
    lost, other = (on(node, canary=True, standby=standby) for node in "bc")
    assert table_of(on("a"), lost).canaries("web") == (lost,)
    assert table_of(on("a"), lost, other).canaries("web") == (other,)


def test_the_last_task_on_a_network_is_not_avoided() -> None:
    rows = (neighbour("a", "web", "10.1.0.1"), neighbour("b", "web", "10.1.0.2", "10.2.0.2"))
    assert serving(table_of(on("a"), on("b"), neighbours=rows)) == ["a", "b"]


def test_a_task_is_used_again_when_it_becomes_the_last_or_its_node_returns() -> None:
    table = table_of(on("a"), on("b"))
    table.apply(EndpointsUpdate(2, removed_backends=("a",)))
    assert serving(table) == ["b"]
    table.apply(EndpointsUpdate(3, backends=(on("c"),)))
    assert serving(table) == ["c"]
    assert table.set_unreachable_nodes(frozenset()) == EndpointDiff(changed=frozenset({"web"}))
    assert serving(table) == ["b", "c"]


def test_unreachable_nodes_change_neither_revision_nor_snapshot() -> None:
    assert table_of(on("a"), on("b")).snapshot() == table_of(on("a"), on("b"), lost="").snapshot()


@given(
    st.lists(
        st.builds(
            on,
            st.sampled_from("abc"),
            st.uuids().map(str),
            st.sampled_from([(), (HTTP,), (HTTP, METRICS)]),
            closed_ports=st.sampled_from([(), (TargetPort(80),), (TargetPort(90),)]),
            starting=st.booleans(),
            canary=st.booleans(),
        ),
        max_size=5,
    ),
    st.sampled_from(["a", "ab", "abc"]),
)
def test_no_port_loses_its_last_backend_or_its_last_old_one(backends, lost) -> None:
    def served(table: EndpointTable) -> set[tuple[int, bool]]:
        return {
            (port.target, is_old)
            for port in (HTTP, METRICS)
            for one in backends_for(table.backends("web"), TargetPort(port.target))
            if port in one.ports and TargetPort(port.target) not in one.closed_ports
            for is_old in (False, not one.canary)
        }

    assert served(table_of(*backends, lost=lost)) == served(table_of(*backends, lost=""))
