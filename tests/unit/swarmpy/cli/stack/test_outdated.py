"""`stack outdated` lists the services whose tags have moved, and never takes a failed lookup for a current image."""

from __future__ import annotations

import json

import pytest

from tests.unit.swarmpy.cli.stack.test_kept_images import rebuild_for

OLD, NEW = (f"sha256:{letter * 64}" for letter in "ab")


@pytest.fixture
def deploy(manager, cluster):
    def run(stack, flags="", **images):
        cluster.digests |= dict.fromkeys(("postgres:17", "nginx", "nginx:latest", "me/app:1"), OLD)
        manager.stdin = json.dumps({"services": {name: {"image": image} for name, image in images.items()}})
        assert manager(f"swarmpy stack deploy -d {flags} -c - {stack}").status == 0
        cluster.lookups.clear()

    return run


def listed(manager, stacks=""):
    done = manager(f"swarmpy stack outdated --format json {stacks}")
    assert (done.status, done.err) == (0, "")
    return {row["Name"]: row for row in map(json.loads, done.out.splitlines())}


def test_moved_tags_of_all_stacks_are_listed_with_one_lookup_each(deploy, manager, cluster):
    deploy("a", db="postgres:17", web="nginx", fixed=f"postgres@{OLD}")
    deploy("b", db="postgres:17", web="nginx:latest")
    before = dict(cluster.services)
    cluster.digests["postgres:17"] = NEW
    rows = listed(manager)
    assert {name: row["Status"] for name, row in rows.items()} == {"a_db": "outdated", "b_db": "outdated"}
    assert (rows["a_db"]["Image"], rows["a_db"]["Digest"], rows["a_db"]["LatestDigest"]) == ("postgres:17", OLD, NEW)
    assert sorted(name for name in cluster.lookups if "@" not in name) == ["nginx:latest", "postgres:17"]
    assert cluster.lookups.count(f"postgres:17@{NEW}") == 1 and cluster.services == before
    assert f"nginx:latest@{OLD}" not in cluster.lookups
    assert list(listed(manager, "b")) == ["b_db"]
    assert "--resolve-image always" in manager("swarmpy stack outdated").err
    assert "nothing found in stack: c" in manager("swarmpy stack outdated c").err


def test_a_failed_lookup_is_unknown_with_its_cause(deploy, manager, cluster):
    deploy("a", app="me/app:1")
    cluster.unresolved.add("me/app:1")
    row = listed(manager)["a_app"]
    assert row["Status"] == "unknown" and "not responding" in row["Details"] and not row["LatestDigest"]


def test_an_image_without_a_digest_to_compare_is_unknown(deploy, manager):
    deploy("a", "--resolve-image never", db="postgres:17")
    assert listed(manager)["a_db"]["Status"] == "unknown"


@pytest.mark.parametrize(("changed", "expected"), [("linux/riscv64", []), ("linux/amd64", ["a_db"])])
def test_a_tag_that_moved_only_for_another_architecture_is_not_listed(deploy, manager, cluster, changed, expected):
    deploy("a", db="postgres:17")
    rebuild_for(cluster, changed)
    cluster.digests["postgres:17"] = NEW
    assert list(listed(manager)) == expected


def test_a_vanished_digest_is_listed_with_its_fix(deploy, manager, cluster):
    deploy("a", db="postgres:17", app="me/app:1", fixed=f"postgres@{OLD}")
    rebuild_for(cluster, "linux/riscv64")
    cluster.digests["postgres:17"] = NEW
    cluster.deleted = {OLD, "me/app:1"}
    assert {name: row["Status"] for name, row in listed(manager).items()} == dict.fromkeys(
        ("a_app", "a_db", "a_fixed"), "vanished"
    )
    assert manager("swarmpy stack outdated").err.count("image push -q --swarm") == 3
