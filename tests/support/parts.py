"""The division of the test suite into parts, which run one after another.

`make test` runs the parts `in-process`, `quick` and `quick-timed`; `make test-rest` runs `slow`, `rest` and
`rest-timed`. A module is never split, because its tests may share a swarm. A module that is not listed is in `rest` if
it is an end-to-end module, in `slow` if it is a simulation or a property, and otherwise in `in-process`.
"""

from __future__ import annotations

from typing import Final

E2E: Final = "tests/e2e/"
PARTS: Final = ("in-process", "quick", "quick-timed", "slow", "rest", "rest-timed")

SLOW_DIRECTORIES: Final = ("tests/properties/", "tests/sim/")
QUICK_SIMULATIONS: Final = frozenset(
    {
        "tests/sim/test_leader_deploys.py",
        "tests/sim/test_raft.py",
        "tests/sim/test_regression_seeds.py",
        "tests/sim/test_stack_plans.py",
        "tests/sim/test_updates.py",
    }
)
"""The modules of `SLOW_DIRECTORIES` that `make test` runs: the regression seeds, and those of the main job."""

QUICK: Final = {
    "Deploys": ("test_stack_releases.py", "test_swarm_images.py"),
    "Rollbacks": ("test_bad_updates.py", "test_canary.py"),
    "HTTPS": ("test_routes_containers.py",),
    "Secrets": ("test_secrets.py",),
    "Data": ("test_data_questions.py",),
    "Servers": ("test_mesh_capture.py",),
    "Outages": ("test_local_restarts.py", "test_self_healing.py", "test_unreachable_node.py"),
    "Monitoring": ("test_alerts.py",),
    "Teams": ("test_audit.py",),
    "Adoption": ("test_adopt_compose.py",),
    "Autoscaling": ("test_autoscaling.py",),
    "Docker's CLI": ("test_mounts.py",),
    "Networks": ("test_service_discovery.py",),
}
"""The end-to-end modules of `make test`, by capability. Each row of the README's "What it does" has an entry."""

TIMED: Final = frozenset(
    {
        # Raft elections
        "test_acme.py",
        "test_alerts.py",
        "test_canary.py",
        "test_cluster.py",
        "test_host_problems.py",
        "test_hung_disk.py",
        "test_managers.py",
        "test_managers_address_change.py",
        "test_managers_cut_link.py",
        "test_managers_join.py",
        "test_networks.py",
        "test_node_reboot.py",
        "test_routes_serving.py",
        "test_stats.py",
        "test_tunnels.py",
        "test_user_port.py",
        # Heartbeats and lost nodes
        "test_image_backups.py",
        "test_local_restarts.py",
        "test_lost_leader.py",
        "test_lost_node_connections.py",
        "test_node_ping.py",
        "test_overlay_faults.py",
        "test_recovery.py",
        "test_self_healing.py",
        "test_service_modes.py",
        "test_unhealthy_tasks.py",
        "test_unreachable_node.py",
        # Grace periods, deadlines and lifetimes
        "test_autoscaling.py",
        "test_bad_updates.py",
        "test_certificates_expired.py",
        "test_regressions.py",
        "test_restart_grace.py",
        "test_worker_lifecycle.py",
    }
)
"""The end-to-end modules that depend on real timers. Few run at a time, and nothing else runs beside them."""


def part_of(module: str) -> str:
    """Return the part of a test module, given its path from the top of the checkout."""
    if not module.startswith(E2E):
        return "slow" if module.startswith(SLOW_DIRECTORIES) and module not in QUICK_SIMULATIONS else "in-process"
    name = module.removeprefix(E2E)
    part = "quick" if any(name in names for names in QUICK.values()) else "rest"
    return f"{part}-timed" if name in TIMED else part
