"""HAProxy's files, and the requests to start and stop it."""

import contextlib
import socket
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.daemon import haproxy
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.networking.route import EdgeSpec
from swarmpy.worker.edge.process import HaproxyProcess, Publisher
from tests.support.haproxy_supervisor import SyncOnlySupervisor
from tests.support.ports import free_port

OWN_NAME = Path("/proc/self/comm").read_text().strip()


async def test_haproxy_is_stopped_even_if_no_file_can_be_written(tmp_path):
    config, should_run = tmp_path / "run" / haproxy.CONFIG, []

    async def sync():
        should_run.append(config.exists())

    process = HaproxyProcess(tmp_path, ["127.0.0.1"], SyncOnlySupervisor(sync))
    await process.configure(EdgeSpec(http_port=free_port(), https_port=free_port()))
    for path in list(config.parent.iterdir()):
        path.with_name(f"{path.name}.new").mkdir()  # makes atomic writes fail, as a full disk does
    await process.configure(None)
    assert should_run == [True, False]
    assert not HaproxyProcess(tmp_path, ["127.0.0.1"], SyncOnlySupervisor(sync)).is_listening


async def test_configuration_changes_with_the_source_address_and_not_with_the_worker(tmp_path):
    settings, texts = EdgeSpec(http_port=free_port(), https_port=free_port()), []

    async def sync():
        texts.append((tmp_path / "run" / haproxy.CONFIG).read_text())

    for source in ("10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.2", "10.0.0.1"):
        await HaproxyProcess(tmp_path, ["127.0.0.1"], SyncOnlySupervisor(sync), source).configure(settings)
    assert texts[0] == texts[1] != texts[2] == texts[3] != texts[4]


async def test_a_running_haproxy_is_not_restarted_into_a_missing_program(tmp_path):
    settings, errors, config = EdgeSpec(http_port=free_port(), https_port=free_port()), [None], haproxy.CONFIG

    async def sync():
        assert (tmp_path / "run" / config).exists()

    async def find_error():
        return errors[-1]

    await HaproxyProcess(tmp_path, ["127.0.0.1"], SyncOnlySupervisor(sync), "", find_error).configure(settings)
    before = (tmp_path / "run" / config).read_text()
    errors.append(precondition("haproxy is missing"))
    restarted = HaproxyProcess(tmp_path, ["127.0.0.1"], SyncOnlySupervisor(sync), "", find_error)
    with contextlib.chdir(restarted.admin_socket.parent), socket.socket(socket.AF_UNIX) as running:
        running.bind(restarted.admin_socket.name)
        running.listen()
        assert await restarted.configure(settings) == []
        await restarted.configure(replace(settings, http_port=free_port()))
        with pytest.raises(SwarmError, match="haproxy is missing"):
            await restarted.restart(restarted.replacement)
    assert (tmp_path / "run" / config).read_text() == before


async def test_the_holder_of_a_port_is_named_once(tmp_path):
    async def sync():
        pass

    http, https = free_port(), free_port()
    process, settings = (
        HaproxyProcess(tmp_path, ["127.0.0.1", "127.0.0.2"], SyncOnlySupervisor(sync)),
        EdgeSpec(http_port=http, https_port=https),
    )
    with socket.create_server(("127.0.0.1", http)), socket.create_server(("127.0.0.2", http)):
        (problem,) = await process.configure(settings)
        assert f"in use by the program {OWN_NAME}; remove that once its sites have routes" in problem
        (problem,) = await process.configure(settings, [Publisher("shop_proxy", http)])
        assert "in use by service shop_proxy;" in problem
    (problem,) = await process.configure(settings, [Publisher("shop_proxy", https, is_diverting=True)])
    assert (process.closed_ports, "in use by service shop_proxy;" in problem) == ([https], True)
    assert (await process.configure(settings), process.closed_ports) == ([], [])
