"""What `backup run` and `backup verify` take as arguments."""

import pytest

from swarmpy.errors import not_found
from swarmpy.model.storage.backup import BackupPoint, BackupStatus
from tests.unit.swarmpy.cli.test_interruption import returning

SAVED = BackupStatus(id="data", volume="data", service="db", schedule="@daily", latest=BackupPoint("1" * 8))


@pytest.mark.parametrize("command", ["run", "verify"])
def test_a_volume_stands_for_its_service(manager, monkeypatch, command):
    started = []

    async def start(_, service, work):
        if service != "db":
            raise not_found(f"no such service: {service}")
        started.append(service)
        return [SAVED]

    monkeypatch.setattr("swarmpy.client.backups.Backups.start", start)
    monkeypatch.setattr("swarmpy.client.backups.Backups.list", returning([SAVED]))
    outcome = manager(f"swarmpy backup {command} --detach data typo")
    assert (started, outcome.status, outcome.err) == (["db"], 1, "Error: no such service: typo\n")


@pytest.mark.parametrize("is_admin", [True, False])
def test_a_service_stands_for_its_volumes(manager, monkeypatch, is_admin):
    async def points(_, volume, target):
        if volume != "data" and not is_admin:
            raise not_found(f"there is no backup of volume {volume}")
        return [SAVED.latest] if volume == "data" else []

    monkeypatch.setattr("swarmpy.client.backups.Backups.points", points)
    monkeypatch.setattr("swarmpy.client.backups.Backups.list", returning([SAVED]))
    assert manager("swarmpy backup ls db --format '{{.Volume}} {{.ID}}'").out == "data 11111111\n"
    assert manager("swarmpy backup ls db").out.split("\n")[0].endswith("VOLUME")
    assert "VOLUME" not in manager("swarmpy backup ls data").out
    assert manager("swarmpy backup ls typo").status == (0 if is_admin else 1)
