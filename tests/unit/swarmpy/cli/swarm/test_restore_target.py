"""The backup target of a rebuilt swarm."""

from types import SimpleNamespace

import pytest

from swarmpy.cli.swarm.restore import _reopen_target
from swarmpy.errors import precondition

TARGET = SimpleNamespace(id="t", name="offsite", url="/backups", credentials={})


class LockedBackups:
    async def targets(self):
        return [TARGET]

    async def update_target(self, _ref, *, take_over=False, **_changes):
        if take_over:
            raise precondition("it is locked")


@pytest.mark.parametrize("is_drill", [False, True])
async def test_a_target_that_cannot_be_taken_over_fails_a_restore_but_not_a_drill(is_drill):
    lines = []
    session, client = SimpleNamespace(echo=lines.append), SimpleNamespace(backups=LockedBackups())
    assert await _reopen_target(session, client, TARGET, read_only=is_drill) is is_drill
    assert ("stays read-only" if is_drill else "--take-over offsite`: it is locked") in lines[0]
