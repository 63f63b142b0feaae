"""Tests of the routed subnets that a node reports."""

from __future__ import annotations

from pathlib import Path

from swarmpy.worker.machine.routes import MAX_SUBNETS, parse, routed_subnets
from swarmpy.worker.network.link.names import is_node_device

TABLE = """\
Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
eth0	00000000	FE002A0A	0003	0	0	0	00000000	0	0	0
eth0	0001000A	00000000	0001	0	0	0	00FFFFFF	0	0	0
eth0	0002000A	FE002A0A	0003	0	0	0	00FFFFFF	0	0	0
eth0	05002A0A	00000000	0005	0	0	0	FFFFFFFF	0	0	0
tun0	000010AC	00000000	0001	0	0	0	0000F0FF	0	0	0
spfc66eb-0	008013AC	00000000	0001	0	0	0	00F0FFFF	0	0	0
"""


def test_own_links_default_route_and_host_routes_are_skipped(tmp_path: Path) -> None:
    table = tmp_path / "route"
    table.write_text(TABLE)
    assert routed_subnets(is_node_device, table) == ("172.16.0.0/12", "10.0.1.0/24", "10.0.2.0/24")


def test_an_interface_that_only_has_a_name_like_ours_is_listed() -> None:
    rows = ("spine0 0000080A 00000000 1 0 0 0 00FFFFFF", "spmeshfc66eb 0000090A 00000000 1 0 0 0 00FFFFFF")
    assert parse("\n".join(["", *rows]), is_node_device) == ("10.8.0.0/24",)


def test_subnet_inside_a_larger_one_is_kept() -> None:
    """The machine is on 10.0.0.0/24, and a gateway leads to all other private addresses."""
    rows = ("eth0 0000000A 010010AC 3 0 0 0 000000FF", "eth1 0000000A 00000000 1 0 0 0 00FFFFFF")
    assert parse("\n".join(["", *rows]), is_node_device) == ("10.0.0.0/8", "10.0.0.0/24")


def test_adjacent_subnets_are_merged() -> None:
    rows = [f"flannel.1 00{n:02X}F40A 0 3 0 0 0 00FFFFFF" for n in range(256)]
    assert parse("\n".join(["", *rows]), is_node_device) == ("10.244.0.0/16",)
    halves = ("tun0 00000000 0108080A 3 0 0 0 00000080", "tun0 00000080 0108080A 3 0 0 0 00000080")
    assert parse("\n".join(["", *halves]), is_node_device) == ("0.0.0.0/1", "128.0.0.0/1")


def test_only_the_largest_subnets_are_reported() -> None:
    rows = [f"eth0 0000{n:02X}0A 0 1 0 0 0 {'0000FFFF' if n == 200 else '00FFFFFF'}" for n in range(1, 255)]
    rows += [f"eth0 00{n:02X}{n:02X}0B 0 1 0 0 0 00FFFFFF" for n in range(0, 255, 2)]
    told = parse("\n".join(["", *rows]), is_node_device)
    assert len(told) == MAX_SUBNETS
    assert told[0] == "10.200.0.0/16"
