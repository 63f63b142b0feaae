"""A node's survey of what other container engines have."""

from types import SimpleNamespace

from swarmpy.client.adoptions import pack, unpack
from swarmpy.model.deploys.adoption import DockerObject, NodeSurvey, SurveyQuery
from swarmpy.util.clock import SystemClock
from swarmpy.worker.adoption import host
from swarmpy.worker.adoption.servicer import NodeAdoptionsServicer
from swarmpy.worker.machine import dockerd
from tests.support.projects import write_files


async def test_a_dockerd_without_a_socket_is_surveyed_on_the_disk(tmp_path, monkeypatch):
    write_files(tmp_path, {"blog_db/_data/PG_VERSION": "15"})
    monkeypatch.setattr(dockerd, "find_docker_socket", lambda: str(tmp_path / "missing.sock"))
    monkeypatch.setattr(host, "VOLUME_DIRECTORIES", (tmp_path,))
    catalog = SimpleNamespace(local=SimpleNamespace(find=lambda name: None))
    servicer = NodeAdoptionsServicer(catalog, None, None, SystemClock())
    query = SurveyQuery("blog", volumes={"blog_db": ("blog_db",), "blog_cache": ("blog_cache",)})
    survey = unpack(await servicer.SurveyNode(pack(query), None), NodeSurvey)
    assert survey.docker_volumes == {"blog_db": DockerObject("blog_db")}
