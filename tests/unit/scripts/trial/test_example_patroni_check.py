"""The health check of the Patroni example, against a server that responds as Patroni 3.0.2 does."""

import json
import runpy
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from scripts.trial.images import EXAMPLE

STRANDED = {
    "role": "replica",
    "postmaster_start_time": "2020-01-02 14:19:27.857545+00:00",
    "xlog": {"received_location": 50331648, "replayed_location": 50331864},
    "timeline": 1,
}
LEADER = {"role": "leader", "timeline": 2}


@pytest.fixture
def responses():
    """The JSON body for each path. Any other path gets status 503."""
    return {"/liveness": {}, "/patroni": STRANDED, "/cluster": {"members": [{"role": "replica"}, LEADER]}}


@pytest.fixture
def check(responses):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200 if self.path in responses else 503)
            self.end_headers()
            self.wfile.write(json.dumps(responses.get(self.path)).encode())

    main = runpy.run_path(str(EXAMPLE / "postgres-ha/check_patroni.py"))["main"]
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield lambda: main(f"http://127.0.0.1:{server.server_port}")
        server.shutdown()


def test_a_stranded_replica_fails(check):
    assert "cannot follow the primary" in check()


def test_a_patroni_that_hangs_fails(check, responses):
    responses["/patroni"] = STRANDED | {"role": "master"}
    del responses["/liveness"]
    assert "503" in check()


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"role": "master"}, id="primary"),
        pytest.param({"timeline": 2}, id="same timeline"),
        pytest.param({"timeline": None}, id="unknown timeline"),
        pytest.param({"xlog": {"received_location": 20, "replayed_location": 10}}, id="catching up"),
        pytest.param({"xlog": {"received_location": 20, "replayed_location": 20}}, id="waiting for more WAL"),
    ],
)
def test_other_members_pass(check, responses, change):
    responses["/patroni"] = STRANDED | change
    assert check() is None


def test_a_replica_that_has_just_started_passes(check, responses):
    responses["/patroni"] = STRANDED | {"postmaster_start_time": str(datetime.now(UTC))}
    assert check() is None


def test_a_cluster_without_a_primary_passes(check, responses):
    responses["/cluster"] = {"members": [LEADER | {"role": "replica"}]}
    assert check() is None


@pytest.mark.parametrize("path", ["/patroni", "/cluster"])
def test_a_member_passes_while_postgresql_or_etcd_is_down(check, responses, path):
    del responses[path]
    assert check() is None
