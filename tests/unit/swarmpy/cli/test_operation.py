"""The output of `swarmpy operation`."""

import json

from swarmpy.errors import precondition
from swarmpy.model.reports.operation import Operation
from tests.support.control import NOW

MOVE = Operation("move/data", "move", "volume data", service="db", step="copying", since=NOW - 115)
REBOOT = Operation("reboot/n2", "reboot", "node n2", step="queued", since=NOW, waits_for="waits for the move")


def test_ls_shows_what_each_operation_waits_for(manager, monkeypatch):
    async def list_operations(_):
        return [MOVE, REBOOT]

    monkeypatch.setattr("swarmpy.client.operations.Operations.list", list_operations)
    assert manager("swarmpy operation ls").out.splitlines() == [
        "ID          SERVICE   STEP      SINCE           STATUS",
        "move/data   db        copying   2 minutes ago   in progress",
        "reboot/n2             queued    5 seconds ago   waits for the move",
    ]
    rows = map(json.loads, manager("swarmpy operation ls --format json").out.splitlines())
    assert [row["WaitsFor"] for row in rows] == ["", "waits for the move"]


def test_cancel_continues_after_a_refusal_and_fails(manager, monkeypatch):
    async def cancel(_, ref):
        if ref != REBOOT.id:
            raise precondition("it is being swapped")
        return REBOOT

    monkeypatch.setattr("swarmpy.client.operations.Operations.cancel", cancel)
    outcome = manager("swarmpy operation cancel import/data reboot/n2")
    assert (outcome.out, outcome.err) == ("Canceled the reboot of node n2.\n", "Error: it is being swapped\n")
    assert outcome.status == 1
