"""When a replaced HAProxy with the last release's rules must be ended."""

import pytest

from swarmpy.model.networking.route import RouteSpec
from swarmpy.worker.edge.predecessors import gains_restriction
from swarmpy.worker.edge.state import EdgeState, Route

OFFICE = {"allow": ("10.0.0.0/8",)}


def state(*routes):
    specs = [RouteSpec(**{"host": "a.test", "port": 80} | route) for route in routes]
    return EdgeState(routes={spec.address: Route(service_id="web", spec=spec) for spec in specs})


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ([{}], [OFFICE], True),
        ([{}], [{}, {"path": "/admin", "basic_auth": "users"}], True),
        ([{"host": "*.test"}], [OFFICE], True),
        ([OFFICE], [{"allow": ("10.1.0.0/16",)}], True),
        ([OFFICE], [OFFICE | {"compress": True}], False),
        ([OFFICE], [{}], False),
        ([{}], [{}, OFFICE | {"host": "b.test"}], False),
    ],
)
def test_gains_restriction(old, new, expected):
    assert gains_restriction(state(*old), state(*new)) is expected
