"""Lookup of containers on other nodes."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.profiles import SocketAccessProfile
from swarmpy.engine_api.remote_tasks import locate_container, task_id_prefixes
from swarmpy.errors import Code, SwarmError
from swarmpy.util.ids import ID_LENGTH, base36


@given(st.integers(0, 2**128 - 1), st.integers(12, 63))
def test_prefixes_of_a_short_container_id_cover_its_task(number, length):
    task_id = base36(number, ID_LENGTH)
    assert task_id.startswith(task_id_prefixes(to_docker_id(task_id)[:length]))


@pytest.mark.parametrize("profile", SocketAccessProfile)
async def test_only_a_full_socket_asks_the_managers_and_their_failure_is_a_404(profile):
    lookups = []

    async def running_tasks(ref):
        lookups.append(ref)
        raise SwarmError(Code.UNAVAILABLE, "no quorum")

    async def path_container():
        raise ApiError(404, "No such container")

    client = SimpleNamespace(
        services=SimpleNamespace(running_tasks=running_tasks), containers=SimpleNamespace(get=None)
    )
    call = SimpleNamespace(client=client, profile=profile, path_container=path_container, path_param=lambda _: "web.1")
    with pytest.raises(ApiError, match="No such container"):
        await locate_container(call)
    assert lookups == (["web.1"] if profile is SocketAccessProfile.FULL else [])
