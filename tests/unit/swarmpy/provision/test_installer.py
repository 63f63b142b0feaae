"""The installer's names for hosts."""

from __future__ import annotations

import pytest

from swarmpy.client.contexts import SshHost, parse_context
from swarmpy.provision.installer import context_name


@pytest.mark.parametrize("name", ["10.0.0.1", "2001:db8::1", "::1", "_alias", "long." * 20 + "example"])
def test_every_host_gets_a_valid_context_name(name):
    host = SshHost(name)
    assert parse_context(context_name(host), f"ssh://{host}").hosts == (host,)
