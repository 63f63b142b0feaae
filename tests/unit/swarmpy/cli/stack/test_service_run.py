"""The flags that `service run` shares with `docker compose run`."""

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import Grant, Role

STACK = """\
services:
  web: {image: web, environment: {KEPT: a, MODE: old, TOKEN: "secret://token"}}
secrets: {token: {content: hunter2}}
"""


@pytest.fixture(autouse=True)
async def deployed(project):
    project.write(STACK)
    await project.deploy()


async def test_a_detached_run_prints_its_job_which_has_the_variables(project):
    project.shell.environ["FROM_SHELL"] = "b"
    done = await project.run("service run -d -e MODE=new -e FROM_SHELL -e UNSET --env TOKEN=plain shop_web ls -d")
    container = project.specs[done.out.strip()].task.container
    assert set(container.env) == {"KEPT=a", "MODE=new", "FROM_SHELL=b", "TOKEN=plain"}
    assert (container.args, container.secrets) == (("ls", "-d"), ())
    assert "`swarmpy service logs shop_web-run1`" in done.err
    assert "MODE=old" in project.specs["shop_web"].task.container.env


@pytest.mark.parametrize(("flags", "error"), [("-d --rm", "swarmpy service rm"), ("-d -e =x", "use KEY=value")])
async def test_bad_flags_start_nothing(project, flags, error):
    assert error in (await project.run(f"service run {flags} shop_web ls", status=2)).err
    assert list(project.specs) == ["shop_web"]


@pytest.mark.parametrize("grant", [Grant(Role.OPERATOR, ("shop",)), Grant(Role.DEPLOYER, ("shop",))])
async def test_a_run_is_refused_to_a_user_who_could_not_create_its_job(project, grant):
    """The swarm has no worker, and this deployer may not use managers."""
    user = await project.api.user(grant)
    with pytest.raises(SwarmError) as raised:
        await user.services.run_detached("shop_web", ["ls"], env=["A=b"])
    assert raised.value.code is Code.PERMISSION_DENIED
    assert list(project.specs) == ["shop_web"]


async def test_a_deployer_sets_variables(project):
    deployer = await project.api.user(Grant(Role.DEPLOYER, ("shop",), allow=("managers",)))
    job = await deployer.services.run_detached("shop_web", ["ls"], env=["A=b"])
    assert "A=b" in job.spec.task.container.env
