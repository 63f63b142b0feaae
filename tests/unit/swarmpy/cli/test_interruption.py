"""Ctrl-C during a wait says what continues on the managers, and how to follow or cancel it."""

import asyncio
import signal

import pytest

from swarmpy.errors import precondition
from swarmpy.model.storage.backup import BackupStatus
from swarmpy.model.storage.volume_transfer import TransferPlan, VolumeTransfer

MOVE = VolumeTransfer(id="t", volumes=("data", "wal"), node_id="n2", node_name="n2", old_node_id="n1")
SEE = "continues on the managers: see `swarmpy operation ls`, or cancel it with"


async def press_ctrl_c(*_, **__):
    signal.raise_signal(signal.SIGINT)
    await asyncio.Event().wait()


def returning(value):
    async def call(*_, **__):
        return value

    return call


@pytest.fixture
def patch(monkeypatch):
    def patch_client(owner, **methods):
        for name, method in methods.items():
            monkeypatch.setattr(f"swarmpy.client.{owner}.{name}", method)

    return patch_client


def test_a_move(manager, patch):
    patch("transfers.Transfers", plan_move=returning(TransferPlan(MOVE)), move=returning(MOVE), wait=press_ctrl_c)
    outcome = manager("swarmpy volume move data --to n2")
    assert (outcome.status, outcome.err) == (130, f"The move of volume data, wal {SEE} `swarmpy volume cancel data`.\n")


def test_nothing_continues_before_the_request(manager, patch):
    patch("transfers.Transfers", plan_move=press_ctrl_c)
    assert manager("swarmpy volume move data --to n2").err == "Interrupted.\n"


def test_a_trial_restore(manager, patch):
    patch("backups.Backups", start=returning([BackupStatus(id="data")]), wait=press_ctrl_c)
    assert manager("swarmpy backup verify db").err == f"The read-back {SEE} `swarmpy operation cancel ID`.\n"


def test_a_wait_that_has_failed_is_not_said_to_continue(manager, patch):
    async def renew(_, host):
        if host == "a.example":
            raise precondition("no such route")
        await press_ctrl_c()

    patch("routes.Routes", renew=renew)
    assert manager("swarmpy route renew a.example b.example").err.count("The renewal continues") == 1


def test_several_services(manager, monkeypatch):
    for name in ("api", "web"):
        manager(f"swarmpy service create -d --process --name {name} sleep 1")
    monkeypatch.setattr("swarmpy.deploy.rollout.group.RolloutGroup.wait", press_ctrl_c)
    assert "Use `swarmpy service ps api web` to check progress." in manager("swarmpy service scale api=2 web=2").err
