"""A deploy leaves a database on its image when the tag has moved, and says how to take the newer one."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.cli.stack import kept_images
from swarmpy.model.node import Platform
from swarmpy.model.states import Defaults
from swarmpy.registry.reference import parse_reference
from tests.unit.swarmpy.cli.stack.test_compose_defaults import set_defaults

OLD, NEW = (f"sha256:{letter * 64}" for letter in "ab")
DATA = "volumes: ['data:/data']"


@pytest.fixture(autouse=True)
def safe_swarm(cluster):
    set_defaults(cluster, Defaults.SAFE)


@pytest.fixture
def deploy(manager, cluster):
    """Deploy `db` while its tag points to a digest. Return the digest that it then has, and the command's result."""

    def run(digest, keys=DATA, image="postgres:17", flags="", names="s"):
        cluster.digests[image] = cluster.digests[parse_reference(image).familiar()] = digest
        manager.stdin = f"{{services: {{db: {{image: '{image}', {keys}}}}}, volumes: {{data: }}}}"
        done = manager(f"swarmpy stack deploy -d {flags} -c - {names}")
        assert done.status == 0, done.err
        (service,) = cluster.services.values()
        return service.spec.task.container.image.partition("@")[2], done

    return run


@pytest.mark.parametrize(
    ("image", "keys", "flags", "expected"),
    [
        ("postgres:17", DATA, "", OLD),
        ("postgres", DATA, "", OLD),
        ("docker.io/library/postgres:17", DATA, "", OLD),
        ("postgres:17", "volumes: ['data:/data:ro']", "", NEW),
        ("me/app", DATA, "", NEW),
        ("hub.example/library/postgres:17", DATA, "", NEW),
        ("postgres:17", DATA, "--resolve-image always", NEW),
        ("me/app", "pull_policy: missing", "--resolve-image always", NEW),
        ("me/app", "pull_policy: always", "--resolve-image changed", OLD),
        *(("me/app", f"pull_policy: {word}", "", OLD) for word in ("missing", "if_not_present", "never")),
        *(("postgres:17", f"{DATA}, pull_policy: {word}", "", NEW) for word in ("always", "daily", "every_1d12h")),
        *(("postgres:17", f"{DATA}, pull_policy: {word}", "", OLD) for word in ("build", "sometimes", "''")),
    ],
)
def test_digest_after_the_tag_has_moved(deploy, image, keys, flags, expected):
    deploy(OLD, keys, image)
    digest, done = deploy(NEW, keys, image, flags)
    assert digest == expected
    assert ("but a newer" in done.err) == (expected == OLD and not flags)


def test_dockers_defaults_follow_the_tag(deploy, cluster):
    set_defaults(cluster, Defaults.DOCKER)
    deploy(OLD)
    assert deploy(NEW)[0] == NEW


def test_only_the_printed_command_or_another_tag_changes_the_image(deploy, manager):
    deploy(OLD)
    for _ in range(3):
        digest, done = deploy(NEW)
        assert (digest, done.out) == (OLD, "Service s_db is up to date\n")
    assert manager("swarmpy stack plan -c - s").status == 0
    digest, done = deploy(NEW, f"{DATA}, environment: [A=1]", names="s db")
    command = "swarmpy stack deploy --resolve-image always -c - s db"
    assert digest == OLD
    assert f"Note: s_db keeps its image, but a newer postgres:17 exists; to take it, run `{command}`\n" in done.err
    assert deploy(NEW, flags="--resolve-image always", names="s db")[0] == NEW
    assert deploy(OLD, image="postgres:18")[0] == OLD


def test_tag_is_looked_up_once(manager, cluster):
    manager.stdin = f"{{services: {{a: &db {{image: 'postgres:17', {DATA}}}, b: *db}}, volumes: {{data: }}}}"
    for _ in range(2):
        cluster.lookups.clear()
        assert manager("swarmpy stack deploy -d -c - s").status == 0
        assert cluster.lookups.count("postgres:17") == 1


@pytest.mark.parametrize("image", ["postgres:17", "me/app"])
@pytest.mark.parametrize("changed", ["linux/riscv64", "linux/amd64", "linux/amd64/v3"])
def test_only_the_manifests_for_the_nodes_count(deploy, cluster, image, changed):
    for node in list(cluster.nodes.values()):
        cluster.put(replace(node, description=replace(node.description, platform=Platform("linux", "x86_64"))))
    cluster.manifests[OLD] = {name: name for name in ("linux/riscv64", "linux/amd64", "linux/amd64/v3")}
    cluster.manifests[NEW] = {"other" if name == changed else name: name for name in cluster.manifests[OLD]}
    deploy(OLD, image=image)
    digest, done = deploy(NEW, image=image)
    assert (digest == NEW or "but a newer" in done.err) == (changed != "linux/riscv64")


def test_failed_lookup_keeps_the_digest_and_says_unknown(deploy, cluster):
    deploy(OLD)
    cluster.unresolved.add("postgres:17")
    digest, done = deploy(NEW)
    assert digest == OLD and "it is unknown whether a newer postgres:17 exists" in done.err
    assert "different versions" not in done.err


@pytest.mark.parametrize(("on_nodes", "expected"), [({OLD}, OLD), (set(), NEW), ({OLD, NEW}, NEW)])
def test_tag_without_a_digest_is_pinned_once_its_tasks_are_replaced(deploy, cluster, monkeypatch, on_nodes, expected):
    async def digests_on_nodes(*_):
        return set(on_nodes)

    monkeypatch.setattr(kept_images, "digests_on_nodes", digests_on_nodes)
    cluster.unresolved.add("postgres:17")
    deploy(OLD)
    cluster.unresolved.clear()
    digest, done = deploy(NEW)
    assert (digest, done.out) == ("", "Service s_db is up to date\n")
    assert "s_db has no digest, so it is unknown whether a newer postgres:17 exists" in done.err
    digest, done = deploy(NEW, f"{DATA}, environment: [A=1]")
    assert digest == expected
    assert ("the digest that it ran is unknown" in done.err) == (expected == NEW)


@pytest.mark.parametrize(("keys", "expected"), [(DATA, OLD), ("", OLD), ("pull_policy: always", NEW)])
def test_new_service_gets_the_image_that_last_ran_on_its_data(deploy, cluster, keys, expected):
    cluster.data_images["s_db"] = f"postgres:latest@{OLD}"
    digest, done = deploy(NEW, keys, "postgres")
    assert digest == expected
    assert ("gets the image that last ran on its data" in done.err) == (expected == OLD)
