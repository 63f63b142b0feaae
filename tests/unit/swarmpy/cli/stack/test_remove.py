"""`stack rm` beside a deploy, and with a deployer's token."""

from contextlib import nullcontext

import pytest

from swarmpy.deploy import DeployListener, DeployOptions, deploy_stack
from swarmpy.deploy.console import Console
from swarmpy.deploy.remove import remove_stacks
from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import SECRETS, VOLUME_CLAIMS
from swarmpy.model.storage.volume_claim import VolumeClaim
from tests.support.store import put
from tests.support.users import grant


async def deploy(project, keys=""):
    project.write("password", "key")
    services = f"services: {{db: {{image: db, secrets: [key], {keys}}}}}"
    project.write(services + "\nsecrets: {key: {file: key}}\nvolumes: {data: {}}")
    await project.deploy()


def secrets(project):
    return [secret.name for secret in project.api.store.view().all(SECRETS)]


async def test_a_removal_fails_if_a_deploy_has_created_the_services_again(project, monkeypatch):
    async def deploy_meanwhile(client, service_ids):
        await deploy_stack(client, DeployOptions("shop", project.directory, {}, detach=True, resolve_image="never"))

    await deploy(project)
    monkeypatch.setattr("swarmpy.deploy.remove.tasks_gone", deploy_meanwhile)
    done = await project.run("stack rm shop", status=1)
    assert "stack shop was deployed while it was being removed" in done.err and "Removing secret" not in done.out
    assert list(project.specs) == ["shop_db"]


@pytest.mark.parametrize(("keys", "kept"), [("volumes: [data:/d]", ["shop_key"]), ("", [])])
async def test_a_deployer_leaves_the_secrets_of_a_stack_with_data_to_an_admin(project, monkeypatch, keys, kept):
    await deploy(project, keys)
    deployer = await project.api.user(grant("deployer", "shop"))
    monkeypatch.setattr(type(deployer), "has_node", property(lambda client: client is not deployer))
    for _ in range(2):
        await remove_stacks(DeployListener(), Console(), deployer, ["shop"], detach=True)
        assert (secrets(project), project.specs) == (kept, {})
    await project.run("stack rm -d shop")
    assert not secrets(project)


@pytest.mark.parametrize("data", ["mounted", "left", "none"])
async def test_the_managers_keep_such_a_secret_whichever_client_removes_it(project, data):
    await deploy(project, "volumes: [data:/d]")
    deployer = await project.api.user(grant("deployer", "shop"))
    await project.run("service update -d --secret-rm shop_key shop_db" if data == "mounted" else "service rm shop_db")
    if data == "left":
        await put(project.api.store, VOLUME_CLAIMS, VolumeClaim("claim", "shop_db", 1, "shop_data", "a"))
    with nullcontext() if data == "none" else pytest.raises(SwarmError, match="have an admin remove it"):
        await deployer.secrets.remove("shop_key")
    assert secrets(project) == ([] if data == "none" else ["shop_key"])
