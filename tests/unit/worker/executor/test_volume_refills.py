"""The search for files that a build's entrypoint has copied into a volume is not repeated at each start."""

from __future__ import annotations

from types import SimpleNamespace

from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.spec.swarm_image import DOMAIN
from swarmpy.model.states import MountType
from swarmpy.model.storage.image_volumes import volume_name
from swarmpy.worker.executor.container.volume_refills import VolumeRefiller
from tests.support.container_tasks import task
from tests.support.executor_harness import FakeRootfs, node_facts
from tests.support.volume_node import VolumeNode


class RootfsWithoutCopy(FakeRootfs):
    searches = 0

    def for_mounts(self, mounts):
        return None

    async def run_in_subprocess(self, root, work):
        self.searches += 1
        return ""


async def test_image_without_a_copied_directory_is_searched_once(tmp_path):
    node, rootfs, name = VolumeNode(tmp_path), RootfsWithoutCopy(tmp_path), volume_name("s1", "web", "/data")
    (node.volumes.host_path(node.volumes.ensure(name)) / "rows").write_text("1")
    built = task("one", image=f"{DOMAIN}/app", mounts=(Mount(type=MountType.VOLUME, source=name, target="/data"),))
    refiller, searches = VolumeRefiller(node.catalog, node.containerd, rootfs, None, node_facts), []
    for image_id in ("a", "a", "b"):
        files = SimpleNamespace(root=tmp_path, image_id=lambda image_id=image_id: image_id)
        assert await refiller.refill(built, files, ()) == ""
        searches.append(rootfs.searches)
    assert searches == [1, 1, 2]
