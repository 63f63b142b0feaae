"""One seed of the model: its stack, its mix of operations, and its ending."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Set
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.service_spec import Placement, ServiceSpec
from swarmpy.model.states import VolumeAffinity
from tests.sim.production.checked_worker import CheckedWorker
from tests.sim.production.cluster import SimulatedCluster, simulated_cluster
from tests.sim.production.copies import Copies, CopyObserver
from tests.sim.production.cuts import Cuts
from tests.sim.production.data_operations import DataOperations
from tests.sim.production.data_rules import DataObserver
from tests.sim.production.directories import Directories, DirectoryObserver
from tests.sim.production.directory_backups import DirectoryBackups, RestoreObserver
from tests.sim.production.domains import Domains
from tests.sim.production.ending import Ending, Remedies
from tests.sim.production.failing_checks import FailingChecks
from tests.sim.production.faults import Faults
from tests.sim.production.file_defaults import FileDefaultDeploys
from tests.sim.production.health_rules import HealthObserver
from tests.sim.production.maintenance import Maintenance
from tests.sim.production.missing_programs import MissingPrograms
from tests.sim.production.model import DATABASE, QUORUM, WEB, Model, initial_spec
from tests.sim.production.operations import Operations
from tests.sim.production.outage_rules import OutageObserver
from tests.sim.production.outages import Outages
from tests.sim.production.primaries import ElectionObserver, Primaries
from tests.sim.production.programs import Programs
from tests.sim.production.project_files import check_files
from tests.sim.production.rules import TaskObserver, check_firewalls, check_rules
from tests.sim.production.secret_variables import check_variables
from tests.sim.production.sharing import SharingOperations
from tests.sim.production.sick_nodes import SickNodes
from tests.sim.production.stacks import Stacks
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.support.store import put

STEPS = 36
BOOT_S = 10.0
"""Long enough for the node to count as down."""
FIRST_PROGRAM_SEED = 1500
"""The seeds from this one on also break the nodes' programs."""
FIRST_CUT_SEED = 2000
"""The seeds from this one on also cut most workers off, and lose the managers."""
FIRST_OUTAGE_SEED = 10_000
"""The seeds from this one on have the services, operations and rules of `outages.py` instead."""
OUTAGES = 4
FIRST_STACK_SEED = 20_000
"""The seeds from this one on deploy the whole stack of `stacks.py` instead."""
STACK_DEPLOYS = 5
FILE_SEEDS = range(21_000, 22_000)
"""These of them deploy the stack of `file_defaults.py`."""
DIRECTORY_SEEDS = range(50_000, 51_000)
"""These seeds have the services of `directories.py` instead."""
DIRECTORY_BACKUP_SEEDS = DIRECTORY_SEEDS[500:]
"""These of them also back up and restore a directory."""
COPY_SEEDS = range(60_000, 61_000)
"""These seeds have the services and the faults of `copies.py` instead."""
HEALTH_SEEDS = range(70_000, 71_000)
"""These seeds have the failing health checks of `failing_checks.py` instead."""
MISSING_PROGRAM_SEEDS = HEALTH_SEEDS[800:]
"""These of them have the operations of `missing_programs.py`."""
PRIMARY_SEEDS = HEALTH_SEEDS[600:800]
"""These of them have the service and the elections of `primaries.py`."""
SICK_SEEDS = range(80_000, 81_000)
"""These seeds have the same services as the directory seeds, and the faults of `sick_nodes.py`."""
FILES = BackupPolicy(schedule="@hourly")
DUMP = replace(FILES, mode=BackupMode.DUMP, dump_command=("save",), restore_command=("load",))


@dataclass(frozen=True)
class Outcome:
    """Attributes:
    failure: the first broken rule with the steps that led to it; empty if all rules held.
    started, overlapping: how many long operations were started, and how many of them during another.
    methods: the RPCs that were served.
    """

    failure: str
    started: int
    overlapping: int
    methods: frozenset[str]


def run_seed(seed: int, needed: Set[str] = frozenset()) -> Outcome:
    """Run a seed, unless it lacks one of the operations with the `needed` names."""
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        if seed in HEALTH_SEEDS:
            return runner.run(_simulate_failing_checks(seed, needed))
        if seed in DIRECTORY_BACKUP_SEEDS:
            return runner.run(_simulate_steps(seed, DirectoryBackups, RestoreObserver))
        if seed in DIRECTORY_SEEDS:
            return runner.run(_simulate_steps(seed, Directories, DirectoryObserver))
        if seed in COPY_SEEDS:
            return runner.run(_simulate_steps(seed, Copies, CopyObserver))
        if seed in SICK_SEEDS:
            return runner.run(_simulate_steps(seed, SickNodes, DirectoryObserver))
        if seed >= FIRST_STACK_SEED:
            return runner.run(_simulate_stacks(seed))
        return runner.run((_simulate_outages if seed >= FIRST_OUTAGE_SEED else _simulate)(seed, needed))


async def _simulate_stacks(seed: int) -> Outcome:
    model, failure = Model(), ""
    async with simulated_cluster(TaskObserver(model), random.Random(-seed - 1).randbytes) as cluster:
        stacks = (FileDefaultDeploys if seed in FILE_SEEDS else Stacks)(cluster, model, random.Random(seed))
        try:
            await stacks.start()
            for _ in range(STACK_DEPLOYS):
                await stacks.deploy()
                assert not model.violations, model.violations[0]
            if seed % 2 and seed not in FILE_SEEDS:
                await stacks.copy_data()
        except AssertionError as error:
            failure = "\n".join((str(error), *model.log))
    return Outcome(failure, model.started, model.overlapping, frozenset(cluster.served_methods))


async def _simulate_steps(
    seed: int, actor_type: type[Directories | Copies], observer_type: type[TaskObserver]
) -> Outcome:
    model, failure = Model(), ""
    async with simulated_cluster(observer_type(model), random.Random(-seed - 1).randbytes) as cluster:
        actor = actor_type(cluster, model, random.Random(seed))
        try:
            await actor.start()
            for _ in range(OUTAGES):
                await actor.step()
        except AssertionError as error:
            failure = "\n".join((str(error), *model.log))
    return Outcome(failure, model.started, model.overlapping, frozenset(cluster.served_methods))


async def _simulate_failing_checks(seed: int, needed: Set[str]) -> Outcome:
    model, rng = Model(), random.Random(seed)
    observer = ElectionObserver(model) if seed in PRIMARY_SEEDS else HealthObserver(model)
    async with simulated_cluster(observer, random.Random(-seed - 1).randbytes, CheckedWorker) as cluster:
        for worker in cluster.workers.values():
            cluster.start_client(worker.run_monitors())
        actor = MissingPrograms if seed in MISSING_PROGRAM_SEEDS else FailingChecks
        actor = Primaries if seed in PRIMARY_SEEDS else actor
        failure = await _run_outages(actor(cluster, model, rng, observer=observer), needed)
    return Outcome(failure, model.started, model.overlapping, frozenset(cluster.served_methods))


async def _simulate_outages(seed: int, needed: Set[str]) -> Outcome:
    model, rng = Model(), random.Random(seed)
    observer = OutageObserver(model)
    async with simulated_cluster(observer, random.Random(-seed - 1).randbytes) as cluster:
        failure = await _run_outages(Outages(cluster, model, rng, observer=observer), needed)
    return Outcome(failure, model.started, model.overlapping, frozenset(cluster.served_methods))


async def _run_outages(actor: Outages | FailingChecks, needed: Set[str]) -> str:
    """Run some of the actor's operations, with a recovery after each. Return the failure, if any."""
    weights, log = actor.operations(), actor.model.log
    plan = actor.rng.choices(list(weights), list(weights.values()), k=OUTAGES)
    try:
        if needed <= {operation.__name__ for operation in plan}:
            await actor.start()
            for operation in plan:
                log.append(f"-- {actor.cluster.clock.now():.1f} {operation.__name__}")
                await operation()
                await actor.recover()
    except AssertionError as error:
        return "\n".join((str(error), *log))
    return ""


async def _simulate(seed: int, needed: Set[str]) -> Outcome:
    model, failure = Model(), ""
    observer = DataObserver(model)
    async with simulated_cluster(observer, random.Random(-seed - 1).randbytes) as cluster:
        try:
            domains = Domains(cluster, model, random.Random(f"domains {seed}")) if seed % 5 == 4 else None
            cuts = Cuts(cluster, model, random.Random(f"cuts {seed}")) if seed >= FIRST_CUT_SEED else None
            programs = Programs(cluster, model, random.Random(f"runc {seed}")) if seed >= FIRST_PROGRAM_SEED else None
            await _run(cluster, model, observer, random.Random(seed), needed, domains, programs, cuts)
        except AssertionError as error:
            failure = "\n".join((str(error), *model.log, f"in progress: {cluster.operations()}"))
    return Outcome(failure, model.started, model.overlapping, frozenset(cluster.served_methods))


async def _run(
    cluster: SimulatedCluster,
    model: Model,
    observer: DataObserver,
    rng: random.Random,
    needed: Set[str],
    domains: Domains | None,
    programs: Programs | None,
    cuts: Cuts | None,
) -> None:
    releases, data = Operations(cluster, model, rng), DataOperations(cluster, model, rng)
    actors = [releases, data, *(kind(cluster, model, rng) for kind in (Maintenance, Faults, Remedies))]
    sharing = SharingOperations(cluster, model, rng) if rng.random() < 0.25 else None
    weights = _mix([*actors, *filter(None, [sharing])], rng)
    weights[releases.wait] = sum(weights.values()) / 10
    plan = [data.back_up, *rng.choices(list(weights), list(weights.values()), k=STEPS)]
    if not needed <= {operation.__name__ for operation in plan}:
        return
    for worker in cluster.workers.values():
        worker.boot_time_s = BOOT_S
    await put(cluster.store, CLUSTERS, replace(get_cluster(cluster.store.view()), feature_level=features.LAST_LEVEL))
    if domains:
        await domains.start()
    await data.add_target()
    await releases.create_stack(_specs(rng))
    if sharing:
        await sharing.create_sharers(backup=rng.choice([None, FILES]))
    await releases.switch_defaults()

    async def check() -> None:
        await observer.check()
        await check_rules(cluster, model)
        check_files(cluster, model)
        check_variables(cluster)
        if sharing:
            sharing.check_one_node()
        if programs:
            await programs.check()

    for number, operation in enumerate(plan):
        if number == STEPS // 2:
            await releases.finalize_upgrade()
        model.log.append(f"-- {cluster.clock.now():.1f} {operation.__name__}")
        for actor in filter(None, (cuts, domains, programs)):
            await actor.step()
        await operation()
        await cluster.wait(rng.choice([0, 0, 1, 3]))
        await check()
    await Ending(cluster, model, rng).run(check)
    await check_firewalls(cluster)
    if domains:
        await domains.finish()


def _specs(rng: random.Random) -> list[ServiceSpec]:
    database = initial_spec(DATABASE)
    prefers = replace(database.task, placement=Placement(volume_affinity=VolumeAffinity.PREFER))
    changes = rng.choice([{}, {"task": prefers}, {"backup": FILES}, {"backup": FILES}, {"backup": DUMP}])
    members = replace(initial_spec(QUORUM), backup=rng.choice([None, FILES, FILES]))
    return [initial_spec(WEB), replace(database, **changes), members]


def _mix(actors, rng: random.Random) -> dict:
    """Return the weight of each operation. A seed stresses some kinds and omits others, so that rare ones meet."""
    weights = {}
    for actor in actors:
        stress = rng.choice([0.3, 1, 2])
        weights |= {one: weight * stress * rng.choice([0, 1, 1, 2]) for one, weight in actor.operations().items()}
    return weights
