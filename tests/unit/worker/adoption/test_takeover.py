"""The stop of a Compose project, against a fake Docker engine."""

from types import SimpleNamespace

from swarmpy.model.deploys.adoption import Adoption, OldContainer, Takeover
from swarmpy.util.clock import SystemClock
from swarmpy.worker.adoption.takeover import ProjectTakeover

RUNNING = {"Running": True, "StartedAt": "2026-01-01T00:00:00Z"}
CONTAINERS = OldContainer("db", "db-1", 0, True, stop_timeout_s=60), OldContainer("web", "web-1", 1, True)
ADOPTION = Adoption("blog", "blog", "n", containers=CONTAINERS)


class FakeEngine:
    """Has the project `blog`, whose containers end with these exit codes. `db` has had a signal."""

    def __init__(self, **codes):
        self.codes, self.posts = codes, []

    async def get(self, path):
        labels = {"com.docker.compose.project": "blog", "com.docker.compose.config-hash": "0"}
        rows = [{"Id": name, "Labels": labels} for name in self.codes]
        states = {
            f"containers/{name}/json": {"State": RUNNING | {"ExitCode": code}} for name, code in self.codes.items()
        }
        return {"containers/json?all=1": rows, "volumes": {"Volumes": []}, **states}[path]

    async def stream(self, path):
        if "%22db%22" in path:
            yield b'{"Action": "kill"}'

    async def post(self, path, body, *, timeout_s):
        self.posts.append(path)


async def test_each_container_gets_its_time_to_stop_and_a_kill_is_reported(tmp_path):
    engine, steps = FakeEngine(db=137, web=0), []

    async def swap(transfer_id, names):
        assert not names

    async def report(progress):
        steps.append(progress.step)

    catalog = SimpleNamespace(local=SimpleNamespace(directory=lambda: tmp_path))
    await ProjectTakeover(engine, catalog, SimpleNamespace(swap=swap), SystemClock(), ADOPTION).run(
        Takeover(ADOPTION), report
    )
    assert engine.posts == ["containers/web/stop?t=10", "containers/db/stop?t=60"]
    assert [step for step in steps if "killed" in step] == [
        "Warning: db-1 was killed after 60 s, so it may not have saved its data"
    ]


async def test_a_stop_that_outlived_the_worker_is_finished_before_the_start():
    engine = FakeEngine(db=0, web=0)
    await ProjectTakeover(engine, None, None, SystemClock(), ADOPTION).hand_back()
    assert engine.posts == ["containers/db/stop?t=60", "containers/db/start", "containers/web/start"]
