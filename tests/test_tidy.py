"""Architecture rules: layering, import cycles, pure modules, function length, and links in the documentation."""

from __future__ import annotations

import ast
import functools
import graphlib
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).resolve().parent.parent
PACKAGES: Final = ("swarmpy", "manager", "worker")
GENERATED: Final = ("swarmpy/api/v1", "swarmpy/image_build/buildkit/api", "worker/containerd/api")
MAX_FUNCTION_LINES: Final = 60

# The manager's packages that communicate only through the store.
CONTROL_PLANE: Final = ("api", "allocator", "scheduler", "dispatcher", "hooks")

# The packages in each directory, from the top down. A package imports only those on lower lines.
LAYERS: Final = {
    "swarmpy": (
        ("dashboard", "gateway"),  # the CLI loads the dashboard's command by name
        ("cli", "engine_api"),
        ("deploy",),
        ("backup", "image_build", "provision"),
        ("client",),
        ("compose", "docker_json", "rpc"),
        ("parsing",),
        ("registry",),
        ("security",),
        ("daemon", "model"),
        ("api", "util"),
        ("linux",),
    ),
    "swarmpy/model": (
        ("reports",),
        ("deploys",),
        ("storage/changes",),
        ("validate",),
        ("allowlist",),
        ("storage/services",),
        ("placement",),
        ("workload",),
        ("old_formats",),
        ("cluster",),
        ("alerts", "logs", "storage"),
        ("spec",),
        ("access", "networking"),
    ),
    "manager": (
        ("autoscaler",),
        ("analysis", "stats"),
        (*CONTROL_PLANE, "leadership", "recovery"),
        ("deploys", "volumes/checks"),
        ("backups",),
        ("access", "images", "mesh", "orchestrator", "upgrades", "volumes/transfers"),
        ("ping", "reboots"),
        ("node_calls",),
        ("alerts",),
        ("certificates", "operations"),
        ("volumes",),
        ("ca", "membership", "policy"),
        ("raft", "store"),
    ),
    "worker": (
        ("membership", "access", "adoption", "backup", "upgrade"),
        ("holder", "reserve", "standalone", "session"),
        ("task",),
        ("executor",),
        ("firewall", "secrets"),
        ("edge", "health", "host_faults", "image", "logs", "network", "volume"),
        ("containerd", "dataplane", "oci", "taskhost"),
        ("concurrency", "machine"),
    ),
}

# Modules without side effects: no event loop, clock, randomness, files or network.
PURE: Final = (
    "swarmpy/model",
    "swarmpy/deploy/rollout/notices.py",
    "swarmpy/deploy/rollout/status.py",
    "swarmpy/deploy/next_run.py",
    "swarmpy/deploy/adopt_compose/bind_data.py",
    "swarmpy/deploy/adopt_compose/peers.py",
    "swarmpy/deploy/adopt_compose/plan.py",
    "swarmpy/deploy/adopt_compose/accepted_work.py",
    "swarmpy/deploy/adopt_compose/start.py",
    "swarmpy/client/exits.py",
    "swarmpy/client/tracker.py",
    "swarmpy/dashboard/ansi.py",
    "swarmpy/dashboard/charts.py",
    "swarmpy/dashboard/mirror.py",
    "swarmpy/dashboard/spec_changes.py",
    "swarmpy/dashboard/status.py",
    "swarmpy/docker_json",
    "swarmpy/provision/checks.py",
    "swarmpy/provision/firewall.py",
    "swarmpy/provision/programs.py",
    "worker/firewall/other_programs.py",
    "worker/firewall/plan.py",
    "worker/host_faults/containerd.py",
    "worker/host_faults/silence.py",
    "swarmpy/deploy/packing/bind_mounts.py",
    "swarmpy/deploy/packing/images.py",
    "swarmpy/deploy/packing/platforms.py",
    "swarmpy/compose/diff",
    "swarmpy/compose/docker_addresses.py",
    "swarmpy/compose/removals.py",
    "swarmpy/compose/vanished_images.py",
    "swarmpy/util/template",
    "swarmpy/backup/restic/errors.py",
    "swarmpy/backup/restic/snapshots.py",
    "swarmpy/rpc/convert.py",
    "swarmpy/rpc/policy.py",
    "swarmpy/util/ids.py",
    "swarmpy/errors.py",
    "swarmpy/reasons.py",
    "swarmpy/util/lenient_json.py",
    "swarmpy/parsing/times.py",
    "swarmpy/util/archive/compression.py",
    "swarmpy/util/archive/file_tree.py",
    "swarmpy/registry/docker_daemon.py",
    "swarmpy/linux/signals.py",
    "swarmpy/util/units.py",
    "swarmpy/security/names.py",
    "swarmpy/security/tokens.py",
    "manager/alerts/activities.py",
    "manager/alerts/advice.py",
    "manager/backups/guard.py",
    "manager/policy/primaries.py",
    "manager/policy/drill.py",
    "manager/policy/expected_ports.py",
    "manager/deploys/adoptions.py",
    "manager/alerts/backups.py",
    "manager/alerts/clones.py",
    "manager/alerts/dns_zones.py",
    "manager/alerts/error_streaks.py",
    "manager/alerts/findings.py",
    "manager/alerts/halt.py",
    "manager/alerts/issues.py",
    "manager/alerts/jobs.py",
    "manager/alerts/messages.py",
    "manager/alerts/nodes.py",
    "manager/alerts/observations.py",
    "manager/alerts/old_nodes.py",
    "manager/alerts/operations.py",
    "manager/alerts/outages.py",
    "manager/alerts/pairs.py",
    "manager/alerts/policy.py",
    "manager/alerts/programs.py",
    "manager/alerts/replicas.py",
    "manager/alerts/routing.py",
    "manager/alerts/server_errors.py",
    "manager/alerts/services.py",
    "manager/alerts/shortages.py",
    "manager/alerts/silent_nodes.py",
    "manager/alerts/subnets.py",
    "manager/alerts/tokens.py",
    "manager/alerts/undelivered.py",
    "manager/alerts/unsaved_files.py",
    "manager/api/removed_services.py",
    "manager/api/ready_events.py",
    "manager/api/route_limits.py",
    "manager/deploys/interruptions.py",
    "manager/volumes/checks/rename_checks.py",
    "manager/policy/comparison.py",
    "manager/stats/release_errors.py",
    "manager/policy/releases.py",
    "manager/analysis/traffic_verdict.py",
    "manager/api/deploy_records.py",
    "manager/api/event_buffer.py",
    "manager/autoscaler/decide.py",
    "manager/autoscaler/load.py",
    "manager/backups/coverage.py",
    "manager/backups/loader.py",
    "manager/backups/lost_data.py",
    "manager/backups/plan.py",
    "manager/backups/restore_tests.py",
    "manager/backups/restores.py",
    "manager/api/stack_copies.py",
    "manager/api/stack_restores.py",
    "manager/deploys/applying.py",
    "manager/deploys/backing_up.py",
    "manager/volumes/data_users.py",
    "manager/deploys/refusals.py",
    "manager/deploys/regressions.py",
    "manager/deploys/copying.py",
    "manager/deploys/restoring.py",
    "manager/deploys/results.py",
    "manager/deploys/steps.py",
    "manager/deploys/undoing.py",
    "manager/alerts/deploys.py",
    "manager/policy/undo.py",
    "manager/policy/baseline.py",
    "manager/policy/deploy_runs.py",
    "worker/logs/error_line.py",
    "manager/hooks/jobs.py",
    "manager/api/command_runs.py",
    "manager/reboots/drain_impact.py",
    "manager/policy/command_jobs.py",
    "manager/volumes/companions.py",
    "manager/scheduler/transfers.py",
    "manager/volumes/groups.py",
    "manager/volumes/hostnames.py",
    "manager/volumes/location.py",
    "manager/volumes/replica_data.py",
    "manager/volumes/reports.py",
    "manager/alerts/split_data.py",
    "manager/volumes/transitions.py",
    "manager/volumes/lead_transfers.py",
    "manager/backups/cluster_restores.py",
    "manager/volumes/users.py",
    "manager/scheduler/colocation.py",
    "manager/volumes/transfers/claims.py",
    "manager/volumes/transfers/destinations.py",
    "manager/volumes/transfers/plan.py",
    "manager/volumes/transfers/requests.py",
    "manager/allocator/addresses.py",
    "manager/allocator/networks.py",
    "manager/allocator/endpoints.py",
    "manager/allocator/pools.py",
    "manager/allocator/subnets.py",
    "manager/allocator/wait_queues.py",
    "manager/allocator/shares.py",
    "manager/certificates/dns_credentials.py",
    "manager/certificates/needs.py",
    "manager/policy/overlap.py",
    "manager/policy/halt.py",
    "manager/volumes/newer_copies.py",
    "manager/policy/routes.py",
    "manager/certificates/schedule.py",
    "manager/certificates/status.py",
    "manager/dispatcher/drain.py",
    "manager/dispatcher/edge.py",
    "manager/dispatcher/endpoints.py",
    "manager/dispatcher/heartbeats.py",
    "manager/dispatcher/returns.py",
    "manager/dispatcher/tracked_rows.py",
    "manager/orchestrator/progress.py",
    "manager/orchestrator/modes.py",
    "manager/orchestrator/runs.py",
    "manager/orchestrator/updater.py",
    "manager/orchestrator/apply.py",
    "manager/orchestrator/work_queue.py",
    "manager/orchestrator/due_runs.py",
    "manager/orchestrator/violations.py",
    "manager/orchestrator/history.py",
    "manager/orchestrator/phase.py",
    "manager/orchestrator/judge.py",
    "manager/orchestrator/symptoms.py",
    "manager/orchestrator/planner.py",
    "manager/orchestrator/rollout.py",
    "manager/orchestrator/service_context.py",
    "manager/orchestrator/version_facts.py",
    "manager/orchestrator/data_facts.py",
    "manager/orchestrator/node_facts.py",
    "manager/orchestrator/slot.py",
    "manager/orchestrator/departures.py",
    "manager/orchestrator/outlook.py",
    "manager/orchestrator/successors.py",
    "manager/orchestrator/canaries.py",
    "manager/orchestrator/lanes.py",
    "manager/orchestrator/stages.py",
    "manager/raft/backlog.py",
    "manager/raft/candidate.py",
    "manager/raft/changes.py",
    "manager/raft/confchange.py",
    "manager/raft/config.py",
    "manager/raft/core.py",
    "manager/raft/quorum.py",
    "manager/raft/election.py",
    "manager/raft/entries.py",
    "manager/raft/follower.py",
    "manager/raft/leader.py",
    "manager/raft/member.py",
    "manager/raft/delivery.py",
    "manager/raft/ready.py",
    "manager/raft/progress.py",
    "manager/raft/proposals.py",
    "manager/raft/read_rounds.py",
    "manager/raft/reads.py",
    "manager/raft/replication.py",
    "manager/raft/types.py",
    "manager/raft/waiters.py",
    "manager/policy/autoscaling.py",
    "manager/policy/health.py",
    "manager/volumes/kept_files.py",
    "swarmpy/model/storage/written_files.py",
    "manager/policy/history.py",
    "manager/ping/results.py",
    "manager/policy/pair_advice.py",
    "manager/policy/port_moves.py",
    "manager/policy/rebalance.py",
    "manager/policy/route_tasks.py",
    "manager/policy/route_handovers.py",
    "manager/api/route_moves.py",
    "manager/policy/rollout_traffic.py",
    "manager/policy/restored_policy.py",
    "manager/policy/update_policy.py",
    "manager/scheduler/balance.py",
    "manager/scheduler/moves.py",
    "manager/scheduler/data_locality.py",
    "manager/scheduler/nodes.py",
    "manager/scheduler/filters.py",
    "manager/scheduler/only_copy.py",
    "manager/scheduler/placement.py",
    "manager/stats/history.py",
    "manager/stats/overload.py",
    "manager/stats/samples.py",
    "manager/store/codec.py",
    "manager/store/commit.py",
    "manager/store/indexes.py",
    "manager/store/overlay.py",
    "manager/store/snapshot.py",
    "manager/store/state.py",
    "manager/store/tables.py",
    "manager/store/transaction.py",
    "manager/store/view.py",
    "manager/upgrades/plan.py",
    "manager/reboots/plan.py",
    "manager/reboots/requests.py",
    "manager/upgrades/requests.py",
    "manager/alerts/mesh.py",
    "manager/operations",
    "manager/mesh/admission.py",
    "manager/mesh/conversion.py",
    "manager/mesh/requests.py",
    "manager/dispatcher/mesh.py",
    "manager/membership/group.py",
    "manager/membership/plan.py",
    "manager/membership/restarts.py",
    "manager/policy/remedies.py",
    "manager/policy/task_template.py",
    "manager/volumes/data_moves.py",
    "manager/volumes/affinity.py",
    "worker/assignments.py",
    "worker/dataplane/endpoints.py",
    "worker/dataplane/reachability.py",
    "worker/dataplane/proxy/deadlines.py",
    "worker/dataplane/proxy/http_tracker.py",
    "worker/dataplane/proxy/rotation.py",
    "worker/dataplane/dns/zone.py",
    "worker/health/probe.py",
    "worker/health/port_wait.py",
    "worker/health/programs.py",
    "worker/logs/context.py",
    "worker/logs/matching.py",
    "worker/logs/retention.py",
    "worker/network/mesh/endpoint_choice.py",
    "worker/network/mesh/guard_ports.py",
    "worker/network/mesh/guard_rules.py",
    "worker/network/mesh/layout.py",
    "worker/network/mesh/wg_config.py",
    "worker/network/nft/ipv6_rules.py",
    "worker/network/peers/detector.py",
    "worker/reserve/history.py",
    "worker/reserve/policy.py",
    "worker/session/stats/counters.py",
    "worker/task/state.py",
    "worker/volume/options.py",
)
IMPURE: Final = frozenset({"asyncio", "time", "random", "os", "socket", "grpc", "threading", "subprocess"})

# These processes must stay small and safe to fork, so they may not import third-party packages.
STANDARD_LIBRARY_ONLY: Final = ("swarmpy/daemon", "swarmpy/linux", "worker/taskhost")
CLIENTS: Final = frozenset({"swarmpy/daemon/client.py", "worker/taskhost/client.py"})
THIRD_PARTY: Final = frozenset({"grpc", "google", "msgspec", "structlog", "asyncio", "uvloop", "click", "wcwidth"})


def files(pattern: str) -> Iterator[Path]:
    """Yield the project's files that match `pattern`, except generated ones."""
    with tempfile.TemporaryDirectory() as empty:
        git = ["git"]
        if not (ROOT / ".git").exists():  # an unpacked archive: an empty repository applies .gitignore just as well
            subprocess.run(["git", "init", "--quiet", "--bare", empty], capture_output=True, check=True)
            git += [f"--git-dir={empty}", f"--work-tree={ROOT}"]
        command = [*git, "ls-files", "--cached", "--others", "--exclude-standard", pattern]
        listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    for name in listed.stdout.split():
        path = ROOT / name
        if not any(folder in name for folder in GENERATED) and path.exists():
            yield path


SOURCES: Final = sorted(files("*.py"))
PAGES: Final = sorted(files("*.md"))
LIBRARY: Final = [p for p in SOURCES if p.relative_to(ROOT).parts[0] in PACKAGES]


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield all statements below a node, skipping expressions, which make up most of the tree."""
    for name in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, name, ()):
            yield child
            yield from statements(child)


def relative(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


@dataclass(frozen=True)
class Module:
    """A summary of a module. The AST is discarded, since a thousand of them would slow down garbage collection.

    Attributes:
        imports: the dotted names that it imports.
        loads: those imported at the top level.
        lengths: each function's name and number of lines.
    """

    docstring: str | None
    imports: frozenset[str]
    loads: frozenset[str]
    lengths: tuple[tuple[str, int], ...]


@functools.cache
def parsed(path: Path) -> Module:
    tree = ast.parse(path.read_text())
    below = list(statements(tree))
    functions = (node for node in below if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    return Module(
        docstring=ast.get_docstring(tree),
        imports=names(below),
        loads=names(tree.body),
        lengths=tuple((node.name, (node.end_lineno or node.lineno) - node.lineno + 1) for node in functions),
    )


def names(nodes: Iterable[ast.AST]) -> frozenset[str]:
    """Return the dotted names that the statements import."""
    found: set[str] = set()
    for node in nodes:
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and node.level == 0:
            found.add(node.module)
            found.update(f"{node.module}.{alias.name}" for alias in node.names)
    return frozenset(found)


def imports(path: Path) -> frozenset[str]:
    return parsed(path).imports


def roots(names: Iterable[str]) -> set[str]:
    return {name.partition(".")[0] for name in names}


def test_manager_worker_and_shared_code_are_separate() -> None:
    forbidden = {
        "swarmpy": ("swarmpy.manager", "swarmpy.worker"),
        "manager": ("swarmpy.worker",),
        "worker": ("swarmpy.manager",),
    }
    for path in LIBRARY:
        above = forbidden[path.relative_to(ROOT).parts[0]]
        assert not [name for name in imports(path) if name.startswith(above)], (
            f"{relative(path)} imports another process's code"
        )


@pytest.mark.parametrize("top", LAYERS)
def test_packages_import_only_lower_layers(top: str) -> None:
    """A subpackage may have a layer of its own, such as the rules for data that read the services which store data."""
    prefix = module_name(ROOT / top) + "."
    depth = {package: number for number, layer in enumerate(LAYERS[top]) for package in layer}

    def package_of(module: str) -> str:
        parts = module.removeprefix(prefix).split(".")
        return subpackage if (subpackage := "/".join(parts[:2])) in depth else parts[0]

    upward = set()
    for path in LIBRARY:
        if not path.is_relative_to(ROOT / top):
            continue
        package = package_of(module_name(path))
        if path.parent != ROOT / top or package in depth:
            assert package in depth, f"add {top}/{package} to LAYERS"
            imported = {package_of(name) for name in imports(path) if name.startswith(prefix)}
            others = (imported - {package}) & depth.keys()
            upward |= {f"{relative(path)} imports {other}" for other in others if depth[other] <= depth[package]}
    assert sorted(upward) == []


def test_a_deploy_needs_neither_the_cli_nor_a_terminal() -> None:
    terminal_or_signals = re.compile(r"\bprint\(|sys\.std|add_signal_handler|signal\.signal\(|asyncio\.run\(")
    for path in LIBRARY:
        if relative(path).startswith("swarmpy/deploy/"):
            assert not [name for name in imports(path) if f"{name}.".startswith(("click.", "swarmpy.cli."))], path
            assert not terminal_or_signals.search(path.read_text()), path


def test_only_the_volumes_package_reads_and_writes_volume_claims() -> None:
    """Others may watch the table and authorize access to it. A recovery rewrites a snapshot, without a store."""
    owners = re.compile(r"manager/(volumes/\w+\.py|store/.*|recovery/new_cluster\.py)")
    access = re.compile(r"\b(?!changes_to)\w+\)?\(\s*(tables\.)?VOLUME_CLAIMS|(?<!class )\bVolumeClaim\(")
    users = (relative(path) for path in LIBRARY if access.search(path.read_text()))
    assert [name for name in users if not owners.fullmatch(name)] == []


def module_name(path: Path) -> str:
    name = relative(path).removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    return name if name.startswith("swarmpy") else f"swarmpy.{name}"


def test_modules_do_not_import_each_other_in_a_cycle() -> None:
    """Imports inside functions and under `TYPE_CHECKING` count too."""
    modules = {module_name(path): path for path in LIBRARY}
    graph = {}
    for name, path in modules.items():
        # `from package import module` depends on that module, and not on the package's `__init__.py`.
        leaves = imports(path) - {each.rpartition(".")[0] for each in imports(path)}
        graph[name] = {each if each in modules else each.rpartition(".")[0] for each in leaves}
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        pytest.fail(f"import cycle: {' imports '.join(reversed(error.args[1]))}")


def test_pure_modules_import_no_io() -> None:
    assert [name for name in PURE if not (ROOT / name).exists()] == [], "listed as pure, and not there"
    acting = {
        relative(module): sorted(roots(imports(module)) & IMPURE)
        for path in (ROOT / name for name in PURE)
        for module in (path.rglob("*.py") if path.is_dir() else [path])
    }
    assert {module: names for module, names in acting.items() if names} == {}


def test_supervisor_and_task_host_use_only_the_standard_library() -> None:
    for path in (path for name in STANDARD_LIBRARY_ONLY for path in (ROOT / name).rglob("*.py")):
        if relative(path) not in CLIENTS:
            assert not roots(imports(path)) & THIRD_PARTY, relative(path)


def test_cli_imports_structlog_and_wcwidth_lazily() -> None:
    for path in (path for name in ("cli", "deploy") for path in (ROOT / "swarmpy" / name).rglob("*.py")):
        assert not roots(parsed(path).loads) & {"structlog", "wcwidth"}, relative(path)


def test_functions_are_short() -> None:
    too_long = []
    for path in SOURCES:
        for name, length in parsed(path).lengths:
            if length > MAX_FUNCTION_LINES:
                too_long.append(f"{relative(path)}: {name} has {length} lines")
    assert too_long == []


def test_every_package_has_a_docstring() -> None:
    inits = [package / "__init__.py" for package in sorted({path.parent for path in LIBRARY})]
    assert [relative(init) for init in inits if not init.exists()] == []
    assert [relative(init) for init in inits if not parsed(init).docstring] == []


def test_unit_tests_never_sleep() -> None:
    for path in (path for path in SOURCES if "unit" in path.parts and "sleep(" in path.read_text()):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and ast.unparse(node.func) in ("asyncio.sleep", "time.sleep"):
                waits = not (node.args and isinstance(node.args[0], ast.Constant) and node.args[0].value == 0)
                assert not waits, f"{relative(path)}:{node.lineno} sleeps"


def test_users_files_are_deleted_through_one_function() -> None:
    """The other modules delete only the node's own records, scratch copies and unused snapshots."""
    others = {
        "executor": "aborted_starts components files kept_files volume_refills",
        "volume": "directory_swap mounts store user_files",
        "backup": "mirror restore_path sources",
    }
    for package, names in others.items():
        for path in (ROOT / "worker" / package).rglob("*.py"):
            deletes = re.search(r"\b(remove_tree|remove_contents|rmtree)\b", path.read_text())
            assert not deletes or path.stem in names.split(), f"{relative(path)}: call `remove_user_files`"


def test_except_star_is_not_used() -> None:
    """See `swarmpy.util.aio.exception_groups`."""
    product = (path for path in SOURCES if "tests" not in path.relative_to(ROOT).parts)
    assert [relative(path) for path in product if re.search(r"^ *except\*", path.read_text(), re.MULTILINE)] == []


def test_long_running_processes_turn_garbage_collection_on_again() -> None:
    for main in (path for path in LIBRARY if path.name == "__main__.py" and "startup.begin()" in path.read_text()):
        assert any("startup.finish()" in module.read_text() for module in main.parent.glob("*.py")), relative(main)


IGNORE: Final = re.compile(r"#\s*(?:type: ignore|noqa)(?:\[[\w, -]+\]|: ?[A-Z]+\d+(?:, ?[A-Z]+\d+)*)?")


def test_an_ignore_has_a_reason_beside_it() -> None:
    for path in SOURCES:
        for number, line in enumerate(path.read_text().splitlines(), 1):
            found = IGNORE.search(line)
            if found is not None and path.name != "test_tidy.py":
                behind = IGNORE.sub("", line[found.start() :])
                assert re.search(r"\w{2,}", behind), f"{relative(path)}:{number}: an ignore without a reason"


@functools.cache
def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.casefold()).replace(" ", "-") for heading in headings}


def named(pattern: str) -> Iterator[tuple[Path, str]]:
    """Yield each page with each match of the pattern's group."""
    for page in PAGES:
        yield from ((page, found) for found in re.findall(pattern, page.read_text()))


def test_links_have_a_target() -> None:
    wrong = []
    for page, link in named(r"\]\(([^)\s]+)\)"):
        name, _, heading = link.partition("#")
        if "://" not in link:
            target = page.parent / name if name else page
            if not target.exists():
                wrong.append(f"{relative(page)} links to {link}, which is not there")
            elif heading and heading not in anchors(target):
                wrong.append(f"{relative(page)} links to {link}: no such heading")
    assert wrong == []


def test_modules_named_in_docs_exist() -> None:
    modules = [f"/{relative(path)}" for path in SOURCES]
    missing = [
        f"{relative(page)}: there is no {name}"
        for page, name in named(r"`([\w/]+\.py)`")
        if not any(module.endswith(f"/{name}") for module in modules)
    ]
    assert missing == []
