"""`swarmpy login` without a node: on the user port, and on a machine that has none."""

import asyncio
import io
import json

import pytest

from swarmpy.cli.main import run
from swarmpy.cli.session import Session
from swarmpy.deploy.local_registry import open_registry
from swarmpy.errors import SwarmError
from swarmpy.registry.errors import RegistryTlsError
from tests.support.registries import ScriptedRegistry


@pytest.mark.parametrize("on_user_port", [True, False])
async def test_login_verifies_and_stores_on_this_machine(tmp_path, on_user_port):
    async with ScriptedRegistry("bearer") as registry:
        environ = {"DOCKER_CONFIG": str(tmp_path), "HOME": str(tmp_path)}
        environ |= {"SWARMPY_HOST": registry.host} if on_user_port else {"SWARMPY_STATE_DIR": str(tmp_path)}

        async def login(password):
            session = Session(out=io.StringIO(), err=io.StringIO(), environ=environ)
            return await asyncio.to_thread(run, ["login", "-u", "anna", "-p", password, registry.host], session)

        assert await login("wrong") == 1
        assert not (tmp_path / "config.json").exists()
        assert await login("secret") == 0
        assert list(json.loads((tmp_path / "config.json").read_text())["auths"]) == [registry.host]


async def test_a_tls_error_names_the_settings_of_this_machine(tmp_path):
    session = Session(out=io.StringIO(), err=io.StringIO(), environ={"DOCKER_CONFIG": str(tmp_path)})
    with pytest.raises(SwarmError, match=r"certs\.d/hub:5000/ca\.crt .* SWARMPY_INSECURE_REGISTRIES=hub:5000$"):
        async with open_registry(session.environ):
            raise RegistryTlsError("hub:5000", "the TLS handshake failed", "change the node's configuration")
