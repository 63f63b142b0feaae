"""Properties of VIP ownership when services take over each other's VIPs in any order."""

from __future__ import annotations

from ipaddress import IPv4Address

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.networking.endpoints import EndpointsUpdate, ServiceEndpoint, ServiceNetwork
from swarmpy.worker.network.nft.vip import Vip
from swarmpy.worker.network.view import NetworkView

VIPS = tuple(f"10.0.1.{n}" for n in range(2, 6))
OWNERS = st.dictionaries(st.sampled_from(VIPS), st.text("abcdef", min_size=1, max_size=4)).filter(
    lambda owners: len({*owners.values()}) == len(owners)
)


@given(st.lists(OWNERS, min_size=2))
def test_vip_exists_while_any_service_has_it(history: list[dict[str, str]]) -> None:
    """Each is a complete update, as after a change of the leader; a set's order follows from the services' ids."""
    view = NetworkView("10.83.0.1")
    before: dict[str, str] = {}
    for revision, owners in enumerate(history, 1):
        services = (ServiceEndpoint(s, s, networks=(ServiceNetwork("front", vip),)) for vip, s in owners.items())
        view.apply(EndpointsUpdate(revision=revision, complete=True, services=tuple(services)))
        assert {*view.vips(["front"])} == {Vip(IPv4Address(vip), ()) for vip in owners}
        assert view.pop_changes().vips.get("front", set()) == {
            IPv4Address(vip) for vip in before.keys() ^ owners.keys()
        }
        before = owners
