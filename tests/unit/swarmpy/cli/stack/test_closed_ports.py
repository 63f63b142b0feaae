"""A stack file's database ports, and its `x-allow` lists."""

import pytest

STACK = "services: {db: {image: redis, ports: [%s]}}"


async def deploy(project, status=0):
    done = await project.deploy(status=status)
    return done.out + done.err


async def test_the_edit_in_the_note_opens_the_port(project):
    project.write(STACK % "'6379:6379'")
    output = await deploy(project)
    assert output.count("the database port 6379 of shop_db is closed to public clients") == 1
    project.write(STACK % output.partition("in `ports` as `")[2].partition("`")[0].replace("ADDRESS", "198.51.100.7"))
    assert "closed to public clients" not in await deploy(project)
    ((port,),) = (spec.endpoint.ports for spec in project.specs.values())
    assert (port.published, port.allow) == (6379, ("198.51.100.7/32",))


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("x-allow: []", "x-allow is empty"),
        ("x-allow: [0.0.0.0]", "to allow all clients, write any"),
        ("x-allow: office", 'invalid source "office"'),
        ("x-alow: [private]", "spell it x-allow"),
        ("allow: [private]", "allow is not a key"),
    ],
)
async def test_a_list_that_would_not_work_is_refused(project, keys, message):
    project.write(STACK % f"{{target: 80, published: 80, {keys}}}")
    assert message in await deploy(project, status=1)
    assert not project.specs


async def test_a_list_beside_the_ports_is_refused(project):
    project.write("services: {web: {image: web, ports: ['80:80'], x-allow: [private]}}")
    assert "would leave the ports unrestricted: put it in an entry of `ports`" in await deploy(project, status=1)
    assert not project.specs


async def test_an_update_of_a_port_keeps_its_list_unless_it_has_one(project):
    project.write(STACK % "{target: 80, published: 8080, x-allow: [private]}")
    await deploy(project)
    for port, allow in (("8080:9000", ("private",)), ("8080:9000,allow=any", ("any",))):
        await project.run(f"service update --detach --publish-add {port} shop_db")
        ((updated,),) = (spec.endpoint.ports for spec in project.specs.values())
        assert (updated.target, updated.allow) == (9000, allow)
