"""The verdict of `make apps`, and the consistency of its projects with the manual."""

from __future__ import annotations

import math
import shutil
from pathlib import Path

import pytest

from scripts.apps.deploy_cases import CASES, WEBSITES, Case, Kind, apply_edits, select_cases
from scripts.apps.deploy_verdict import Outcome, Request, judge_deploys
from scripts.apps.deployment import Checks
from scripts.apps.events import EVENTS
from scripts.apps.health import judge_health
from scripts.apps.health_stack import Figure
from scripts.apps.images import DATA
from scripts.apps.projects import COMPARED_PROJECTS, DEPLOY_PROJECTS, Project
from scripts.apps.verdict import INTENDED_DIFFERENCES, Difference, judge
from scripts.cluster import ROOT

DIFFERENCES = [Difference("its tag", ["shop", "blog"], ["crash"], ["uptime"])]
SERVING = {"command": "", "serves": ""}


@pytest.mark.parametrize(
    ("event", "compose", "swarmpy", "cell", "failure"),
    [
        ("reboot", {"data": "lost"}, {"data": ""}, "ok", ""),
        ("reboot", {"data": "lost"}, {"data": "lost"}, "(data)", ""),
        ("reboot", {"data": ""}, {"data": "lost"}, "DATA", "data: lost"),
        ("crash", {}, {"uptime": "restarted"}, "[uptime]", ""),
        ("crash", {}, {"data": "lost"}, "DATA", "data: lost"),
        ("crash", {"data": "lost"}, {"serves": "refused"}, "SERVES", "serves: refused"),
        ("crash", {"serves": "refused"}, {"serves": "refused"}, "? serves", "no result from Compose: refused"),
    ],
)
def test_only_compose_and_the_manual_excuse_a_failed_check(
    event: str, compose: Checks, swarmpy: Checks, cell: str, failure: str
) -> None:
    theirs, ours = ({"blog": {event: SERVING | checks}} for checks in (compose, swarmpy))
    verdict = judge(["blog"], [event], theirs, ours, DIFFERENCES)
    assert verdict.table.splitlines()[2].split("|")[2].strip() == cell
    assert verdict.failures == ([f"blog, {event}: {failure}"] if failure else [])


def test_a_missing_result_is_a_failure() -> None:
    ran = {"blog": {"crash": SERVING}}
    assert judge(["blog"], ["crash"], ran, {}, []).failures == ["blog: did not reach crash"]
    assert judge(["blog"], ["crash"], {}, ran, []).failures == ["blog, crash: no result from Compose: it has not run"]


def test_the_manual_names_all_events() -> None:
    method = (ROOT / "docs/contributing/scenarios.md").read_text()
    assert [event.name for event in EVENTS if f"`{event.name}`" not in method] == []


def test_intended_differences_are_in_the_manual_and_name_existing_projects() -> None:
    rows = (ROOT / "docs/reference/compose.md").read_text().partition("## Intended differences")[2].splitlines()
    for difference in INTENDED_DIFFERENCES:
        assert sum(difference.quote in row for row in rows) == 1
        assert set(difference.projects) <= {project.name for project in COMPARED_PROJECTS}
        assert set(difference.events) <= {event.name for event in EVENTS}


def test_every_project_is_listed_with_its_own_port() -> None:
    ports = {project.source: project.port for project in (*COMPARED_PROJECTS, *DEPLOY_PROJECTS)}
    assert set(ports) == set((DATA / "projects").iterdir())
    assert len(set(ports.values())) == len(ports)


@pytest.mark.parametrize("project", COMPARED_PROJECTS, ids=lambda project: project.name)
def test_a_project_is_plain_compose_that_the_events_can_change(project: Project) -> None:
    text = (project.source / "compose.yaml").read_text()
    assert "x-swarmpy" not in text
    assert "${TZ" in text
    assert not project.database or f"\n  {project.database}:\n" in text
    assert project.image_change.old in (project.source / project.image_change.file).read_text()


@pytest.mark.parametrize("name", sorted({case.project for case in CASES}))
def test_the_edits_of_a_case_apply_alone_and_after_the_earlier_good_ones(name: str, tmp_path: Path) -> None:
    (project,) = (project for project in DEPLOY_PROJECTS if project.name == name)
    for keeps_good in (False, True):
        directory = shutil.copytree(project.source, tmp_path / str(keeps_good))
        apply_edits(directory, WEBSITES[name].setup("host") if name in WEBSITES else ())
        for case in (one for one in CASES if one.project == name):
            originals = apply_edits(directory, case.before)
            edited = apply_edits(directory, case.edits)
            assert all(path.read_text() != text for path, text in edited.items())
            if not (keeps_good and case.kind.is_kept):
                for path, text in (edited | originals).items():
                    path.write_text(text)


@pytest.mark.parametrize(
    ("kind", "outcome", "failure"),
    [
        (Kind.MISTAKE, Outcome(1, 200, requests=[Request(0, "500")]), ""),
        (Kind.MISTAKE, Outcome(0), "exit status 0"),
        (Kind.MISTAKE, Outcome(None, 300), "the command has not returned"),
        (Kind.MISTAKE, Outcome(1, problems=["lost 1 of 2 keys"]), "lost 1 of 2 keys"),
        (Kind.CERTAIN, Outcome(1, 91), "the command took over 90 s"),
        (Kind.GOOD, Outcome(0, requests=[Request(61, "503"), Request(30)]), ""),
        (Kind.GOOD, Outcome(0, requests=[Request(10, "503")]), "1 requests failed, the first with: 503"),
        (Kind.DATABASE, Outcome(1), "exit status 1"),
        (Kind.GOOD, None, "not run"),
        (Kind.BLIND, Outcome(0), ""),
        (Kind.BLIND, Outcome(0, stopped=["app does not listen"]), "exit status 0; app does not listen"),
        (Kind.BLIND, Outcome(1, problems=["it does not serve"]), "it does not serve"),
        (Kind.AWKWARD, Outcome(0, requests=[Request(0, "502")]), ""),
        (Kind.AWKWARD, Outcome(1), "exit status 1"),
        (Kind.SLOW_LISTENER, Outcome(0, requests=[Request(0, "", 99), Request(35, "", 134)], task_started_at=100), ""),
        (
            Kind.SLOW_LISTENER,
            Outcome(0, requests=[Request(0, "", 99), Request(0, "503", 110), Request(9, "", 136)], task_started_at=100),
            "served after 36.0 s, not within 35 s",
        ),
        (Kind.FIRST_DEPLOY, Outcome(0, output=f"{'a' * 160}\ndb   {'b' * 200}\ndb.1 | {'c' * 200}"), ""),
        (Kind.FIRST_DEPLOY, Outcome(0, output="a" * 161), f"a message of 161 characters: {'a' * 60}..."),
        (Kind.FIRST_DEPLOY, Outcome(0, output="Warning: it is new"), "a needless warning: Warning: it is new"),
    ],
)
def test_a_deploy_is_judged_by_its_kind(kind: Kind, outcome: Outcome | None, failure: str) -> None:
    verdict = judge_deploys([Case("blog", "edit", kind, ())], {"blog/edit": outcome} if outcome else {})
    assert verdict.failures == ([f"blog/edit: {failure}"] if failure else [])
    assert ("FAILED" in verdict.table) == bool(failure)


@pytest.mark.parametrize(("back_at", "failures"), [(13, []), (52, ["down for 52 s, against 10 s in broken-update"])])
def test_a_broken_rename_is_compared_with_a_broken_update(back_at: float, failures: list[str]) -> None:
    update, rename = cases = select_cases((), ["guestbook/broken-rename"])
    outcomes = {
        update.name: Outcome(1, requests=[Request(0, "", 0), Request(9, "", 10)]),
        rename.name: Outcome(1, requests=[Request(0, "", 0), Request(0, "503", 8), Request(0, "", back_at)]),
    }
    assert judge_deploys(cases, outcomes).failures == [f"{rename.name}: {failure}" for failure in failures]


@pytest.mark.parametrize(
    ("compose", "swarmpy", "failures"),
    [
        (4, Figure(0, limit=0), []),
        (4, Figure(1, limit=0), ["db: 1, but the limit is 0"]),
        (80, Figure(85, limit=5, is_relative=True), []),
        (80, Figure(85.5, limit=5, is_relative=True), ["db: 85.5, but the limit is 85"]),
        (math.inf, Figure(40), []),
        (math.inf, Figure(math.inf), ["db: never"]),
    ],
)
def test_a_health_figure_must_be_within_its_limit(compose: float, swarmpy: Figure, failures: list[str]) -> None:
    assert judge_health({"db": Figure(compose)}, {"db": swarmpy}).failures == failures
