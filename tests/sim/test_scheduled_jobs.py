"""Scheduled jobs that fail, hang, overlap, time out or are rolled back, as their user sees them."""

import pytest

from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.policy import IssueTimers
from swarmpy.model.spec.service_spec import Schedule, ServiceMode
from swarmpy.model.states import ModeKind, RunState
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import Releases, service
from tests.sim.production.stacks import without_check
from tests.sim.production.terminal import run_command

EVERY_MINUTE, YEARLY = "* * * * *", "0 0 31 12 *"
HANGS, QUICK = ("tools", "sleep", "86400"), ("tools", "sleep", "5")


class Jobs:
    """Runs the user's commands, and records each issue and alert that the alert loop would find."""

    def __init__(self, world):
        self.cluster, self._timers = world.cluster, IssueTimers()
        self.issues, self.seen, self.firing, self.alerts = {}, set(), set(), []

    async def cli(self, *arguments):
        result = await run_command(self.cluster, "service", *arguments)
        assert result.status == 0, result
        return result[1]

    async def create(self, name, cron, *arguments, mode="replicated-job"):
        await self.cli(
            "create", "-d", "--no-resolve-image", "--name", name, "--mode", mode, "--schedule", cron, *arguments
        )

    async def wait(self, seconds):
        for _ in range(seconds // 2):
            await self.cluster.wait(2)
            findings = find_issues(Observations(self.cluster.store.view(), self.cluster.clock.now()))
            findings.issues = [issue for issue in findings.issues if issue.condition.startswith("job_")]
            due, resolved = self._timers.observe(findings, self.firing, self.cluster.clock.monotonic())
            self.issues = {issue.condition: issue for issue in findings.issues}
            self.seen |= {issue.summary for issue in findings.issues}
            self.alerts += [issue.condition for issue in due if issue.key not in self.firing]
            self.firing = (self.firing | {issue.key for issue in due}) - resolved

    def running(self, name):
        processes = (process for worker in self.cluster.workers.values() for process in worker.processes.values())
        return [process for process in processes if process.version.name == name and process.is_running]

    def crash(self, name):
        (process,) = self.running(name)
        self.cluster.workers[process.node].crash(process)

    async def until_due_in(self, name, seconds):
        def is_near():
            return 0 < self.cluster.service(name).timetable.next_at - self.cluster.clock.now() <= seconds

        assert await self.cluster.wait_until(is_near, 60)


@scenario
async def test_an_hour_of_overlapping_jobs_and_single_failures_raises_nothing(world):
    jobs = Jobs(world)
    await jobs.create("skips", EVERY_MINUTE, "tools", "sleep", "150")
    await jobs.create("overlaps", EVERY_MINUTE, "--schedule-concurrency", "allow", "tools", "sleep", "150")
    await jobs.create("flaky", EVERY_MINUTE, "tools", "sleep", "20")
    await jobs.create("late", EVERY_MINUTE, "--restart-delay", "5s", "tools", "sleep", "90")
    for _ in range(6):
        await jobs.wait(540)
        assert await world.cluster.wait_until(lambda: jobs.running("flaky"), 60)
        jobs.crash("flaky")
        await jobs.wait(30)
        # This failure comes too late for a retry before the next run is due.
        await jobs.until_due_in("late", 1)
        if not jobs.running("late"):
            await jobs.wait(30)
            await jobs.until_due_in("late", 1)
        jobs.crash("late")
        await jobs.wait(30)
        assert world.cluster.service("late").run_summary.last.state is RunState.FAILED
    assert world.cluster.service("skips").timetable.missed >= 30
    assert world.cluster.service("flaky").iteration >= 60
    assert (jobs.seen, jobs.alerts) == (set(), [])


@pytest.mark.parametrize(("cron", "history"), [(YEARLY, "5"), (EVERY_MINUTE, "5"), (EVERY_MINUTE, "1")])
@scenario
async def test_a_run_that_keeps_failing_is_reported_once_until_a_run_succeeds(world, cron, history):
    jobs = Jobs(world)
    await jobs.create("report", cron, "--schedule-history-limit", history, "tools-crash")
    await jobs.cli("update", "-d", "--force", "report")
    await jobs.wait(240)
    assert jobs.alerts == ["job_failed"] and jobs.firing
    assert "exit" in jobs.issues["job_failed"].cause
    if cron == YEARLY:
        assert jobs.issues["job_failed"].summary == "service report keeps failing in run 1"
        assert "retrying (" in await jobs.cli("ls")
    await jobs.cli("update", "-d", "--force", "--no-resolve-image", "--image", "tools", "--args", "sleep 30", "report")
    await jobs.wait(20)
    assert jobs.firing, "no run has succeeded yet"
    await jobs.wait(100)
    assert (jobs.issues, jobs.firing, jobs.alerts) == ({}, set(), ["job_failed"])
    assert "complete " in await jobs.cli("ls")


@scenario
async def test_a_stuck_run_is_an_issue_after_five_minutes_and_an_alert_an_hour_later(world):
    jobs = Jobs(world)
    await jobs.create("report", EVERY_MINUTE, *HANGS)
    await jobs.create("yearly", YEARLY, *HANGS)  # it causes no skip
    for name in ("report", "yearly"):
        await jobs.cli("update", "-d", "--force", name)
    await jobs.wait(290)
    assert not jobs.seen
    await jobs.wait(3590)
    assert (jobs.seen, jobs.alerts) == ({"service report is stuck in run 1"}, [])
    await jobs.wait(40)
    assert jobs.alerts == ["job_stuck"]
    await jobs.cli("update", "-d", "--force", "--args", "sleep 5", "report")
    await jobs.wait(20)
    assert (jobs.issues, jobs.firing) == ({}, set())


@pytest.mark.parametrize("concurrency", ["allow", "replace"])
@scenario
async def test_runs_that_hang_are_reported_under_the_other_policies(world, concurrency):
    jobs = Jobs(world)
    await jobs.create("report", EVERY_MINUTE, "--schedule-concurrency", concurrency, *HANGS)
    await jobs.wait(380)
    assert list(jobs.issues) == ["job_stuck"]
    await jobs.cli("update", "-d", "--args", "sleep 5", "--job-timeout", "30s", "report")
    await jobs.wait(140)
    assert not jobs.issues


@scenario
async def test_the_longest_success_counts_after_it_has_left_the_history(world):
    jobs = Jobs(world)
    await jobs.create("report", EVERY_MINUTE, "--schedule-history-limit", "1", "tools", "sleep", "280")
    await jobs.wait(70)
    await jobs.cli("update", "-d", "--args", "sleep 5", "report")
    await jobs.wait(420)
    await jobs.cli("update", "-d", "--force", "--args", "sleep 86400", "report")
    await world.cluster.elect_leader()
    await jobs.wait(550)
    assert not jobs.seen
    await jobs.wait(30)
    assert "its longest successful run took 4m4" in jobs.issues["job_stuck"].cause


@pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
@pytest.mark.parametrize("event", ["election", "jump ahead", "jump back"])
@scenario
async def test_a_timeout_stops_and_fails_a_run_on_time(world, mode, event):
    jobs = Jobs(world)
    world.cluster.clock.skipped_s = 86400.0
    await jobs.cli(
        "create", "-d", "--no-resolve-image", "--name", "import", "--mode", mode, "--job-timeout", "2m", *HANGS
    )
    await jobs.wait(60)
    if event == "election":
        await world.cluster.elect_leader()
    else:
        world.cluster.clock.skipped_s += 3600 if event == "jump ahead" else -3600
    await jobs.wait(54)
    assert jobs.running("import") and not jobs.seen
    await jobs.wait(30)
    (run,) = world.cluster.service("import").runs
    assert (run.state, round(run.ended_at - run.started_at), jobs.running("import")) == (RunState.FAILED, 120, [])
    assert jobs.issues["job_failed"].cause == "did not finish within its timeout of 2m0s"


@scenario
async def test_the_next_run_starts_once_a_timed_out_task_has_stopped(world):
    jobs = Jobs(world)
    await jobs.create("report", EVERY_MINUTE, "--job-timeout", "59s", "tools-slowstop", "sleep", "86400")
    for _ in range(100):
        await jobs.wait(2)
        assert len(jobs.running("report")) <= 1
    report = world.cluster.service("report")
    assert (report.iteration >= 3, report.timetable.missed, jobs.alerts) == (True, 0, ["job_failed"])


@scenario
async def test_runs_never_overlap_after_an_extra_run_a_change_or_an_election(world):
    jobs = Jobs(world)
    await jobs.create("report", EVERY_MINUTE, "tools", "sleep", "400")
    await jobs.cli("restart", "-d", "report")
    await jobs.wait(70)
    (process,) = jobs.running("report")
    await jobs.until_due_in("report", 1)
    await jobs.cli("update", "-d", "--env-add", "A=1", "--label-add", "b=2", "report")
    await world.cluster.stop_leader()
    await world.cluster.wait(130)
    await world.cluster.elect_leader()
    await jobs.wait(70)
    assert (jobs.running("report"), world.cluster.service("report").iteration) == ([process], 1)


@scenario
async def test_no_rollback_runs_a_scheduled_job(world):
    jobs = Jobs(world)
    await jobs.create("report", YEARLY, *QUICK)
    await jobs.cli("restart", "-d", "report")
    refused = await run_command(world.cluster, "service", "rollback", "-d", "report")
    assert refused.status == 1 and "nothing to roll back to" in refused[1]
    await jobs.cli("update", "-d", "--no-resolve-image", "--image", "tools:2", "report")
    await jobs.cli("restart", "-d", "report")
    await jobs.cli("update", "-d", "--force", "--no-resolve-image", "--image", "tools:3", "report")
    await jobs.cli("restart", "-d", "report")
    for arguments, image in (((), "tools:2"), ((), "tools:3"), (("--to", "1"), "tools")):
        await jobs.cli("rollback", "-d", *arguments, "report")
        report = world.cluster.service("report")
        assert (report.iteration, report.spec.task.container.image.partition("@")[0]) == (4, image)


@pytest.mark.parametrize("is_automatic", [False, True], ids=["stack rollback", "failed deploy"])
@scenario
async def test_no_undo_of_a_deploy_runs_a_scheduled_job(world, is_automatic):
    jobs, app = Jobs(world), Releases(world.cluster)
    await app.use_safe_defaults()
    mode = ServiceMode(ModeKind.REPLICATED_JOB, total_completions=1, schedule=Schedule(YEARLY))
    old, new = (without_check(service("report", number, fate="-quits", mode=mode)) for number in (1, 2))
    name = old.spec.name
    await app.deploy(old, service("web", 1))
    await jobs.cli("restart", "-d", name)
    await app.start(new, service("web", 2, fate="-crash" if is_automatic else ""))
    assert await world.cluster.wait_until(lambda: app.numbers["report"] == 2, 30)
    await jobs.cli("restart", "-d", name)
    await app.finish()
    if not is_automatic:
        result = await run_command(world.cluster, "stack", "rollback", "-d", world.cluster.service(name).stack)
        assert result.status == 0, result
    assert (app.numbers["report"], world.cluster.service(name).iteration) == (1, 2)
