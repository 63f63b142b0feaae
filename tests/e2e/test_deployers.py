"""A deployer's limits on a real cluster with containers, through the user port."""

from __future__ import annotations

import asyncio
import os
import shlex
import sys

import pytest
import pytest_asyncio

from scripts.cluster import ROOT
from scripts.cluster.command_line import Output, reject_stack_traces
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import STACK_LABEL
from tests.support.overlay_swarm import OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module"), pytest.mark.needs("containers")]

SHOP = """\
x-common: &common
  image: web:1
  command: [sh, -c, "mkdir /w; echo $$HOSTNAME >/w/index.html; trap 'exit 0' TERM; httpd -f -p 80 -h /w & wait"]
  deploy: {update_config: {monitor: 1ms}}
services:
  web:
    <<: *common
    ports: ["8080:80"]
    networks: [default, proxy]
    secrets: [key]
    healthcheck: {test: [CMD, "true"], interval: 200ms}
  db:
    <<: *common
    hostname: db-1
    volumes: ["db_data:/data"]
    cap_drop: [ALL]
    cap_add: [NET_BIND_SERVICE, DAC_OVERRIDE]
networks:
  proxy: {external: true}
volumes:
  db_data:
secrets:
  key: {environment: KEY}
"""
DEPLOY = "stack deploy --resolve-image never -c"
VOLUME = f"type=volume,source=shop_db_data,target=/data,volume-label={STACK_LABEL}=shop"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with OverlaySwarm(2) as swarm:
        await swarm.manager.cli("swarm", "update", "--user-port", "2376")
        await swarm.create_network("proxy")
        yield swarm


async def deployer(swarm, name, stack, allow):
    """Create a token, and return a function that runs a command line with it, as a CI job would."""
    created = await swarm.manager.cli("token", "create", "--role", "deployer", "--stack", stack, "--allow", allow, name)
    environ = {**os.environ, "SWARMPY_HOST": swarm.manager.address, "SWARMPY_TOKEN": created.out.strip()}

    async def run(line, **variables):
        process = await asyncio.create_subprocess_exec(
            *(*swarm.manager.location.nsenter, sys.executable, "-m", "swarmpy", *shlex.split(line)),
            env={**environ, "KEY": "first", **variables},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            out, err = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
        reject_stack_traces(err.decode())
        return Output(await process.wait(), out.decode(), err.decode())

    return run


async def test_a_typical_stack_runs_on_workers_and_a_forbidden_key_changes_nothing(swarm, tmp_path):
    ci = await deployer(swarm, "ci", "shop", "port=8080,network=proxy")
    file = tmp_path / "compose.yaml"
    file.write_text(SHOP.replace('"db_data:/data"', '"db_data:/data", "/etc:/host"'))
    refused = await ci(f"{DEPLOY} {file} shop")
    assert (refused.status, refused.out) == (1, "")
    assert (
        f"{file}:15: services.db.volumes[1]: a bind mount of /etc needs the exception `--allow bind=/etc`"
        in refused.err
    )
    assert not await swarm.client.services.list()
    assert not await swarm.client.secrets.list()

    file.write_text(SHOP)
    deployed = await ci(f"{DEPLOY} {file} shop")
    assert deployed.status == 0, deployed.err
    worker = await swarm.client.nodes.get("node2")
    assert {task.node_id for task in await swarm.client.tasks.list()} == {worker.id}
    assert (await ci("service exec shop_web sh -c 'cat /run/secrets/key; wget -qO- db'")).out == "firstdb-1\n"
    assert (await ci(f"{DEPLOY} {file} shop")).out.count("is up to date") == 2

    # An admin's update drops the label that protects the volume, which must not restart the database.
    before = await swarm.live("shop_db")
    await swarm.manager.cli("service", "update", "--mount-add", VOLUME, "shop_db")
    assert [task.id for task in await swarm.live("shop_db")] == [task.id for task in before]

    # With a mount from an admin, the deployer can no longer enter the service or change its code.
    await swarm.manager.cli("service", "update", "--mount-add", f"type=bind,source={tmp_path},target=/host", "shop_db")
    for line in ("service exec shop_db id", "service update --env-add A=1 shop_db"):
        refused = await ci(line)
        assert refused.status
        assert f"`--allow bind={tmp_path}`" in refused.err


async def test_a_removed_stacks_volume_is_not_inherited_by_a_stack_with_a_shorter_name(swarm):
    job = "service create --no-resolve-image --mode replicated-job --restart-condition none"
    mount = "--mount type=volume,source=blog_eu_data,target=/data web:1 sh -c"
    owner, other = await deployer(swarm, "eu", "blog_eu", "subnets"), await deployer(swarm, "blog", "blog", "subnets")
    written = await owner(f"{job} -l {STACK_LABEL}=blog_eu --name blog_eu_db {mount} 'echo 1 >/data/rows'")
    assert written.status == 0, written.err
    await swarm.client.services.remove("blog_eu_db")
    read = await other(f"{job} -l {STACK_LABEL}=blog --name blog_copy {mount} 'cat /data/rows'")
    assert read.status
    assert "volume blog_eu_data on this node belongs to another stack" in read.out + read.err


async def test_an_example_stack_lists_the_exceptions_that_it_needs(swarm):
    ci = await deployer(swarm, "site", "site", "port=auto")
    refused = await ci(f"{DEPLOY} {ROOT}/examples/https/compose.yaml site", PWD=str(ROOT))
    assert refused.status == 1
    assert refused.err.count("`--allow process`") == refused.err.count("`--allow host=localhost`") == 2
    with pytest.raises(SwarmError, match="no such service"):
        await swarm.client.services.get("site_web")


async def test_a_stack_that_overfills_a_network_leaves_addresses_for_another(swarm):
    await swarm.create_network("backend", subnet="10.77.0.0/27")
    app = await deployer(swarm, "app", "app", "network=backend")
    create = "service create --no-resolve-image --network backend --update-monitor 1ms --stop-grace-period 0s"
    greedy = f"-d -l {STACK_LABEL}=app --name app_web --replicas 40 --replicas-max-per-node 1"
    assert (await app(f"{create} {greedy} web:1 sleep 1000")).status == 0
    await swarm.manager.cli(*create.split(), "--name", "db", "--replicas", "4", "web:1", "sleep", "1000")
    await swarm.manager.cli("service", "update", "--force", "--update-parallelism", "0", "db")
    assert any("service app_web holds the most" in task.pending_reason for task in await swarm.tasks("app_web"))
    for name in ("app_web", "db"):
        await swarm.remove(name)
