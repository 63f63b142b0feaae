"""Attaching containers to cluster networks, with the managers available or unreachable."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest

from swarmpy.errors import Code
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.worker.standalone.record import ContainerRecord
from tests.support.api import expect_error
from tests.support.attachments import addresses_by_network, attachment_harness
from tests.support.clock import settle


async def test_container_keeps_its_addresses_and_is_reported_to_managers(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        made = await at.create("db", "front", "bridge")
        assert [one.target for one in made.config.task.networks] == ["id-front", "bridge"]
        assert [(one.row.name, one.address) for one in made.networks] == [("front", "10.1.0.2")]
        await settle()
        assert at.managers.running() == []
        at.start("db")
        await settle()
        assert at.managers.running() == ["db"]
        await at.keeper.remove("db")
        await settle()
        assert at.managers.known == {}


async def test_container_starts_without_managers_and_is_reported_later(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        made = await at.create("db", "front")
        await settle()
        at.managers.away = True
        assert await at.joining.ensure_addresses("db") == made
        assert (await expect_error(at.create("other", "front"))).code is Code.UNAVAILABLE
        at.start("db")
        await settle()
        assert at.managers.running() == []
        at.managers.away = False
        await at.clock.advance(20.0)
        assert at.managers.running() == ["db"]


async def test_running_container_connects_and_disconnects(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db")
        joined = await at.joining.connect(at.start("db").id, NetworkAttachment(target="front", aliases=("main",)))
        assert [one.target for one in joined.config.task.networks] == ["bridge", "id-front"]
        assert [one.row.name for one in at.rewired[-1].networks] == ["front"]
        error = await expect_error(at.joining.connect(joined.id, NetworkAttachment(target="front")))
        assert (error.code, error.message) == (
            Code.ALREADY_EXISTS,
            "container db is already connected to network front",
        )
        wrong = NetworkAttachment(target="back", aliases=("no good",))
        assert (await expect_error(at.joining.connect("db", wrong))).code is Code.INVALID_ARGUMENT
        left = await at.joining.disconnect(joined.id, "front")
        assert ([one.target for one in left.config.task.networks], left.networks) == (["bridge"], ())
        assert at.rewired[-1].networks == ()
        await settle()
        assert at.managers.known == {}
        assert "not connected to network front" in (await expect_error(at.joining.disconnect(left.id, "front"))).message
        assert "only network" in (await expect_error(at.joining.disconnect(left.id, "bridge"))).message


async def test_stopped_container_can_swap_its_only_network(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        for name, *networks in (("db", "front"), ("web",)):  # as programs do it that make containers anew
            made = await at.create(name, *networks)
            left = await at.joining.disconnect(made.id, *(networks or ["bridge"]))
            assert ([one.target for one in left.config.task.networks], left.networks) == (["none"], ())
            joined = await at.joining.connect(made.id, NetworkAttachment(target="back"))
            assert [one.target for one in joined.config.task.networks] == ["id-back"]


async def test_stopped_container_can_replace_its_attachment_settings(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front", "bridge")
        changed = await at.joining.connect("db", NetworkAttachment(target="front", aliases=("main",)))
        assert [(one.target, one.aliases) for one in changed.config.task.networks] == [
            ("id-front", ("main",)),
            ("bridge", ()),
        ]
        assert set(addresses_by_network(changed)) == {"front"}
        at.start("db")
        await settle()
        assert [one.aliases for one in at.managers.known["db"].networks] == [("main",)]


async def test_container_unknown_to_managers_gets_new_addresses(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front")
        await settle()
        at.managers.known.clear()
        at.start("db")
        await settle()
        assert at.keeper.get("db").networks[0].address == "10.1.0.3"
        assert at.rewired[-1].networks[0].address == "10.1.0.3"


async def test_leaving_the_cluster_detaches_cluster_networks(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front")
        at.start("db")
        await at.joining.leave()
        assert at.rewired[-1].networks == ()
        assert [one.target for one in at.keeper.get("db").config.task.networks] == ["front"], (
            "as another's may be called"
        )


async def test_concurrent_connects_both_succeed(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front")
        at.start("db")
        both = (at.joining.disconnect("db", "front"), at.joining.connect("db", NetworkAttachment(target="back")))
        await asyncio.gather(at.joining.connect("db", NetworkAttachment(target="bridge")), *both)
        assert (set(addresses_by_network(at.keeper.get("db"))), [one.row.name for one in at.rewired[-1].networks]) == (
            {"back"},
            ["back"],
        )


async def test_connect_completes_after_client_disconnect(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db")
        at.start("db")
        asked = asyncio.ensure_future(at.joining.connect("db", NetworkAttachment(target="front")))
        await asyncio.sleep(0)
        asked.cancel()
        await settle()
        assert (
            set(addresses_by_network(at.keeper.get("db")))
            == {one.row.name for one in at.rewired[-1].networks}
            == {"front"}
        )


async def test_starting_container_is_connected_once_it_runs(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db")
        at.keeper.update(at.keeper.get("db"), run=1, wanted=True)
        assert set(addresses_by_network(await at.joining.connect("db", NetworkAttachment(target="front")))) == {"front"}
        await settle()
        assert at.rewired == []
        at.start("db")
        await settle()
        assert {one.row.name for one in at.rewired[-1].networks} == {"front"}


async def test_interfaces_match_the_record_after_a_failed_update(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front")
        at.start("db")
        await settle()
        at.links.refusals = 2
        assert (await expect_error(at.joining.connect("db", NetworkAttachment(target="back")))).message == "not now"
        assert set(addresses_by_network(at.keeper.get("db"))) == {"front"}
        at.links.refusals = 1
        assert (await expect_error(at.joining.disconnect("db", "front"))).message == "not now"
        assert addresses_by_network(at.keeper.get("db")) == {}
        await settle()
        assert at.rewired[-1].networks == ()


async def test_disconnect_works_without_managers_and_is_reported_later(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front", "back")
        at.start("db")
        await settle()
        at.managers.away = True
        left = await at.joining.disconnect("db", "front")
        assert set(addresses_by_network(left)) == {one.row.name for one in at.rewired[-1].networks} == {"back"}
        at.managers.away = False
        await at.clock.advance(20.0)
        assert [one.target for one in at.managers.known["db"].networks] == ["id-back"]


async def test_operations_that_need_no_managers_do_not_block(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front")
        at.managers.silent = True
        at.start("db")  # the managers are being told, and do not answer
        await settle()
        async with asyncio.timeout(60.0):  # the fake clock stands still, so a wait for the managers would never end
            await at.create("plain")
            await at.joining.ensure_addresses("db")
            await at.joining.disconnect("db", "front")


async def test_address_reassigned_to_another_container_is_released(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        before = addresses_by_network(await at.create("db", "front", "back"))
        at.start("db")
        await settle()
        del at.managers.known["db"]  # as after a restore from an old snapshot
        at.joining.resend_attachments()
        await settle()
        after = addresses_by_network(at.keeper.get("db"))
        assert after.keys() == before.keys()
        assert not set(after.values()) & set(before.values())
        assert [one.address for one in at.rewired[-1].networks] == list(after.values())


async def test_failed_reattach_detaches_and_is_not_retried(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front", "back")
        at.start("db")
        await settle()
        at.managers.known.clear()
        at.managers.networks.remove("back")
        at.joining.resend_attachments()
        await settle()
        assert (addresses_by_network(at.keeper.get("db")), at.rewired[-1].networks) == ({}, ())
        assert [one.target for one in at.keeper.get("db").config.task.networks] == ["front", "back"]
        calls = at.managers.calls
        await at.clock.advance(60.0)
        assert at.managers.calls == calls
        assert (await expect_error(at.joining.ensure_addresses("db"))).message == "no such network: back"
        await at.joining.disconnect("db", "back")
        assert set(addresses_by_network(at.keeper.get("db"))) == {"front"}


async def test_next_worker_finishes_an_interrupted_change(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front")
        at.start("db")
        await settle()
        rewired = len(at.rewired)
        again = asyncio.create_task(at.joining.run(at.managers))
        await settle()
        assert [[one.row.name for one in one.networks] for one in at.rewired[rewired:]] == [["front"]]
        again.cancel()


async def test_networks_are_reattached_by_name_after_rejoining(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        await at.create("db", "front")
        at.start("db")
        await at.joining.leave()
        assert (addresses_by_network(at.keeper.get("db")), at.managers.known) == ({}, {}), (
            "the managers are told before the node goes"
        )
        again = asyncio.create_task(at.joining.run(at.managers))
        await settle()
        assert (set(addresses_by_network(at.keeper.get("db"))), set(at.managers.known)) == ({"front"}, {"db"})
        again.cancel()


async def test_cluster_networks_are_not_found_outside_a_swarm(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path, member=False) as at:
        await at.create("plain")
        assert "is not in a swarm" in (await expect_error(at.create("db", "front"))).message


@pytest.mark.parametrize("only", ["host", "none"])
async def test_exclusive_network_modes_reject_other_networks(tmp_path: Path, only: str) -> None:
    async with attachment_harness(tmp_path) as at:
        record = at.start((await at.create("db", only)).id)
        error = await expect_error(at.joining.connect(record.id, NetworkAttachment(target="front")))
        assert f"uses network mode {only}, which cannot be combined" in error.message
        plain = await at.create("plain")
        assert (
            "can only be set when a container is created"
            in (await expect_error(at.joining.connect(plain.id, NetworkAttachment(target=only)))).message
        )


def test_record_from_an_older_release_has_no_networks() -> None:
    old = msgspec.msgpack.encode({"id": "a", "name": "a", "config": {"task": {}}})
    assert msgspec.msgpack.decode(old, type=ContainerRecord).networks == ()
