"""Which of HAProxy's log lines are kept."""

import pytest

from swarmpy.model.logs.search import LoggedRoute
from swarmpy.worker.edge.request_log import parse_requests

ROUTES = {"r1": LoggedRoute("r1", "shop.test", "s1", "shop_web", "shop", "n1")}
FIELDS = {"status": 200, "bytes": 9, "ms": 5, "wait": 4, "end": "--", "all": "-", "route": "r1"}


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, []),
        ({"status": 429, "wait": "-", "end": "LR"}, []),
        ({"ms": 60_000}, []),
        ({"status": 502, "route": "-"}, []),
        ({"status": 500}, [("failed", 500)]),
        ({"status": 504, "wait": "-", "ms": 60_000, "end": "sH"}, [("failed", 504)]),
        ({"status": 400, "wait": "-", "end": "CH"}, [("failed", 0)]),
        ({"status": -1, "wait": "-", "end": "SD"}, [("failed", 0)]),
        ({"wait": 1000, "end": "CD"}, [("slow", 200)]),
        ({"all": 1}, [("other", 200)]),
    ],
)
def test_kinds(fields, expected):
    middle = " ".join(f"{name}={value}" for name, value in (FIELDS | fields).items())
    line = f'access client=::1 host=shop.test method=GET path="/a" {middle} server=r1:s1:t1:80:::1 at=1500\n'
    batch = parse_requests(f"Connect from somewhere\n{line}", ROUTES)
    assert [(route.kind, request.status) for route, [(_, request)] in batch.items()] == expected
    assert all((at, request.task_id) == (1.5, "t1") for [(at, request)] in batch.values())
