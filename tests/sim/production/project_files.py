"""Deploys that bring files, which all services share, and the rule that files stay with the image of their deploy."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import PAYLOADS, SECRETS
from swarmpy.model.secret import Secret, SecretSpec
from swarmpy.model.spec import STACK_LABEL, FileReference, ServiceSpec
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production import model as shop
from tests.sim.production.model import ADMIN, SERVICE_NAMES
from tests.sim.production.operations import Operations

FILES = "shop_files.1"


class FileOperations(Operations):
    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._payloads: dict[str, list[str]] = {shop.image(0): []}  # by image

    async def _deploy(self, caller, spec: ServiceSpec) -> None:
        """Upload new files with each new image, as `stack deploy` does."""
        container = spec.task.container
        if container.image not in self._payloads:
            files = to_proto(SecretSpec(name=FILES, labels={STACK_LABEL: shop.STACK}, data=container.image.encode()))
            if len(self._payloads) == 1:
                response = await self._call(ADMIN, "CreateSecret", spec=files)
            else:
                response = await self._call(ADMIN, "UpdateSecret", ref=FILES, spec=files)
            part = FileReference(FILES, "/app", payload=from_proto(response.secret, Secret).payload, archive_part=1)
            self._payloads[container.image] = [part.payload]
            container = replace(container, secrets=(container.secrets[0], part))
        spec = replace(spec, task=replace(spec.task, container=container))
        await super()._deploy(caller, spec)

    def check_files(self) -> None:
        view = self.cluster.store.view()
        stored = {one.payload for one in view.all(SECRETS)} | {one.id for one in view.all(PAYLOADS)}
        for name in SERVICE_NAMES:
            container = self.cluster.service(name).spec.task.container
            payloads = [one.payload for one in container.secrets if one.archive_part]
            assert payloads == self._payloads[container.image], f"rule 1: {name} has the files of another deploy"
            assert stored.issuperset(payloads), f"rule 1: the files of {name} were deleted"
