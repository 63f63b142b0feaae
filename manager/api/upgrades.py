"""The Upgrades gRPC service: starts, resumes, rolls back and finalizes an upgrade. The leader's loop executes it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from swarmpy.api.v1 import upgrades_pb2 as pb
from swarmpy.api.v1 import upgrades_pb2_grpc
from swarmpy.errors import invalid
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import UPGRADES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.upgrades import requests
from swarmpy.model.cluster.upgrade import UPGRADE_ID, Upgrade, UpgradeAction, UpgradeArchive
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.util.clock import Clock

# ruff: noqa: N802  # the methods have the names that the proto gives them


class UpgradesServicer(upgrades_pb2_grpc.UpgradesServicer):
    def __init__(self, store: ApiStore, clock: Clock) -> None:
        self._store, self._clock = store, clock

    async def GetUpgrade(self, request: pb.GetUpgradeRequest, context: Any) -> pb.UpgradeResponse:
        return _response(self._store.view().get(UPGRADES, UPGRADE_ID))

    async def StartUpgrade(self, request: pb.StartUpgradeRequest, context: Any) -> pb.UpgradeResponse:
        archives = [from_proto(archive, UpgradeArchive) for archive in request.archives]
        now_s = self._clock.now()
        if request.dry_run:
            return _response(requests.start(self._store.view(), archives, request.unlock_key, now_s))
        return await self._write(request, lambda tx: requests.start(tx, archives, request.unlock_key, now_s))

    async def ControlUpgrade(self, request: pb.ControlUpgradeRequest, context: Any) -> pb.UpgradeResponse:
        if request.action not in tuple(UpgradeAction):
            raise invalid(f"unknown action for an upgrade: use one of {', '.join(UpgradeAction)}")
        return await self._write(request, lambda tx: requests.control(tx, UpgradeAction(request.action)))

    async def _write(self, request: Any, decide: Callable[[Transaction], Upgrade]) -> pb.UpgradeResponse:
        def change(tx: Transaction) -> None:
            upgrade = msgspec.structs.replace(decide(tx), updated_at=self._clock.now())
            (tx.update if upgrade.version else tx.create)(UPGRADES, upgrade)

        await self._store.update(change, request_id=checked_request_id(request))
        return _response(self._store.view().get(UPGRADES, UPGRADE_ID))


def _response(upgrade: Upgrade | None) -> pb.UpgradeResponse:
    response = pb.UpgradeResponse()
    if upgrade is not None:
        fill(response.upgrade, upgrade)
    return response
