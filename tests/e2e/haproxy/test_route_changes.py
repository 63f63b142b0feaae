"""HAProxy serves requests between any two commands of a change of routes."""

import base64

import pytest

from swarmpy.worker.edge.runtime_api import RuntimeApi
from tests.support.edge import backend
from tests.support.edge_site import HOST, HTPASSWD, plain

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]

LOGIN = f"Authorization: Basic {base64.b64encode(b'ann:secret').decode()}"
ADMIN = plain(path="/admin", basic_auth="users")
WILDCARD = plain("*.test")


def responses_after_each_command(monkeypatch, rig, *request):
    responses, execute = [], RuntimeApi.execute

    async def execute_singly(api, commands):
        for command in commands:
            await execute(api, [command])
            responses.append(await rig.get(HOST, *request))

    monkeypatch.setattr(RuntimeApi, "execute", execute_singly)
    return responses


@pytest.mark.parametrize("service_id", ["web", "other"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param([plain()], [plain(sticky=True)], id="same address"),
        pytest.param([ADMIN], [plain(path="/admin", allow=("127.0.0.0/8",))], id="another restriction"),
        pytest.param([plain(), ADMIN], [plain()], id="to a shorter path"),
        pytest.param([plain()], [ADMIN], id="to a longer path"),
        pytest.param([plain()], [WILDCARD], id="to a wildcard"),
        pytest.param([WILDCARD], [plain()], id="from a wildcard"),
    ],
)
async def test_no_request_fails_while_another_route_takes_it_over(rig, app, monkeypatch, before, after, service_id):
    await rig.set_backends(backend("one", app.port), backend("two", app.port, "other"))
    await rig.set_routes(*before, htpasswd=f"{HTPASSWD}#{service_id} {after}\n")  # no login is cached for this file
    responses = responses_after_each_command(monkeypatch, rig, "/admin", LOGIN)
    await rig.set_routes(*after, htpasswd=HTPASSWD, service_id=service_id)
    assert {response.status for response in responses} == {200}


@pytest.mark.parametrize(("path", "status"), [("/admin", 401), ("//Admin", 400)])
async def test_a_path_stays_restricted_while_its_route_moves(rig, app, monkeypatch, path, status):
    await rig.set_backends(backend("one", app.port), backend("two", app.port, "other"))
    await rig.set_routes(plain(), ADMIN, htpasswd=HTPASSWD)
    responses = responses_after_each_command(monkeypatch, rig, path)
    await rig.set_routes(plain(), ADMIN, htpasswd=HTPASSWD, service_id="other")
    assert {response.status for response in responses} == {status}


async def test_a_shared_page_is_replaced_without_a_gap(rig, monkeypatch):
    routes = [plain(host, maintenance=True, error_page="page") for host in (HOST, "other.test")]
    await rig.set_routes(*routes, resolved={"error_page": b"old"})
    responses = responses_after_each_command(monkeypatch, rig)
    await rig.set_routes(*routes, resolved={"error_page": b"new"})
    assert {response.body for response in responses} == {b"old", b"new"}
