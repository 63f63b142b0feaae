"""The division of the test suite into parts, which run one after another.

`make test` runs the parts `in-process`, `quick` and `quick-timed`; `make test-rest` runs `rest` and `rest-timed`.
A module is never split, because its tests may share a swarm. An end-to-end module that is not listed is in `rest`.
"""

from __future__ import annotations

from typing import Final

E2E: Final = "tests/e2e/"
PARTS: Final = ("in-process", "quick", "quick-timed", "rest", "rest-timed")

QUICK: Final = {
    "Deploys": ("test_stack_releases.py", "test_zero_downtime.py"),
    "Rollbacks": ("test_verdicts.py",),
    "HTTPS": ("test_acme_orders.py", "test_route_commands.py"),
    "Secrets": ("test_secrets.py",),
    "Data": ("test_image_backups.py",),
    "Servers": ("test_mesh_capture.py",),
    "Monitoring": ("test_stats.py",),
    "Teams": ("test_audit.py",),
}
"""The end-to-end modules of `make test`, by capability. Each row of the README's "What it does" has an entry."""

TIMED: Final = frozenset(
    {
        # Raft elections
        "test_alerts.py",
        "test_canary.py",
        "test_cluster.py",
        "test_hung_disk.py",
        "test_managers.py",
        "test_managers_address_change.py",
        "test_managers_cut_link.py",
        "test_managers_join.py",
        "test_networks.py",
        "test_stats.py",
        # Heartbeats and lost nodes
        "test_lost_node_connections.py",
        "test_node_ping.py",
        "test_recovery.py",
        "test_self_healing.py",
        "test_service_modes.py",
        "test_unreachable_node.py",
        # Grace periods
        "test_restart_grace.py",
    }
)
"""The end-to-end modules that depend on real timers. Few run at a time, and nothing else runs beside them."""


def part_of(module: str) -> str:
    """Return the part of a test module, given its path from the top of the checkout."""
    if not module.startswith(E2E):
        return "in-process"
    name = module.removeprefix(E2E)
    part = "quick" if any(name in names for names in QUICK.values()) else "rest"
    return f"{part}-timed" if name in TIMED else part
