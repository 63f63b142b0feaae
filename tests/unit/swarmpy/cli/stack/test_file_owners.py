"""The owner of a secret's file, if a stack file or a flag names root."""

import pytest

from swarmpy.model.placement.required_capabilities import needed_capabilities
from swarmpy.worker.secrets.files import FileReader


async def deploy(project, keys, more="image: web"):
    web = f"{more}, secrets: [{{source: key, mode: 0400, {keys}}}]"
    project.write("s3cret", "key.txt")
    project.write(f"services: {{web: {{{web}}}}}\nsecrets: {{key: {{file: key.txt}}}}")
    await project.deploy()
    return project.specs["shop_web"].task


def owner(task):
    """Return the owner that a node gives the file, in a task that runs as user 1000."""
    reference = FileReader(1000, 1000).with_access(task.container.secrets[0])
    return int(reference.uid), int(reference.gid)


@pytest.mark.parametrize(("keys", "expected"), [("", (1000, 1000)), ("uid: '0'", (0, 0)), ("gid: 0", (0, 0))])
async def test_an_explicit_owner_is_kept_and_needs_no_root_on_the_node(project, keys, expected):
    task = await deploy(project, keys)
    assert owner(task) == expected
    assert needed_capabilities(task) == needed_capabilities(await deploy(project, ""))


async def test_the_command_in_the_note_gives_a_deployed_file_to_root(project):
    await deploy(project, "")
    await deploy(project, "uid: '0'")
    done = await project.deploy()
    await project.run((done.out + done.err).partition("at once, run `swarmpy ")[2].partition("`")[0] + " -d")
    assert owner(project.specs["shop_web"].task) == (0, 0)


async def test_a_stored_zero_counts_as_omitted_until_a_deploy_replaces_the_tasks_anyway(project):
    stored = await deploy(project, "")
    assert await deploy(project, "uid: '0'") == stored
    assert await deploy(project, "uid: '0'", "image: web, deploy: {replicas: 2}") == stored
    assert owner(await deploy(project, "uid: '0'", "image: 'web:2'")) == (0, 0)
    assert owner(await deploy(project, "uid: '0'", "image: 'web:2'")) == (0, 0)
