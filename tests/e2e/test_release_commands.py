"""The commands that control a release, and their exit statuses, on a real node."""

import json

import pytest

from scripts.cluster import Cluster

pytestmark = pytest.mark.e2e


async def test_a_canary_is_paused_aborted_and_promoted():
    async with Cluster() as cluster:

        async def service(line, *words, status=0):
            done = await cluster.manager.cli("service", *line.split(), *words, check=False)
            assert done.status == status, done.err
            return done.out + done.err

        async def environment():
            spec = json.loads(await service("inspect web"))[0]["Spec"]
            return spec["TaskTemplate"]["ContainerSpec"]["Env"]

        policy = "--update-canary 1 --update-monitor 1ms --rollback-monitor 1ms"
        await service(f"create --name web --replicas 2 --env V=1 {policy} --process -- /bin/sleep 1000")
        assert "no canary to promote" in await service("promote web", status=1)

        assert "`swarmpy service promote web`" in await service("update --env-add V=2 web")
        assert "web.1 (canary)" in await service("ps web")
        await service("pause web")
        assert "`swarmpy service resume web`" in await service("scale web=3")
        assert "`swarmpy service promote web`" in await service("resume web")
        assert "converged" in await service("abort web")
        assert await environment() == ["V=1"]

        await service("update --env-add V=3 web")
        assert "converged" in await service("promote web")
        failure = await service("update -q --env-add V=4 web --before-update", "/bin/sh -c 'echo no; exit 3'", status=1)
        assert "  | no\nrolled back to version 4; the update's before-update command was not kept" in failure
        assert await environment() == ["V=3"]

        crash = "/bin/sh -c 'echo Traceback; echo password $PW; exit 3'"
        flags = "--update-canary 0 --update-monitor 1s --update-failure-action rollback"
        failure = await service(f"update -q {flags} --env-add PW=hunter22 web --args", crash, status=1)
        assert "  | Traceback\n  | password <hidden>\nweb is up: the previous version (" in failure
        assert "serves with 3 of 3 tasks" in failure
