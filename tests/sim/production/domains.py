"""Rule 17: a DNS provider that lags, fails and revokes its tokens only delays wildcards, and keeps none of our values.

Every fifth seed orders them, while the other operations change leaders, restore snapshots and upgrade the swarm.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import DNS_ZONES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.networking.route import AcmeDnsSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.rpc.convert import to_proto
from tests.sim.production.actor import Actor, operation
from tests.sim.production.model import ADMIN

SECRET, ZONE = "dns", "example.test"


class Domains(Actor):
    """Its operations take no time and run between the others, so they do not thin those out."""

    async def start(self) -> None:
        self.cluster.orders_certificates = True
        await self.cluster.elect_leader()
        await self._call(ADMIN, "CreateSecret", spec=to_proto(SecretSpec(name=SECRET, data=b"token")))

    @operation(3)
    async def change_wildcards(self) -> None:
        cluster = get_cluster(self.cluster.store.view())
        wildcards = (*cluster.spec.edge.acme_dns.wildcards[-1:], f"*.v{self.rng.randrange(100)}.{ZONE}")
        setting = AcmeDnsSpec("fake", ZONE, SECRET, wildcards)
        spec = replace(cluster.spec, edge=replace(cluster.spec.edge, acme_email="a@b.test", acme_dns=setting))
        is_first = not cluster.spec.edge.acme_dns.provider
        await self._call(ADMIN, "UpdateCluster", may_refuse=is_first, version=cluster.version, spec=to_proto(spec))

    @operation(2)
    async def disturb_provider(self) -> None:
        self.cluster.dns.is_down, self.cluster.dns.delay_s = self.rng.random() < 0.3, self.rng.choice([0, 5, 20])

    @operation(1)
    async def rotate_credentials(self) -> None:
        self.cluster.dns.tokens = {token := self.rng.randbytes(8)}
        await self._call(ADMIN, "UpdateSecret", ref=SECRET, spec=to_proto(SecretSpec(name=SECRET, data=token)))

    async def finish(self) -> None:
        """Check that every wildcard is issued once the provider works, and that no value stays in the zone."""
        cluster = self.cluster
        cluster.dns.is_down, cluster.dns.delay_s = False, 0
        await self.rotate_credentials()
        await cluster.elect_leader()  # which retries removals at once
        await cluster.wait(30)
        states = {one.host: one.state for one in (await cluster.route_listing()).wildcards}
        assert set(states.values()) <= {"valid"}, f"rule 17: the wildcards are {states}"
        assert not cluster.ca.missed, f"rule 17: the CA found no value for {cluster.ca.missed}"
        assert not [one.cause for one in await cluster.issues() if one.kind == "zone"], "rule 17: an issue stays"
        assert not any(row.records for row in cluster.store.view().all(DNS_ZONES)), "rule 17: a value is not removed"
        is_restored = "the swarm's state is restored" in self.model.log  # which forgets the values since the snapshot
        assert is_restored or not cluster.dns.values, f"rule 17: the zone keeps {list(cluster.dns.values)}"
