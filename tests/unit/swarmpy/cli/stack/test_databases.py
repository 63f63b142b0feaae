"""The warning about a database outside any volume, from the nodes' reports to a plan and a deploy."""

from __future__ import annotations

import io

import pytest
from msgspec.structs import replace

from swarmpy.cli.session import Session
from swarmpy.compose.plan import DeployAction, DeployStep
from swarmpy.deploy.databases import UnsavedDatabases
from swarmpy.deploy.image_resolver import with_image
from swarmpy.manager.alerts.unsaved_files import unsaved_databases
from swarmpy.manager.api import servicer
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.storage.unsaved_files import UnsavedFiles
from tests.support.store import put

RUNNING = UnsavedFiles("shop_web", "t1", ("/code/db.sqlite3",), ("/code/notes.txt",))
WARNING = "Warning: shop_web: new tasks start without the data in /code/db.sqlite3, a database outside any volume"


@pytest.fixture
async def reported(project, monkeypatch):
    """Deploy a stack, and return the list of the files that its node reports."""
    files = []

    def find(view, _, stack):
        return unsaved_databases(view, {"n": StatsReport(unsaved_files=tuple(files))}, stack)

    monkeypatch.setattr(servicer, "unsaved_databases", find)
    await put(project.api.store, NODES, Node(id="n"))
    project.write("services: {web: {image: 'x:1'}, cache: {image: 'y:1'}}")
    await project.deploy()
    return files


async def test_the_plan_names_the_file_and_even_a_strict_deploy_only_ends_with_the_remedy(project, reported):
    reported.append(RUNNING)
    project.write("services: {web: {image: 'x:2'}, cache: {image: 'y:1'}}")
    assert WARNING in (await project.run("stack plan --strict --resolve-image never shop", status=2)).err
    warning, remedy, otherwise = (await project.deploy("--strict shop")).err.splitlines()[-3:]
    assert (warning, project.images["shop_web"]) == (WARNING, "x:2")
    assert ("named volume" in remedy, "`swarmpy service acknowledge shop_web`" in otherwise) == (True, True)


@pytest.mark.parametrize(
    ("web", "files", "acknowledged"),
    [
        ("image: 'x:1'", RUNNING, ()),
        ("image: 'x:1', deploy: {replicas: 2}", RUNNING, ()),
        ("image: 'x:2'", RUNNING, RUNNING.databases),
        ("image: 'x:2'", replace(RUNNING, databases=()), ()),
        ("image: 'x:2'", replace(RUNNING, volume="shop_web_rescued-t1"), ()),
    ],
    ids=["unchanged", "scaled", "acknowledged", "no database", "of an earlier task"],
)
async def test_no_warning_unless_a_task_loses_a_database(project, reported, web, files, acknowledged):
    reported.append(files)
    (service,) = project.api.store.view().find(SERVICES, "name", "shop_web")
    await put(project.api.store, SERVICES, replace(service, acknowledged_files=acknowledged))
    project.write(f"services: {{web: {{{web}}}, cache: {{image: 'y:2'}}}}")
    assert "database" not in (await project.deploy()).err


async def test_a_database_that_is_found_only_when_its_task_stops_gets_the_warning_too(project, reported):
    err = io.StringIO()
    databases = UnsavedDatabases(Session(out=err, err=err, environ={}), project.api.admin, "shop")
    (service,) = project.api.store.view().find(SERVICES, "name", "shop_web")
    step = DeployStep(DeployAction.UPDATE, service.name, service, with_image(service.spec, "x:2"))
    await databases.inspect_before([step])
    reported.append(replace(RUNNING, volume="shop_web_rescued-t1"))
    await databases.inspect_after()
    databases.report_warnings()
    assert err.getvalue().startswith(WARNING)
