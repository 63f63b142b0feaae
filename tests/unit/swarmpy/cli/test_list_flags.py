"""The repeatable flags of `service update`."""

from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.list_flags import apply_list_flags
from tests.support.deployers import service_spec


def test_capabilities_keep_their_spelling_without_their_flags():
    """Otherwise `--replicas` would replace a stack's tasks, and be refused to an operator."""
    spec = service_spec(cap_add=("net_bind_service",), cap_drop=("ALL",))
    assert apply_list_flags(spec, FlagValues({}, ()), {}, added="-add", removed="-rm") == spec
