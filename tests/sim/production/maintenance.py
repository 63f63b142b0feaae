"""What admins do with nodes: drains, reboots, upgrades and the conversion to the mesh."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from swarmpy.manager.operations.waits import list_operations
from swarmpy.manager.store.tables import UPGRADES
from swarmpy.model.cluster.upgrade import UPGRADE_ID, UpgradeAction, UpgradeArchive, UpgradeState
from swarmpy.model.states import Availability, NodeState
from swarmpy.rpc.convert import to_proto
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import NODE_NAMES
from tests.sim.production.data_operations import DataOperations
from tests.sim.production.model import ADMIN, DATA, QUORUM


class Maintenance(Actor):
    @operation(2.5)
    async def drain(self) -> None:
        """Drain a node, or return a drained one to service."""
        if drained := [name for name in NODE_NAMES if self.cluster.node(name).spec.availability is Availability.DRAIN]:
            await self._set_availability(self.rng.choice(drained), Availability.ACTIVE)
            self.model.drained_destinations.clear()
        else:
            await self._drain(self.rng.choice(NODE_NAMES))

    @operation(2.5)
    async def reboot(self) -> None:
        """Queue some nodes for a reboot, or cancel the reboots."""
        if "reboots" in self.cluster.operations() and self.rng.random() < 0.3:
            await self._call(ADMIN, "CancelReboots")
            self.model.note_cancel(self.cluster)
        else:
            await self._reboot(*self.rng.sample(NODE_NAMES, self.rng.randint(1, 2)))

    @operation(0.7)
    async def drain_and_reboot(self) -> None:
        node = self.model.lineage.newest[DATA].node
        await self._drain(node)
        await self._reboot(node)

    @operation(2.5)
    async def interrupt_move(self) -> None:
        """Start a move and, at one of its steps, an operation that needs one of its nodes."""
        if (move := await DataOperations(self.cluster, self.model, self.rng).move(DATA)) is None:
            return
        if self.rng.random() < 0.5:
            await self.cluster.wait_until(lambda: any(one.holds_tasks for one in self.cluster.transfers()), 10)
        node = self.rng.choice([move.node_id, move.node_id, move.old_node_id])
        starts = (partial(self._drain, node), partial(self._reboot, node), self.convert_to_mesh, self.upgrade)
        await self.rng.choice(starts)()

    @operation(1)
    async def interrupt_backups(self) -> None:
        """Keep the members' backups running one after another, and start an operation that restarts a member."""
        cluster, view = self.cluster, self.cluster.store.view
        if QUORUM not in self.model.backed_up(cluster):
            return
        request = partial(self._call, ADMIN, "Backups/RunBackups", may_refuse=True, ref=QUORUM, work="backup")
        await request()
        await cluster.wait(0.5)
        await self.rng.choice((partial(self._reboot, self.rng.choice(NODE_NAMES)), self.convert_to_mesh))()
        for _ in range(6):
            await request()
            await cluster.wait(1)
            listed = {one.id: one for one in list_operations(view(), cluster.clock.now())}
            for one in (one for one in listed.values() if one.blocked_by.startswith("backup/")):
                assert listed[one.blocked_by].since <= one.since, f"rule 16: {one.id} waits for a younger backup"

    @operation(1)
    async def convert_to_mesh(self) -> None:
        may_refuse = self._has_other_series("conversion") or any(map(self._cannot_restart, NODE_NAMES))
        await self._call(ADMIN, "ConvertToMesh", may_refuse=may_refuse)
        if "conversion" in self.cluster.operations():
            self.model.note_start(self.cluster, "conversion")

    @operation(2)
    async def upgrade(self) -> None:
        """Start an upgrade, which may fail on a node. If there is one, finalize, resume or roll it back."""
        current = self.cluster.store.view().get(UPGRADES, UPGRADE_ID)
        if current is not None and not current.has_ended:
            if not current.state.is_final:
                forward = UpgradeAction.FINALIZE if current.state is UpgradeState.UPGRADED else UpgradeAction.RESUME
                action = self.rng.choice([forward, forward, UpgradeAction.ROLLBACK])
                self.cluster.installations.broken.clear()
                await self._call(ADMIN, "Upgrades/ControlUpgrade", action=action.value)
            return
        number = self.model.next_number()
        self.cluster.installations.broken = set(self.rng.sample(NODE_NAMES, self.rng.choice([0, 0, 1])))
        archives = [to_proto(UpgradeArchive(f"99.{number}.0", "x86_64", f"{number:064}"))]
        may_refuse = self._has_other_series("upgrade") or any(map(self._cannot_restart, NODE_NAMES))
        if await self._call(ADMIN, "Upgrades/StartUpgrade", may_refuse=may_refuse, archives=archives):
            self.model.note_start(self.cluster, "upgrade")

    async def _drain(self, name: str) -> None:
        await self._set_availability(name, Availability.DRAIN)
        self.model.note_start(self.cluster, f"drain of {name}")
        for transfer in (one for one in self.cluster.transfers() if one.node_id == name):
            self.model.disturbed.add(transfer.id)
            if not transfer.is_committed and not transfer.is_in_place:
                self.model.drained_destinations.add(transfer.id)

    async def _set_availability(self, name: str, availability: Availability) -> None:
        node = self.cluster.node(name)
        spec = to_proto(replace(node.spec, availability=availability))
        await self._call(ADMIN, "GetNodeImpact", ref=name, spec=spec)
        await self._call(ADMIN, "UpdateNode", node_id=name, version=node.version, spec=spec)

    async def _reboot(self, *names: str) -> None:
        may_refuse = self._has_other_series("reboots") or any(map(self._cannot_restart, names))
        if await self._call(ADMIN, "RebootNodes", may_refuse=may_refuse, refs=names):
            self.model.note_start(self.cluster, "reboots")

    def _has_other_series(self, own: str) -> bool:
        """Return whether an upgrade would overlap with other restarts. Those may overlap with each other."""
        others = ("reboots", "conversion") if own == "upgrade" else ("upgrade",)
        return any(name in self.cluster.operations() for name in others)

    def _cannot_restart(self, name: str) -> bool:
        node, members = self.cluster.node(name), self.cluster.serving(QUORUM)
        has_two_members = sum(member.node == name for member in members) > 1
        return (
            node.state is NodeState.DOWN or not node.boot_id or has_two_members or bool(node.description.program_faults)
        )
