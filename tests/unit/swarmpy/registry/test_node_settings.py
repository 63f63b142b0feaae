"""Registry settings are inherited from Docker's daemon config unless node.toml overrides them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarmpy.daemon.node_file import NAME
from swarmpy.registry.node_settings import read_registry_settings
from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE, RegistrySettings, allows_plain_http

DAEMON = {
    "registry-mirrors": ["http://10.0.0.6:5000/"],
    "insecure-registries": ["10.0.0.5:5000", "http://old.example:5000", "10.1.0.0/16"],
    "proxies": {"https-proxy": "http://proxy.example:3128", "no-proxy": None},
    "log-driver": "json-file",
}


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(DEFAULT_REGISTRY_VARIABLE, raising=False)
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def docker(tmp_path: Path) -> Path:
    (tmp_path / "docker" / "certs.d").mkdir(parents=True)
    (tmp_path / "docker" / "daemon.json").write_text(json.dumps(DAEMON))
    return tmp_path / "docker"


def test_docker_daemon_settings_are_applied(tmp_path: Path, docker: Path) -> None:
    found = read_registry_settings(tmp_path, docker)
    assert found.mirrors == {"docker.io": ("http://10.0.0.6:5000",)}
    assert found.insecure == ("10.0.0.5:5000", "old.example:5000", "10.1.0.0/16", "10.0.0.6:5000")
    assert (found.certificates, found.proxies.https_proxy) == (str(docker / "certs.d"), "http://proxy.example:3128")


def test_node_file_takes_precedence(tmp_path: Path, docker: Path) -> None:
    (tmp_path / NAME).write_text('[registry]\ninsecure = ["10.0.0.9:5000"]\nhttps_proxy = ""\n')
    found = read_registry_settings(tmp_path, docker)
    assert (found.insecure, found.mirrors, found.proxies.https_proxy) == (("10.0.0.9:5000",), {}, "")
    assert not allows_plain_http(found, "10.0.0.5:5000")


@pytest.mark.parametrize("text", ["", "{}", "no json", '{"insecure-registries": 3}', '{"registry-mirrors": ["x"]}'])
def test_invalid_docker_settings_are_ignored(tmp_path: Path, text: str) -> None:
    (tmp_path / "daemon.json").write_text(text)
    assert read_registry_settings(tmp_path, tmp_path) == RegistrySettings()
    assert read_registry_settings(tmp_path, tmp_path / "nowhere") == RegistrySettings()
