"""The gateway's list of services agrees with the manager's access rules."""

from __future__ import annotations

from swarmpy.gateway.methods import USER_SERVICES
from swarmpy.manager.access.rules import INTERNAL_SERVICES, RULES, service_of


def test_the_gateway_forwards_the_services_of_users_and_none_of_nodes():
    missing = set(map(service_of, RULES)) - {"Health"} - USER_SERVICES.keys()
    assert not missing, "add each to USER_SERVICES in swarmpy/gateway/methods.py"
    assert not INTERNAL_SERVICES & USER_SERVICES.keys()
