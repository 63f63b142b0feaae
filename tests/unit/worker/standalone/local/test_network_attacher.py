"""Attaching containers to local networks, with or without a cluster."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from swarmpy.model.spec.service_spec import NetworkAttachment
from tests.support.api import expect_error
from tests.support.attachments import AttachmentHarness, addresses_by_network, attachment_harness
from tests.support.clock import settle


def on_links(at: AttachmentHarness) -> dict[str, str]:
    return {one.row.name: one.address for one in at.rewired[-1].networks}


@pytest.mark.parametrize("member", [True, False])
async def test_local_networks_need_no_managers(tmp_path: Path, member: bool) -> None:
    async with attachment_harness(tmp_path, member=member) as at:
        at.create_local_network("mine")
        made = await at.create("db", "mine", "bridge")
        assert [(one.row.name, one.address, one.own) for one in made.networks] == [("mine", "10.9.0.2", True)]
        assert [one.target for one in made.config.task.networks] == ["own-mine", "bridge"]
        at.start("db")
        at.create_local_network("more")
        joined = await at.joining.connect("db", NetworkAttachment(target="more", address="10.9.0.40"))
        assert addresses_by_network(joined) == {"mine": "10.9.0.2", "more": "10.9.0.40"}
        assert [one.row.name for one in at.rewired[-1].networks] == ["mine", "more"]
        assert addresses_by_network(await at.joining.disconnect("db", "mine")) == {"more": "10.9.0.40"}
        await settle()
        assert at.managers.known == {}


@pytest.mark.parametrize("member", [True, False])
@pytest.mark.parametrize("refs", [["own-mine-and"], ["own-m"], ["own-mine-and-more", "mine-and-more"]])
async def test_a_network_is_joined_once_by_name_id_or_prefix(tmp_path: Path, member: bool, refs: list[str]) -> None:
    async with attachment_harness(tmp_path, member=member) as at:
        at.create_local_network("mine-and-more")
        made = await at.create("db", *refs)
        assert [one.target for one in made.config.task.networks] == ["own-mine-and-more"]
        assert len(made.networks) == 1


async def test_container_can_use_local_and_cluster_networks(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        at.create_local_network("mine")
        made = await at.create("db", "front", "mine", "back")
        assert [(one.row.name, one.own) for one in made.networks] == [("front", False), ("mine", True), ("back", False)]
        at.start("db")
        await settle()
        assert [one.target for one in at.managers.known["db"].networks] == ["id-front", "id-back"]
        at.managers.known.clear()  # as after a restore from an old snapshot
        at.joining.resend_attachments()
        await settle()
        assert addresses_by_network(at.keeper.get("db")).keys() == {"front", "mine", "back"}
        await at.joining.leave()
        assert addresses_by_network(at.keeper.get("db")) == {"mine": "10.9.0.2"} == on_links(at)


async def test_links_are_allowed_only_on_local_networks(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        at.start((await at.create("db")).id)
        error = await expect_error(at.joining.connect("db", NetworkAttachment(target="front", links=("a:b",))))
        assert "can only be set on local networks" in error.message


async def test_static_address_on_cluster_network_is_requested_from_the_managers(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path) as at:
        at.start((db := await at.create("db")).id)
        await at.joining.connect("db", NetworkAttachment(target="front", address="10.1.0.2"))
        assert addresses_by_network(at.keeper.get("db")) == {"front": "10.1.0.2"}
        assert [attachment.address for attachment in at.managers.known[db.id].networks] == ["10.1.0.2"]


async def test_successor_gets_its_predecessors_address_on_start(tmp_path: Path) -> None:
    """`docker compose up` makes it, and has it join its networks, while the other one runs."""
    async with attachment_harness(tmp_path) as at:
        at.start((await at.create("old", "front")).id)
        await at.create("new")
        joined = await at.joining.connect("new", NetworkAttachment(target="front", address="10.1.0.2"))
        assert addresses_by_network(joined) == {}
        assert "already in use" in (await expect_error(at.joining.ensure_addresses("new", starts=True))).message
        await at.keeper.remove("old")
        at.managers.given = 1
        assert addresses_by_network(await at.joining.ensure_addresses("new", starts=True)) == {"front": "10.1.0.2"}


async def test_address_of_a_just_removed_container_is_reusable(tmp_path: Path) -> None:
    """The managers are to hear of that first: they may still be told what was before."""
    async with attachment_harness(tmp_path) as at:
        assert addresses_by_network(await at.create("old", "front")) == {"front": "10.1.0.2"}
        await at.create("new")
        await settle()
        at.managers.slow_calls = 1
        at.start("old")
        await settle()
        await at.keeper.remove("old")
        at.managers.given = 1
        joined = await at.joining.connect("new", NetworkAttachment(target="front", address="10.1.0.2"))
        assert addresses_by_network(joined) == {"front": "10.1.0.2"}


async def test_rename_updates_dns(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path, member=False) as at:
        at.create_local_network("mine")
        await at.create("db", "mine")
        at.start("db")
        await settle()
        at.keeper.update(at.keeper.get("db"), name="main")
        at.joining.schedule_refresh("db")
        await settle()
        assert at.rewired[-1].name == "main"


async def test_next_worker_finishes_interface_changes(tmp_path: Path) -> None:
    async with attachment_harness(tmp_path, member=False) as at:
        at.create_local_network("mine")
        await at.create("db", "mine")
        at.start("db")
        await settle()
        at.rewired.clear()
        again = asyncio.create_task(at.joining.run_interface_sync())  # as the next worker does
        await settle()
        assert on_links(at) == addresses_by_network(at.keeper.get("db")) == {"mine": "10.9.0.2"}
        again.cancel()
