"""The API's checks of the DNS provider's setting and secret, and of wildcard routes."""

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import edge_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.api.cluster import ClusterSettingsApi
from swarmpy.manager.api.configs_secrets import SECRET
from swarmpy.manager.api.data_versions import ConfigOrSecretUpdater
from swarmpy.manager.api.payloads import SecretAndConfigDataProvider
from swarmpy.manager.api.routes import route_warnings
from swarmpy.manager.api.routes_servicer import RoutesServicer
from swarmpy.manager.store.tables import CLUSTERS, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.route import AcmeDnsSpec, EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import FileReference
from swarmpy.model.workload.task import Task
from tests.support.api import expect_error
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.deployers import acting, service_spec, two_stacks
from tests.support.dns_provider import FakeDns
from tests.support.store import put

SETTING = AcmeDnsSpec("fake", "example.test", "dns")
WILDCARD = RouteSpec("*.shop.example.test", 80)


class Rig:
    def __init__(self, apis):
        self.apis, self.store, self.dns = apis, apis.store, FakeDns(FakeClock())
        self._parts = (apis.guarded, self.dns.clock, random_source(), self.dns)

    @property
    def stored(self):
        return get_cluster(self.store.view()).spec.edge.acme_dns

    async def set(self, setting=SETTING, **changes):
        spec = ClusterSpec(edge=EdgeSpec(acme_dns=replace(setting, **changes)))
        await ClusterSettingsApi(*self._parts).update(get_cluster(self.store.view()).version, spec, "")

    async def rotate(self, data):
        updater = ConfigOrSecretUpdater(SECRET, self.apis.services, *self._parts)
        return await updater.update("dns", 0, SecretSpec(name="dns", data=data), pb.DataUpdate(), "")


@pytest.fixture
async def rig():
    async with two_stacks() as apis:
        await apis.secrets.create(SecretSpec(name="dns", data=b"token"), "")
        yield Rig(apis)


def mounting(secret):
    return service_spec(secrets=(FileReference(source=secret, target="token"),))


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"zone": ""}, "needs a provider, a zone and a secret"),
        ({"provider": "auto"}, "is not a DNS provider"),
        ({"provider": "../x"}, "is not a DNS provider"),
        ({"zone": "*.example.test"}, "is not a zone"),
        ({"wildcards": ("preview.example.test",)}, "write '*.preview.example.test'"),
        ({"secret": "missing"}, "secret missing not found"),
        ({"secret": "shop_key"}, "belongs to stack shop"),
    ],
)
async def test_an_invalid_setting_never_reaches_the_provider(rig, changes, words):
    assert words in (await expect_error(rig.set(**changes))).message
    assert not rig.dns.actions


async def test_a_setting_that_fails_its_test_is_not_stored(rig):
    rig.dns.tokens = set()
    assert "status 401" in (await expect_error(rig.set())).message
    assert rig.stored == AcmeDnsSpec()


async def test_a_provider_that_is_down_blocks_no_other_change(rig):
    await rig.set()
    rig.dns.is_down = True
    await rig.set(wildcards=("*.example.test",))
    await rig.set(AcmeDnsSpec())
    assert rig.stored == AcmeDnsSpec()


async def test_the_secret_can_be_rotated_to_working_credentials_but_not_removed(rig):
    await rig.set()
    assert "--acme-dns ''" in (await expect_error(rig.apis.secrets.remove("dns", ""))).message
    assert "was not changed: status 401" in (await expect_error(rig.rotate(b"new"))).message
    rig.dns.tokens = {b"new"}
    assert (await rig.rotate(b"new")).row.number == 2
    rig.dns.is_down = True
    assert "untested" in (await rig.rotate(b"newer")).warnings[0]


async def test_only_an_admin_rotates_the_secret(rig):
    await rig.set()
    with acting("secret=dns", stack="*"):
        assert (await expect_error(rig.rotate(b"new"))).code is Code.PERMISSION_DENIED


async def test_no_service_gets_the_credentials(rig):
    await rig.set()
    for spec in (mounting("dns"), mounting(rig.apis.secrets.get("dns").id[:10])):
        assert "stay on the managers" in (await expect_error(rig.apis.create(spec))).message
        with acting("secret=*"):
            assert "stay on the managers" in (await expect_error(rig.apis.create(spec))).message


async def test_a_mounted_secret_is_refused_for_the_setting_and_withheld_if_it_is_set_anyway(rig):
    service = await rig.apis.create(mounting("dns"))
    assert "is used by service shop_web" in (await expect_error(rig.set())).message
    await put(rig.store, TASKS, Task(id="t", service_id=service.id, spec_version=1, slot=1, node_id="worker"))
    payloads, payload = SecretAndConfigDataProvider(rig.store), rig.apis.secrets.get("dns").payload
    assert payloads.get("worker", payload) == b"token"
    spec = ClusterSpec(edge=EdgeSpec(acme_dns=SETTING))
    await put(rig.store, CLUSTERS, replace(get_cluster(rig.store.view()), spec=spec))
    with pytest.raises(SwarmError, match="no task on this node uses it"):
        payloads.get("worker", payload)


async def test_a_new_wildcard_route_needs_a_provider_but_an_existing_one_can_be_changed(rig):
    spec = service_spec(routes=(WILDCARD,))
    assert "--acme-dns PROVIDER" in (await expect_error(rig.apis.create(spec))).message
    await rig.set()
    await rig.apis.create(spec)
    await rig.set(AcmeDnsSpec())
    await rig.apis.update(service_spec(routes=(replace(WILDCARD, port=81),)))
    await rig.apis.update(service_spec(image="web:2"))
    assert "--acme-dns PROVIDER" in (await expect_error(rig.apis.roll_back())).message


async def test_a_deployer_needs_an_exception_to_order_a_wildcard(rig):
    await rig.set()
    with acting("host=*.example.test"):
        await rig.apis.create(service_spec(routes=(replace(WILDCARD, tls=TlsMode.INTERNAL),)))
        error = await expect_error(rig.apis.update(service_spec(routes=(WILDCARD,))))
    assert "`--allow wildcard=*.shop.example.test`" in error.message
    with acting("wildcard=*.shop.example.test"):
        assert "--allow host=" in (await expect_error(rig.apis.update(service_spec(routes=(WILDCARD,))))).message
    with acting("host=*.example.test", "wildcard=*.shop.example.test"):
        await rig.apis.update(service_spec(routes=(WILDCARD,)))


async def test_a_deployer_cannot_renew_a_wildcard_through_a_host_that_shares_it(rig):
    spec = ClusterSpec(edge=EdgeSpec(acme_email="a@b.test", acme_dns=replace(SETTING, wildcards=(WILDCARD.host,))))
    await put(rig.store, CLUSTERS, replace(get_cluster(rig.store.view()), spec=spec))
    await rig.apis.create(service_spec(routes=(RouteSpec("pr-1.shop.example.test", 80),)))
    servicer = RoutesServicer(GuardedStore(rig.store, (check_roles,), ()), FakeClock(), None)
    request = edge_pb2.ForceRenewalRequest(request_id="r", host="pr-1.shop.example.test")
    with acting("host=*.example.test"):
        assert "needs the admin role" in (await expect_error(servicer.ForceRenewal(request, None))).message


async def test_a_wildcard_outside_the_zone_gets_a_warning(rig):
    await rig.set()
    spec = service_spec(routes=(WILDCARD, RouteSpec("*.b.test", 80)))
    (warning,) = (one for one in route_warnings(rig.store.view(), spec) if "zone" in one)
    assert "_acme-challenge.b.test is a CNAME" in warning


async def test_a_route_cannot_displace_a_wildcard_of_the_setting(rig):
    spec = service_spec(routes=(replace(WILDCARD, tls=TlsMode.INTERNAL),))
    await rig.set(wildcards=(WILDCARD.host,))
    assert "use `tls=acme`" in (await expect_error(rig.apis.create(spec))).message
    await rig.set()
    await rig.apis.create(spec)
    assert "leave this wildcard out" in (await expect_error(rig.set(wildcards=(WILDCARD.host,)))).message


async def test_the_zone_may_hold_only_the_challenges_of_a_name(rig):
    """acme.sh#5273."""
    await rig.set(zone="_acme-challenge.example.test")
    assert rig.stored.zone == "_acme-challenge.example.test"
