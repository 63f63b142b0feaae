"""The choice among a context's hosts."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.client.contexts import ContextStore, parse_context
from swarmpy.client.host_status import (
    CHECK_REQUEST,
    MEMBERS_REQUEST,
    ClusterStatus,
    MembersStatus,
    SocketFailure,
    SocketStatus,
)
from swarmpy.client.remote import ContextConnection
from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import Reason

MANAGER = ClusterStatus("c1", has_quorum=True)
CUT_OFF = ClusterStatus("c1", has_quorum=False)
HUNG = ClusterStatus("", has_quorum=False)
OTHER_CLUSTER = ClusterStatus("c2", has_quorum=True)
WORKER = SocketStatus(None, SocketFailure(Code.FAILED_PRECONDITION, "no manager", reason=Reason.NOT_A_MANAGER))
DOWN, SILENT = "down", "silent"


class FakeHosts:
    """Hosts whose state the test sets, with a record of the logins."""

    def __init__(self, environ=(), **states) -> None:
        self.states = states
        self.managers, self.workers = set(states), set()
        self.logins = []
        self.open = set()
        self.warnings = []
        self.connection = ContextConnection(
            parse_context("prod", f"ssh://{','.join(states)}"),
            dict(environ),
            warn=self.warnings.append,
            connect=lambda host, *_, **__: FakeLogin(self, host),
        )


class FakeLogin:
    def __init__(self, hosts: FakeHosts, host) -> None:
        self._hosts, self._name = hosts, host.name
        hosts.logins.append(host.name)
        hosts.open.add(host.name)

    async def request(self, request, response_type):
        state = self._hosts.states[self._name]
        if state == SILENT:
            await asyncio.Event().wait()
        if state == DOWN:
            raise SwarmError(Code.UNAVAILABLE, "down", retryable=False)
        if request == MEMBERS_REQUEST:
            return MembersStatus(self._name, self._hosts.managers, self._hosts.workers)
        return SocketStatus(None, None) if request == CHECK_REQUEST and state != WORKER else state

    def close(self) -> None:
        self._hosts.open.remove(self._name)


async def test_first_manager_is_chosen_and_kept() -> None:
    hosts = FakeHosts(a=DOWN, b=WORKER, c=MANAGER, d=MANAGER)
    await hosts.connection.check_control()
    hosts.states["a"] = MANAGER
    await hosts.connection.check_control()
    await hosts.connection.check_node()
    assert (hosts.logins, hosts.open) == (["a", "b", "c"], {"c"})


async def test_node_calls_never_move_to_another_host() -> None:
    hosts = FakeHosts(a=MANAGER, b=MANAGER)
    await hosts.connection.check_node()
    hosts.states["a"] = DOWN
    await hosts.connection.check_control()
    with pytest.raises(SwarmError, match='context "prod": a: down'):
        await hosts.connection.check_node()
    hosts.states["a"] = MANAGER
    await hosts.connection.check_node()
    assert hosts.open == {"a", "b"}
    hosts.connection.close()
    assert hosts.open == set()


async def test_error_keeps_the_reason_of_a_host_that_responded() -> None:
    with pytest.raises(SwarmError) as raised:
        await FakeHosts(a=DOWN, b=WORKER).connection.check_control()
    assert raised.value.message == 'context "prod": failures on 2 hosts:\n  a: down\n  b: no manager'
    assert (raised.value.reason, raised.value.retryable) == (Reason.NOT_A_MANAGER, False)


async def test_next_call_skips_a_host_that_the_caller_gave_up_on() -> None:
    hosts = FakeHosts(a=SILENT, b=MANAGER)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await hosts.connection.check_control()
    await hosts.connection.check_control()
    assert hosts.open == {"b"}


async def test_managers_without_a_quorum_are_skipped() -> None:
    hosts = FakeHosts(a=HUNG, b=CUT_OFF, c=MANAGER)
    await hosts.connection.check_control()
    assert hosts.open == {"c"}
    assert hosts.warnings[1] == "using c instead of b: the manager on b has no quorum"


async def test_manager_without_a_quorum_is_the_last_resort() -> None:
    hosts = FakeHosts(a=HUNG, b=CUT_OFF, c=CUT_OFF, d=DOWN)
    for _ in range(2):
        await hosts.connection.check_control()
        assert hosts.open == {"b"}


async def test_later_commands_never_fail_over_to_another_cluster(tmp_path) -> None:
    environ = {"HOME": str(tmp_path)}
    store, first = ContextStore(environ), FakeHosts(environ, a=MANAGER, b=OTHER_CLUSTER)
    store.create(first.connection.context)
    await first.connection.check_control()

    later = FakeHosts(environ, a=DOWN, b=OTHER_CLUSTER).connection
    for check in (later.check_control, later.check_node):
        with pytest.raises(SwarmError, match="b: the host belongs to cluster c2, but this context is for cluster c1"):
            await check()

    store.remove("prod")
    store.create(first.connection.context)
    await FakeHosts(environ, a=DOWN, b=OTHER_CLUSTER).connection.check_control()


@pytest.mark.parametrize(
    ("managers", "workers", "url"),
    [("abc", "", "ssh://a,b,c"), ("bc", "a", "ssh://b,c,a"), ("bc", "", "ssh://b,c"), ("b", "", "ssh://b,c")],
)
async def test_a_skipped_host_is_dropped_only_if_its_node_is_gone(tmp_path, managers, workers, url) -> None:
    environ = {"HOME": str(tmp_path)}
    store, first = ContextStore(environ), FakeHosts(environ, a=MANAGER, b=MANAGER, c=MANAGER)
    store.create(first.connection.context)
    await first.connection.check_control()

    later = FakeHosts(environ, a=DOWN, b=MANAGER, c=MANAGER)
    later.managers, later.workers = set(managers), set(workers)
    await later.connection.check_control()
    assert store.get("prod").url == url
    assert any("removed a from" in warning for warning in later.warnings) == ("a" not in managers + workers)


async def test_warning_names_the_node_if_no_host_is_a_manager() -> None:
    hosts = FakeHosts(a=DOWN, b=WORKER)
    await hosts.connection.check_node()
    assert hosts.warnings[0].startswith("using b, because no manager is available")
