"""The self-test waits for tasks that use two trees of a project directory. COMPAT(0.11.0)."""

import json
import socket

import pytest

from swarmpy.errors import SwarmError
from swarmpy.provision import self_test
from tests.support.projects import write_files

STATE = "volumes/shop_files-site-5e0c41a7/_data/.swarmpy"
USERS = json.dumps([{"task_id": "t", "service": "shop_web", "archive": "a", "location": "site", "is_writer": True}])
FORKED = {"1/files/site/a": "", "1/users": USERS, "2/users": USERS}


@pytest.mark.parametrize(
    ("files", "is_running", "is_refused"),
    [
        (FORKED, True, True),
        (FORKED, False, False),
        ({"1/users": USERS}, True, False),
        (FORKED | {"1/users": "[]"}, True, False),
        (FORKED | {"1/users": "damaged"}, True, False),
        ({"scratch/files/a": "", "scratch/users": USERS}, True, False),
    ],
)
def test_only_a_second_tree_in_use_is_refused(tmp_path, monkeypatch, files, is_running, is_refused):
    async def may_upgrade(_):
        return True

    monkeypatch.setattr(self_test, "_may_upgrade", may_upgrade)
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    write_files(tmp_path / STATE, files)
    (state_dir := tmp_path.relative_to(tmp_path)).joinpath("run").mkdir()
    with socket.socket(socket.AF_UNIX) as node:
        node.bind("run/node.sock")
        if is_running:
            node.listen()
        if not is_refused:
            self_test.check_swarm(state_dir)
            return
        with pytest.raises(SwarmError, match=r"two copies of a project directory.*shop_web") as refusal:
            self_test.check_swarm(state_dir)
    assert len(refusal.value.message) <= 200 and "\n" not in refusal.value.message
