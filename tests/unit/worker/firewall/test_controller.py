"""The node's rules in a fake ufw, from the leader's messages to the commands."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.firewall import FirewallSettings, PortRule, route_rules
from swarmpy.model.networking.endpoints import (
    EndpointsUpdate,
    HostPort,
    NodeAddress,
    ServiceEndpoint,
    ServicePort,
    TaskHostPorts,
)
from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.model.networking.route import EdgeSpec, ProxyProtocolSpec
from swarmpy.worker.firewall import host as host_module
from swarmpy.worker.firewall import other_programs, plan
from swarmpy.worker.firewall.controller import CHECK_INTERVAL_S, FirewallController
from swarmpy.worker.firewall.host import FirewallHost
from swarmpy.worker.firewall.plan import HostListener
from swarmpy.worker.firewall.rules import NodeUfwRules
from swarmpy.worker.machine.listening_ports import Listener
from swarmpy.worker.machine.ufw import Ufw, UfwRule, parse_rules
from tests.support.clock import FakeClock
from tests.support.sshd import write_script

MESH = MeshConfig("10.253.0.0/20", 4788, 1420)
SSH = "2222/tcp: kept open for sshd"


@pytest.fixture(autouse=True)
def short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(other_programs, "UNUSED_S", 8 * CHECK_INTERVAL_S)  # an hour would take 360 passes


def user_rule(action: str, port: int, source: str = "") -> UfwRule:
    return UfwRule(action, "tcp", ((port, port),), source)


def service(*ports: ServicePort) -> tuple[ServiceEndpoint]:
    return (ServiceEndpoint("s", "s", ports=ports),)


class FakeUfw(Ufw):
    def __init__(self) -> None:
        self.installed = True
        self.config = {"ENABLED": "no", "IPV6": "yes", "DEFAULT_OUTPUT_POLICY": "accept"}
        self.users: list[UfwRule] = []
        self.added: dict[str, UfwRule] = {}

    def rules(self, *, ipv4_only: bool = False) -> list[UfwRule]:
        for_ipv6 = (rule._replace(is_ipv6=True) for rule in self.added.values() if rule.comment.startswith("kept"))
        return [*self.users, *self.added.values(), *for_ipv6]

    def settings(self) -> dict[str, str]:
        return self.config

    def is_installed(self) -> bool:
        return self.installed

    def is_active(self) -> bool:
        return self.config["ENABLED"] == "yes"

    def run(self, *arguments: str) -> None:
        if arguments[-1] == "enable":
            self.config["ENABLED"] = "yes"
            return
        *words, _, comment = arguments[arguments.index("allow") + 1 :]
        text = " ".join(words) + ("" if comment == plan.OWN_COMMENT else f": {comment}")
        if arguments[0] == "delete":
            del self.added[text]
            return
        self.added = {key: rule for key, rule in self.added.items() if key.partition(": ")[0] != " ".join(words)}
        short = dict(zip(("port", "proto"), words[0].split("/"), strict=False))
        fields = short if len(words) == 1 else dict(zip(words[::2], words[1::2], strict=True))
        values = (fields.get(name, "any") for name in ("proto", "port", "to", "sport", "from"))
        (self.added[text],) = parse_rules(f"### tuple ### allow {' '.join(values)} in comment={comment.encode().hex()}")


class Host(FirewallHost):
    def __init__(self, directory: Path) -> None:
        self.ufw, self.clock, self.other, self.route_ports = FakeUfw(), FakeClock(), "", ()
        self.ports = {HostListener("tcp", 2222, "sshd")}
        self.removed: set[str] = set()
        self.scans = 0
        self.saves_rules = False
        self.marker = directory / "marker"
        self.rules = NodeUfwRules(self.ufw, self, self.marker)
        self.controller = FirewallController("me", self.rules, "", lambda: 2377, self.route_rules, self.clock)
        self.edge: EdgeSpec | None = None

    def route_rules(self) -> list[PortRule]:
        return route_rules(self.edge) if self.edge else [PortRule.for_port("tcp", port) for port in self.route_ports]

    def listeners(self) -> set[HostListener]:
        self.scans += 1
        return set(self.ports)

    def sockets(self, ports) -> set[int]:
        return {hash(found) for found in self.ports if PortRule.for_port(found.protocol, found.port) in ports}

    def is_removed(self, program: str, executable: str) -> bool:
        return (executable or program) in self.removed

    def has_ufw_loaded(self) -> bool:
        return self.ufw.is_active()

    def tcp_ports(self) -> set[int]:
        return {one.port for one in self.ports}

    def has_saved_rules(self) -> bool:
        return self.saves_rules

    def other_firewall(self) -> str:
        return self.other

    def container_ports(self) -> set[PortRule]:
        return {PortRule.for_port("tcp", 9200)}

    def accept_task_traffic(self) -> None:
        assert not self.ufw.is_active(), "containers would be cut off until then"

    async def sync(self, settings: FirewallSettings | None = None, **endpoints) -> set[str]:
        """Send the settings and all endpoints, and return the rules that the node has added after its next pass."""
        self.controller.configure(settings or FirewallSettings(is_managed=True))
        self.controller.apply_update(EndpointsUpdate(1, complete=True, **{"mesh": MESH, **endpoints}))
        for _ in range(3):  # the first pass may have ended, or started, before the update
            await self.clock.advance(CHECK_INTERVAL_S)
            self.controller.wake()
            await self.clock.run_until_complete(self.controller.wait_for_check())
        return set(self.ufw.added)

    async def wait_long(self, **endpoints) -> set[str]:
        await self.sync(**endpoints)
        await self.clock.advance(other_programs.UNUSED_S)
        return await self.sync(**endpoints)

    async def leave(self) -> set[str]:
        """Leave the swarm as a worker does, with another instance than the controller's."""
        await NodeUfwRules(self.ufw, self, self.marker).remove(await self.controller.stop())
        return set(self.ufw.added)

    @property
    def problem(self) -> str:
        return self.controller.report.problem


@asynccontextmanager
async def running(directory: Path) -> AsyncIterator[Host]:
    host = Host(directory)
    async with asyncio.TaskGroup() as group:
        loop = group.create_task(host.controller.run())
        yield host
        loop.cancel()


async def test_enabling_keeps_other_programs_reachable_and_the_swarms_private_ports_closed(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        host.ports |= {HostListener("tcp", 27017, "mongod"), HostListener("udp", 51820, "kernel")}
        host.ports |= {HostListener("udp", 4789, "kernel"), HostListener("tcp", 20001, "task")}
        host.ports |= {HostListener("udp", 68, "dhclient"), HostListener("udp", 53, "python", is_own=True)}
        host.ufw.users = [user_rule("allow", 2222, "192.0.2.1")]  # perhaps not today's login
        await host.sync(host_ports=(TaskHostPorts("t", "me", "10.253.0.1", (HostPort(80, 20001),)),))
        assert host.ufw.is_active()
        assert set(host.controller.report.kept_open) == {"2222/tcp (sshd)", "27017/tcp (mongod)", "51820/udp (kernel)"}


async def test_rules_follow_the_role_the_routes_and_the_published_ports(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        host.route_ports = (80, 443)
        ports = service(ServicePort(1, 8080), ServicePort(2, 81, address="127.0.0.1"), ServicePort(3))
        here = TaskHostPorts("a", "me", "", (HostPort(1, 25, address="192.0.2.1"),))
        there = TaskHostPorts("b", "other", "", (HostPort(1, 26, address="0.0.0.0"),))
        manager = FirewallSettings(is_managed=True, is_manager=True, user_port=2376)
        assert await host.sync(manager, services=ports, host_ports=(here, there)) == {
            *(SSH, "4788/udp", "2377:2378/tcp", "2376/tcp", "80/tcp", "443/tcp", "8080/tcp"),
            "proto tcp from any to 192.0.2.1 port 25",
        }
        host.route_ports = ()
        assert await host.sync(FirewallSettings(is_managed=True, user_port=2376)) == {SSH, "4788/udp"}
        assert (await host.leave(), host.ufw.is_active()) == ({SSH}, True)


async def test_the_ports_for_the_proxy_protocol_are_open_only_to_load_balancers(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        host.edge = EdgeSpec(proxy_protocol=ProxyProtocolSpec(("10.0.0.2/32", "2001:db8::/32")))
        others = {SSH, "4788/udp", "80/tcp", "443/tcp", "10081/tcp"}
        settings, adjacent = FirewallSettings(is_managed=True), service(ServicePort(1, 10081))
        assert await host.sync(settings, services=adjacent) == others | {
            f"proto tcp from {source} to any port {port}"
            for source in ("10.0.0.2", "2001:db8::/32")
            for port in (10080, 10443)
        }
        host.edge = EdgeSpec()
        assert await host.sync(settings, services=adjacent) == others


async def test_peers_have_rules_until_the_conversion_to_the_mesh_has_ended(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        nodes = (NodeAddress("me", "10.0.0.1"), NodeAddress("other", "10.0.0.2", is_down=True))
        plain = await host.sync(mesh=None, nodes=nodes)
        ports = (("udp", " port 4789:4790"), ("esp", ""), ("tcp", " port 20000:29999"), ("udp", " port 20000:29999"))
        peer = {f"proto {protocol} from 10.0.0.2 to any{port}" for protocol, port in ports}
        assert plain == {SSH, "29998/udp", *peer}  # the only manager announces its move from an unknown address
        switched = (NodeAddress("other", "10.253.0.2", mesh=MeshPeer("10.253.0.2", "key", former_address="10.0.0.2")),)
        converting = MeshConfig(MESH.address_range, MESH.port, MESH.mtu, is_converting=True)
        assert await host.sync(mesh=converting, nodes=switched) == {*plain, "4788/udp"}
        assert await host.sync(nodes=switched) == {SSH, "4788/udp"}


async def test_a_range_of_published_ports_takes_one_rule_on_each_side_of_a_port_that_stays_closed(
    tmp_path: Path,
) -> None:
    async with running(tmp_path) as host:
        host.ufw.config["ENABLED"] = "yes"
        host.ports |= {HostListener("tcp", 7100, "redis")}
        ports = service(*(ServicePort(port, port) for port in range(7000, 7300)))
        assert await host.sync(services=ports) == {"4788/udp", "7000:7099/tcp", "7101:7299/tcp"}
        host.ufw.users = [user_rule("deny", 7001)]
        assert await host.sync(services=ports) == {"4788/udp", "7000/tcp", "7002:7099/tcp", "7101:7299/tcp"}


async def test_the_users_rules_and_other_programs_ports_are_not_widened(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        host.ufw.config["ENABLED"] = "yes"  # with no rule for SSH, as behind a VPN
        host.ufw.users = [UfwRule("deny", "udp", ((4788, 4788),))]
        host.ports |= {HostListener("tcp", 6379, "redis"), HostListener("tcp", 5432, "python", is_own=True)}
        ports = service(ServicePort(1, 5432), ServicePort(2, 6379))
        assert await host.sync(services=ports) == {"5432/tcp"}
        host.ufw.users.append(user_rule("allow", 5432, "192.0.2.1"))
        assert await host.sync(services=ports) == set()


@pytest.mark.parametrize(
    ("rule", "has_own_rule", "is_reported"),
    [
        (user_rule("deny", 443, "203.0.113.9"), True, False),
        (user_rule("reject_log", 443, "203.0.113.0/24"), True, False),
        (UfwRule("deny", "tcp", ((443, 443),), destination="192.0.2.1"), True, False),
        (UfwRule("allow", "tcp", ((1, 65535),), "10.0.0.0/8"), True, False),
        (UfwRule("allow", "tcp", ((80, 80), (443, 443)), "192.0.2.0/24"), False, False),  # only for a proxy
        (UfwRule("allow", "tcp", ((1, 1024),)), False, False),
        (user_rule("limit", 443), False, False),
        (UfwRule("allow", "tcp", ((1, 1024),), "10.0.0.0/8"), False, True),
        (user_rule("deny", 443), False, True),
        (UfwRule("deny"), True, True),
    ],
)
async def test_a_route_port_is_open_restricted_or_reported(tmp_path: Path, rule, has_own_rule, is_reported) -> None:
    async with running(tmp_path) as host:
        host.ufw.config["ENABLED"], host.ufw.users, host.route_ports = "yes", [rule], (443,)
        assert ("443/tcp" in await host.sync()) == has_own_rule
        assert host.problem.startswith("your ufw rules close 443/tcp") if is_reported else not host.problem


@pytest.mark.parametrize("block", [user_rule("deny", 7001, "203.0.113.9"), UfwRule("reject", source="203.0.113.9")])
async def test_the_nodes_rule_moves_behind_a_block_but_not_behind_a_catch_all(tmp_path: Path, block) -> None:
    async with running(tmp_path) as host:
        ports = service(ServicePort(1, 7000), ServicePort(2, 7001))
        await host.sync(services=ports)
        host.ufw.added["block"] = block
        await host.sync(services=ports)
        assert (list(host.ufw.added), host.problem) == (["4788/udp", SSH, "block", "7000:7001/tcp"], "")
        host.ufw.added |= {"second block": block, "catch-all": UfwRule("deny", is_narrowed=True)}
        await host.sync(services=ports)
        assert list(host.ufw.added)[-3:] == ["7000:7001/tcp", "second block", "catch-all"]
        assert "ufw prepend" in host.problem


def test_the_order_of_rules_counts_within_an_ip_version() -> None:
    port, own = PortRule.for_port("tcp", 443), user_rule("allow", 443)._replace(comment=plan.OWN_COMMENT)
    own6, block = own._replace(is_ipv6=True), user_rule("deny", 443, "2001:db8::9")._replace(is_ipv6=True)
    assert plan.shadowing_rules([own, own6, block]) == {port: True}
    assert plan.shadowing_rules([own, block, own6]) == {}


async def test_blocking_one_address_closes_no_other_programs_port(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        host.ports |= {HostListener("tcp", 25, "exim")}
        host.ufw.users = [user_rule("deny", port, "203.0.113.9") for port in (25, 2223)]
        assert "25/tcp: kept open for exim" in await host.sync()
        host.ports |= {HostListener("tcp", 2223, "sshd")}
        assert "2223/tcp: kept open for sshd" in await host.sync()


@pytest.mark.parametrize(
    ("rules", "is_reported"),
    [
        ([user_rule("deny", 9200)], True),
        ([user_rule("allow", 9200, "192.0.2.1")], True),
        ([user_rule("allow", 9200, "192.0.2.1"), user_rule("allow", 9200)], False),
        ([user_rule("deny", 9201)], False),
    ],
)
async def test_a_restriction_that_a_container_bypasses_is_reported(tmp_path: Path, rules, is_reported: bool) -> None:
    async with running(tmp_path) as host:
        host.ufw.users = rules
        await host.sync()
        assert ("bypasses your ufw rules for 9200/tcp" in host.problem, host.ufw.is_active()) == (is_reported, True)


async def test_a_database_port_stays_closed(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        rules = await host.sync(services=service(ServicePort(5432, 15432), ServicePort(80, 8080)))
        assert ("8080/tcp" in rules, "15432/tcp" in rules) == (True, False)


async def test_a_disabled_ufw_is_reported_and_is_enabled_only_on_request(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        await host.sync()
        host.ufw.config["ENABLED"] = "no"
        assert "8080/tcp" in await host.sync(services=service(ServicePort(1, 8080)))
        assert ("run `ufw enable`" in host.problem, host.ufw.is_active()) == (True, False)
        assert "8080/tcp" in await host.sync(FirewallSettings(is_managed=False))
        assert host.controller.report is None
        assert (await host.sync(), host.problem, host.ufw.is_active()) == ({SSH, "4788/udp"}, "", True)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda host: setattr(host.ufw, "installed", False), "apt-get install ufw"),
        (lambda host: setattr(host, "other", "firewalld"), "firewalld is in charge"),
        (lambda host: host.ufw.users.append(UfwRule("deny", source="192.0.2.0/24")), "denies SSH on port 2222"),
        (lambda host: host.ufw.config.update(IPV6="no"), "it blocks IPv6"),
        (lambda host: host.ufw.config.update(DEFAULT_OUTPUT_POLICY="drop"), "denies outgoing connections"),
        (lambda host: host.ufw.config.update(DEFAULT_INPUT_POLICY="accept"), "ufw default deny incoming"),
    ],
)
async def test_ufw_is_not_enabled_if_that_is_unsafe_or_useless(tmp_path: Path, change, problem: str) -> None:
    async with running(tmp_path) as host:
        change(host)
        await host.sync()
        assert (problem in host.problem, host.ufw.is_active()) == (True, False)


@pytest.mark.parametrize(("other", "has_ufw"), [("iptables", True), ("", False)])
async def test_saved_rules_are_never_to_be_replaced_by_ufw(tmp_path: Path, other: str, has_ufw: bool) -> None:
    async with running(tmp_path) as host:
        host.saves_rules, host.other, host.ufw.installed = True, other, has_ufw
        await host.sync()
        assert [text in host.problem for text in ("--firewall=false", "turn off", "apt-get")] == [True, False, False]


async def test_sshd_is_followed_to_ports_for_which_the_user_has_no_rule(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        host.ports, host.ufw.users = set(), [user_rule("deny", 2223)]
        assert await host.sync() == {"4788/udp", "22/tcp: kept open for sshd"}  # sshd has not started yet
        host.ports = {HostListener("tcp", port, "sshd") for port in (2222, 2223)} | {HostListener("tcp", 1, "other")}
        assert await host.sync() == {"4788/udp", "22/tcp: kept open for sshd", SSH}


PROXY = HostListener("tcp", 8443, "docker-proxy", executable="/usr/bin/docker-proxy")
PROXY_RULE = "8443/tcp: kept open for docker-proxy (/usr/bin/docker-proxy)"
OWN_LISTENER = HostListener("tcp", PROXY.port, "python", is_own=True)


@asynccontextmanager
async def after_a_stop(directory: Path, listener: HostListener = PROXY) -> AsyncIterator[Host]:
    """Yield a host on which a program has stopped whose port was kept open."""
    async with running(directory) as host:
        host.ports.add(listener)
        await host.sync()
        host.ports.remove(listener)
        yield host


async def test_a_kept_rule_ends_a_while_after_its_program_was_removed(tmp_path: Path) -> None:
    async with after_a_stop(tmp_path) as host:
        host.removed.add(PROXY.executable)
        assert PROXY_RULE in await host.sync()
        assert await host.wait_long() == {SSH, "4788/udp"}
        assert host.controller.report.kept_open == ("2222/tcp (sshd)",)


async def test_a_kept_rule_stays_while_its_program_is_only_stopped(tmp_path: Path) -> None:
    async with after_a_stop(tmp_path) as host:
        assert PROXY_RULE in await host.wait_long()


async def test_a_kept_rule_follows_the_program_on_its_port(tmp_path: Path) -> None:
    async with after_a_stop(tmp_path) as host:
        host.removed.add(PROXY.executable)
        await host.sync()
        host.ports.add(moved := PROXY._replace(executable="/usr/libexec/docker-proxy"))
        await host.sync()
        host.ports.remove(moved)
        assert "8443/tcp: kept open for docker-proxy (/usr/libexec/docker-proxy)" in await host.wait_long()
        host.ports |= {HostListener("tcp", PROXY.port, name, executable=f"/bin/{name}") for name in ("sshd", "web")}
        assert "8443/tcp: kept open for sshd" in await host.sync()


async def test_the_swarm_takes_over_the_rule_of_a_removed_program(tmp_path: Path) -> None:
    async with after_a_stop(tmp_path) as host:
        host.ports.add(OWN_LISTENER)
        host.route_ports = (PROXY.port,)
        assert PROXY_RULE in await host.sync()
        host.removed.add(PROXY.executable)
        assert await host.sync() == {SSH, "4788/udp", "8443/tcp"}


@pytest.mark.parametrize(("target", "user_rules"), [(5432, []), (80, [user_rule("allow", PROXY.port, "192.0.2.1")])])
async def test_a_kept_rule_stays_while_only_it_opens_a_published_port(tmp_path: Path, target: int, user_rules) -> None:
    async with after_a_stop(tmp_path) as host:
        host.ports.add(OWN_LISTENER)
        host.removed, host.ufw.users = {PROXY.executable}, user_rules
        assert PROXY_RULE in await host.wait_long(services=service(ServicePort(target, PROXY.port)))
        host.ports.remove(OWN_LISTENER)
        assert PROXY_RULE in await host.sync()  # as between `stack rm` and the next deploy


@pytest.mark.parametrize(
    ("is_removed", "has_waited", "is_back", "stays"),
    [(False, False, False, True), (True, False, False, False), (False, True, False, False), (True, True, True, True)],
    ids=["briefly-down", "removed", "long-unused", "in-use-again"],
)
async def test_leaving_deletes_the_rules_of_programs_that_are_gone(
    tmp_path: Path, is_removed: bool, has_waited: bool, is_back: bool, stays: bool
) -> None:
    async with after_a_stop(tmp_path) as host:
        host.ports.add(OWN_LISTENER)
        await (host.wait_long() if has_waited else host.sync())
        await host.controller.stop()
        host.removed = {PROXY.executable} if is_removed else set()
        host.ports |= {PROXY} if is_back else set()
        assert await host.leave() == ({SSH, PROXY_RULE} if stays else {SSH})


@pytest.mark.parametrize(
    ("protocol", "port", "program"),
    [("tcp", 2200, "sshd"), ("tcp", 2200, "dropbear"), ("udp", 1194, "openvpn"), ("udp", 51820, "kernel")],
)
async def test_a_rule_for_logins_is_never_deleted(tmp_path: Path, protocol: str, port: int, program: str) -> None:
    async with after_a_stop(tmp_path, HostListener(protocol, port, program, executable="/bin/server")) as host:
        host.removed = {program, "/bin/server"}
        await host.wait_long()
        assert f"{port}/{protocol}: kept open for {program}" in await host.leave()


def test_a_kept_rule_that_the_user_has_changed_is_left_alone() -> None:
    def in_both_versions(rule: UfwRule) -> list[UfwRule]:
        return [rule, rule._replace(is_ipv6=True)]

    rule = user_rule("allow", 80)._replace(comment="kept open for nginx")
    assert other_programs.changeable_rules(in_both_versions(rule)) == {
        PortRule.for_port("tcp", 80): other_programs.KeptOpenRule("nginx")
    }
    assert other_programs.changeable_rules([rule]) == {}  # a new comment would open the port for IPv6 again
    for change in ({"action": "limit"}, {"source": "192.0.2.1"}, {"comment": ""}, {"ports": ((22, 22),)}):
        assert other_programs.changeable_rules(in_both_versions(rule._replace(**change))) == {}


def test_an_unusual_path_stays_out_of_the_comment() -> None:
    assert (
        other_programs.KeptOpenRule.for_listener(PROXY._replace(executable="/it's/proxy")).comment
        == "kept open for docker-proxy"
    )


def test_without_a_recorded_executable_only_dockers_removal_is_known(monkeypatch: pytest.MonkeyPatch) -> None:
    host, installed = FirewallHost(SimpleNamespace(), "key"), {"dockerd": "/usr/sbin/dockerd"}
    monkeypatch.setattr(host_module, "find_program", installed.get)
    assert not host.is_removed("docker-proxy", "")
    installed.clear()
    assert (host.is_removed("docker-proxy", ""), host.is_removed("nginx", "")) == (True, False)


async def test_an_idle_node_does_not_scan_its_processes(tmp_path: Path) -> None:
    async with running(tmp_path) as host:
        host.ports.add(PROXY)
        await host.sync()
        scans = host.scans
        await host.sync()
        assert host.scans == scans


def test_ufw_is_not_run_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    write_script(tmp_path / "ufw", f": >{tmp_path}/truncated")
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, 1000, 1, 0, 0, 0, 0, 0, 255)))
    with pytest.raises(SwarmError, match="free some space"):
        Ufw(tmp_path).run("allow", "80/tcp")
    assert not (tmp_path / "truncated").exists()


def test_a_closed_socket_is_not_the_kernels_and_a_vpns_is_not_a_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    ports = {1: 29998, 2: 51820, 3: 40000, 4: 51821}
    sockets = {inode: Listener("0.0.0.0", port, inode) for inode, port in ports.items()}

    def scan(_inodes) -> dict[int, list[int]]:
        del sockets[1]
        return {2: [2], 3: [3]}

    monkeypatch.setattr(host_module, "tcp_listeners", list)
    monkeypatch.setattr(host_module, "udp_listeners", lambda: list(sockets.values()))
    monkeypatch.setattr(host_module, "socket_holders", scan)
    monkeypatch.setattr(host_module, "_executable", lambda _: "")
    monkeypatch.setattr(
        host_module, "_describe", lambda pids: [({2: "wireguard-go", 3: "dig"}[one], "") for one in pids]
    )
    found = FirewallHost(SimpleNamespace(is_on_mesh=False, state_dir="/state"), "key").listeners()
    assert found == {HostListener("udp", 51820, "wireguard-go"), HostListener("udp", 51821, "kernel")}


def test_the_ports_that_systemd_holds_for_sshd_are_sshds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    write_script(tmp_path / "systemctl", "echo 'Listen=[::]:2222 (Stream)'; echo 'Listen=0.0.0.0:2222 (Stream)'")
    monkeypatch.setattr(host_module, "tcp_listeners", lambda: [Listener("::", 2222, 1), Listener("::", 9090, 2)])
    monkeypatch.setattr(host_module, "udp_listeners", list)
    monkeypatch.setattr(host_module, "socket_holders", lambda inodes: dict.fromkeys(inodes, (1,)))
    monkeypatch.setattr(host_module, "_describe", lambda _: [("systemd", "/sbin/init")])
    monkeypatch.setattr(host_module, "_executable", lambda _: "")
    found = FirewallHost(SimpleNamespace(is_on_mesh=False, state_dir="/state"), "key").listeners()
    assert found == {HostListener("tcp", 2222, "sshd"), HostListener("tcp", 9090, "systemd")}


def test_the_port_that_a_task_was_assigned_is_not_another_programs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_module, "tcp_listeners", lambda: [Listener("0.0.0.0", 20600, 1), Listener("::", 27017, 2)])
    monkeypatch.setattr(host_module, "udp_listeners", list)
    environ = {"PORT_80": "20600"}
    with subprocess.Popen([shutil.which("cat")], env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as task:
        os.write(task.stdin.fileno(), b"started\n")
        task.stdout.readline()
        monkeypatch.setattr(host_module, "socket_holders", lambda inodes: dict.fromkeys(inodes, (task.pid,)))
        found = FirewallHost(SimpleNamespace(is_on_mesh=False, state_dir="/state"), "key").listeners()
    assert {one.port: one.is_own for one in found} == {20600: True, 27017: False}


def test_only_incoming_rules_are_read_from_ufws_file() -> None:
    lines = (
        "limit tcp 22 0.0.0.0/0 any 192.0.2.0/24 OpenSSH - in",
        "allow_log udp 53,60:70 ::/0 any ::/0 in_eth0 comment=6869",
        "route:allow any any 0.0.0.0/0 any 0.0.0.0/0 in_a!out_b",
        "deny any 25 0.0.0.0/0 any 0.0.0.0/0 out",
    )
    assert parse_rules("*filter\n" + "".join(f"### tuple ### {line}\n" for line in lines)) == [
        UfwRule("limit", "tcp", ((22, 22),), "192.0.2.0/24"),
        UfwRule("allow_log", "udp", ((53, 53), (60, 70)), is_narrowed=True, comment="hi", is_ipv6=True),
    ]
