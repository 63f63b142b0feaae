"""A deploy leaves a service with data on its image when the tag has moved, and says how to take the newer one."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.deploy import kept_images
from swarmpy.deploy.image_resolver import with_image
from swarmpy.manager.api import dry_run
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.cluster.node import Platform
from swarmpy.model.states import Defaults
from swarmpy.registry.reference import parse_reference
from tests.unit.swarmpy.cli.stack.test_compose_defaults import set_defaults

OLD, NEW = (f"sha256:{letter * 64}" for letter in "ab")
DATA = "volumes: ['data:/data']"


def rebuild_for(cluster, changed, architectures=("x86_64",)):
    """Give the nodes architectures, and make NEW an index that differs from OLD in one platform's manifest."""
    first = next(iter(cluster.nodes.values()))
    nodes = [*cluster.nodes.values(), *(replace(first, id=name) for name in architectures[1:])]
    for node in nodes:
        platform = Platform("linux", node.id if node.id in architectures else architectures[0])
        cluster.put(replace(node, description=replace(node.description, platform=platform)))
    platforms = ("linux/riscv64", "linux/amd64", "linux/amd64/v3", "linux/arm/v7")
    cluster.manifests[OLD] = {name: name for name in platforms}
    cluster.manifests[NEW] = {"other" if name == changed else name: name for name in platforms}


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
        ("me/app", DATA, "", OLD),
        ("hub.example/team/postgres:17", DATA, "", OLD),
        ("me/app", "", "", NEW),
        ("me/app", "volumes: ['/var/run/docker.sock:/var/run/docker.sock']", "", NEW),
        ("me/app", f"{DATA}, build: .", "", NEW),
        ("me/app", f"{DATA}, build: ., pull_policy: missing", "", OLD),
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


def test_dockers_defaults_keep_the_image_too(deploy, cluster):
    set_defaults(cluster, Defaults.DOCKER)
    deploy(OLD)
    assert deploy(NEW)[0] == OLD


def test_only_the_printed_command_or_another_tag_changes_the_image(deploy, manager):
    deploy(OLD)
    for _ in range(3):
        digest, done = deploy(NEW)
        assert (digest, done.out) == (OLD, "Service s_db is up to date\n")
    assert manager("swarmpy stack plan -c - s").status == 0
    digest, done = deploy(NEW, f"{DATA}, environment: [A=1]", names="s db")
    command = "swarmpy stack deploy --resolve-image always -c - s db"
    assert digest == OLD
    assert done.err.splitlines()[-1] == (
        f"Note: s_db keeps its image, but a newer postgres:17 exists ({NEW[:19]}); to take it, run `{command}`; to "
        "always take it, set `pull_policy: always`"
    )
    assert deploy(NEW, flags="--resolve-image always", names="s db")[0] == NEW
    assert deploy(OLD, image="postgres:18")[0] == OLD


@pytest.fixture
def deploy_all(manager, cluster):
    """Deploy services with the image `me/app` while its tag points to a digest. Return their digests by name."""

    def run(digest, names="", status=0, **services):
        cluster.digests["me/app"] = cluster.digests["me/app:latest"] = digest
        members = ", ".join(f"{name}: {{image: me/app, {keys}}}" for name, keys in services.items())
        manager.stdin = f"{{services: {{{members}}}, volumes: {{data: }}}}"
        done = manager(f"swarmpy stack deploy -d -c - s {names}")
        assert done.status == status, done.err
        images = {service.name[2:]: service.spec.task.container.image for service in cluster.services.values()}
        return {name: image.partition("@")[2] for name, image in images.items()}, done

    return run


@pytest.mark.parametrize(
    ("web", "worker", "expected"),
    [
        (DATA, "", (OLD, OLD)),
        ("", "", (NEW, NEW)),
        (DATA, "pull_policy: always", (NEW, NEW)),
        (DATA, "build: .", (NEW, NEW)),
        ("pull_policy: missing", "", (OLD, OLD)),
        ("pull_policy: missing", "pull_policy: always", (OLD, NEW)),
    ],
)
def test_services_with_one_tag_stay_or_move_together(deploy_all, web, worker, expected):
    deploy_all(OLD, web=web, worker=worker)
    digests, _ = deploy_all(NEW, web=web, worker=worker)
    assert (digests["web"], digests["worker"]) == expected


def test_a_group_holds_new_and_chosen_services_and_its_command_moves_them_all(deploy_all, manager, cluster):
    deploy_all(OLD, web=DATA, worker="")
    assert deploy_all(NEW, "worker", web=DATA, worker="")[0] == {"web": OLD, "worker": OLD}
    digests, done = deploy_all(NEW, web=DATA, worker="", cron="")
    assert set(digests.values()) == {OLD} and "Note: s_web, like s_worker, keeps its image" in done.err
    assert manager(done.err.splitlines()[-1].split("`")[1]).status == 0
    assert all(service.spec.task.container.image.endswith(NEW) for service in cluster.services.values())


def test_a_new_service_with_data_does_not_hold_the_others(deploy_all):
    deploy_all(OLD, worker="")
    assert deploy_all(NEW, web=DATA, worker="")[0] == {"web": NEW, "worker": NEW}


def test_an_image_that_was_loaded_by_hand_is_not_pinned(deploy, cluster):
    cluster.unresolved |= {"me/app", "me/app:latest"}
    deploy(OLD, image="me/app")
    digest, done = deploy(NEW, f"{DATA}, environment: [A=1]", "me/app")
    assert (digest, done.err) == ("", "")


def test_tag_is_looked_up_once(manager, cluster):
    manager.stdin = f"{{services: {{a: &db {{image: 'postgres:17', {DATA}}}, b: *db}}, volumes: {{data: }}}}"
    for _ in range(2):
        cluster.lookups.clear()
        assert manager("swarmpy stack deploy -d -c - s").status == 0
        assert cluster.lookups.count("postgres:17") == 1


@pytest.mark.parametrize("keys", [DATA, ""])
@pytest.mark.parametrize("changed", ["linux/riscv64", "linux/amd64", "linux/amd64/v3"])
def test_only_the_manifests_for_the_nodes_count(deploy, cluster, keys, changed):
    rebuild_for(cluster, changed)
    deploy(OLD, keys)
    digest, done = deploy(NEW, keys)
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
def test_new_service_gets_the_image_that_last_ran_on_its_data(deploy, monkeypatch, keys, expected):
    monkeypatch.setattr(dry_run, "data_image", lambda *_: f"postgres:latest@{OLD}")
    digest, done = deploy(NEW, keys, "postgres")
    assert digest == expected
    assert ("gets the image that last ran on its data" in done.err) == (expected == OLD)


@pytest.mark.parametrize("defaults", [Defaults.SAFE, Defaults.DOCKER])
@pytest.mark.parametrize(("changed", "expected"), [("linux/riscv64", OLD), ("linux/amd64", NEW)])
@pytest.mark.parametrize(
    "command",
    [
        "stack deploy -d -c - s",
        "stack deploy -d --resolve-image always -c - s db",
        "service update -d --image me/app s_db",
        "service update -d --resolve-image always s_db",
    ],
)
def test_no_command_restarts_a_service_on_the_same_image(
    deploy, manager, cluster, command, changed, expected, defaults
):
    set_defaults(cluster, defaults)
    rebuild_for(cluster, changed)
    deploy(OLD, "", "me/app")
    cluster.digests |= {"me/app": NEW, "me/app:latest": NEW}
    assert manager(f"swarmpy {command}").status == 0
    (service,) = cluster.services.values()
    assert service.spec.task.container.image == f"me/app:latest@{expected}"


def test_a_digest_that_the_user_names_is_taken_even_for_the_same_image(deploy, manager, cluster):
    rebuild_for(cluster, "linux/riscv64")
    deploy(OLD)
    assert manager(f"swarmpy service update -d --image postgres:17@{NEW} s_db").status == 0
    assert [service.spec.task.container.image for service in cluster.services.values()] == [f"postgres:17@{NEW}"]


@pytest.mark.parametrize(
    ("other", "changed", "constraints", "expected"),
    [
        ("riscv64", "linux/riscv64", "", NEW),
        ("riscv64", "linux/riscv64", "node.platform.arch==x86_64", OLD),
        ("aarch64", "linux/arm/v7", "", NEW),  # the node runs that image, since there is none for arm64
    ],
)
def test_every_node_that_may_run_the_service_counts(deploy, cluster, other, changed, constraints, expected):
    rebuild_for(cluster, changed, ("x86_64", other))
    keys = f"deploy: {{placement: {{constraints: [{constraints}]}}}}"
    deploy(OLD, keys, "me/app")
    assert deploy(NEW, keys, "me/app")[0] == expected


def test_an_index_that_only_adds_attestations_to_a_manifest_is_the_same_image(deploy, cluster):
    rebuild_for(cluster, "")
    cluster.manifests = {NEW: {OLD: "linux/amd64"}}
    deploy(OLD, "", "me/app")
    assert deploy(NEW, "", "me/app")[0] == OLD


@pytest.mark.parametrize("deleted", [{OLD}, {OLD, "postgres:17"}])
def test_deploy_keeps_a_vanished_digest_and_warns(deploy, cluster, deleted):
    rebuild_for(cluster, "linux/riscv64")
    deploy(OLD)
    cluster.deleted = deleted
    digest, done = deploy(NEW)
    assert digest == OLD and "Warning: s_db: its registry no longer has" in done.err and "a newer" not in done.err
    assert f"image save -o s_db.tar postgres:17@{OLD}" in done.err and "may be another version" in done.err


@pytest.mark.parametrize(("keys", "flags"), [("", ""), (DATA, "--resolve-image always")])
def test_following_the_tag_replaces_a_vanished_index_of_the_same_image(deploy, cluster, keys, flags):
    rebuild_for(cluster, "linux/riscv64")
    deploy(OLD, keys)
    cluster.deleted = {OLD}
    digest, done = deploy(NEW, keys, flags=flags)
    assert digest == NEW and "no longer has" not in done.err


def test_deploy_warns_if_a_followed_tag_has_vanished_with_its_digest(deploy, cluster):
    deploy(OLD, "", "me/app:1")
    cluster.deleted = {OLD, "me/app:1"}
    digest, done = deploy(NEW, "", "me/app:1")
    assert digest == OLD and "no longer has" in done.err


@pytest.mark.parametrize(("image", "flags"), [(f"postgres@{OLD}", ""), ("postgres:17", "--resolve-image changed")])
def test_deploy_without_a_lookup_repeats_the_leaders_issue(deploy, cluster, image, flags):
    deploy(OLD, image=image)
    (service,) = cluster.services.values()
    issue = ClusterIssue("key", "warning", "service", service.id, "s_db", "", "gone", "act", condition="image_vanished")
    cluster.issues = [issue, replace(issue, condition="job_failed", cause="failed")]
    cluster.lookups.clear()
    assert deploy(OLD, image=image, flags=flags)[1].err == "Warning: s_db: gone; act\n"
    assert cluster.lookups == []
    assert "gone" not in deploy(NEW, image=f"postgres@{NEW}")[1].err


@pytest.mark.parametrize(
    ("before", "image", "flags", "expected"),
    [
        ("postgres:17", "postgres:17", "", OLD),
        ("postgres:17", "postgres:17", "--resolve-image always", NEW),
        ("postgres:17", "postgres:18", "", NEW),
        ("me/app", "me/app", "", OLD),  # for example, its `build` was removed
    ],
)
def test_a_database_stays_on_the_swarms_copy_of_its_image(deploy, cluster, before, image, flags, expected):
    deploy(OLD, image=before)
    (service,) = cluster.services.values()
    cluster.put(replace(service, spec=with_image(service.spec, f"swarmpy.internal/s/copy@{OLD}")))
    assert deploy(NEW, image=image, flags=flags)[0] == expected
