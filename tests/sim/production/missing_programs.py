"""Images that lack the program of their health check, with the deadlines of rule 76 in `health_rules.py`."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.alerts.issues import Condition, Severity
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.health_policy import MIN_INSTALL_S
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.reasons import Reason
from tests.sim.production import health_services as services
from tests.sim.production.actor import operation
from tests.sim.production.failing_checks import REPLACEMENT_S, FailingChecks
from tests.sim.production.health_rules import BARE
from tests.sim.production.health_services import AGENT, GATED, MEMBERS, UPLOADS, WEB
from tests.sim.production.model import ADMIN, image

VERDICT_S = MIN_INSTALL_S + 2 * REPLACEMENT_S
SERVING_S = 15.0


class MissingPrograms(FailingChecks):
    @operation(3)
    async def deploy_beside_old_version(self) -> None:
        """The old version keeps all traffic, also during a canary, and the update is rolled back."""
        name = self.rng.choice([WEB, GATED])
        spec, old = self.cluster.service(name).spec, self._traffic(name)
        release = replace(spec.release, canary_tasks=self.rng.choice([0, 1]))
        bare = services.with_container(spec, image=image(self.model.next_number()) + BARE)
        await self._change(replace(bare, release=release))
        if changes_leader := self.rng.random() < 0.5:
            await self._pass(self.rng.choice([10, 58, 61]))
            await self._change_leader()
        for _ in range(int(VERDICT_S + changes_leader * REPLACEMENT_S)):
            await self._pass(1)
            assert self._traffic(name) == old, f"rule 76: {self._traffic(name)} get the traffic of {name}"
        assert self.cluster.service(name).spec.task == spec.task, f"rule 76: {name} is not rolled back"
        await self._change(spec)

    @operation(3)
    async def deploy_on_data(self) -> None:
        """The update pauses. A single replica serves, also after a crash and after a rollback to it; a member never."""
        name = self.rng.choice([UPLOADS, UPLOADS, MEMBERS])
        old = self._traffic(name)
        self._observer.changed.add(name)
        await self._deploy_without_deadline(name, BARE)
        await self._pass(SERVING_S)
        (bare,) = (process for process in self._observer.live(name) if process.id not in old)
        expected = {bare.id} if name == UPLOADS else old & {process.id for process in self._observer.live(name)}
        assert self._traffic(name) == expected, f"rule 76: {self._traffic(name)} get the traffic of {name}"
        await self._pass(MIN_INSTALL_S / 2)
        critical = [issue for issue in await self.cluster.issues() if issue.severity == Severity.CRITICAL]
        assert not critical, f"rule 76: {name} serves, but there is {critical}"
        await self._pass(MIN_INSTALL_S / 2)
        verdict = self.cluster.service(name).current_verdict
        assert (verdict.state, verdict.reason) == (VerdictState.BAD, Reason.CHECK_PROGRAM_MISSING), (
            f"rule 76: {verdict}"
        )
        assert "'health'" in verdict.message, f"rule 76: {verdict.message}"
        await self._change_leader()
        await self._pass(self.rng.choice([5, 100]))
        assert self._traffic(name) == expected, f"rule 76: {self._traffic(name)} get the traffic of {name}"
        await self._expect_issue(name)
        if name == UPLOADS and self.rng.random() < 0.5:
            self.cluster.workers[bare.node].crash(bare)
            await self._pass(REPLACEMENT_S + SERVING_S)
            assert self._traffic(name) - {bare.id}, f"rule 76: {name} does not serve after a crash"
        await self._deploy_without_deadline(name)
        await self._wait_until(lambda: self._has_converged(name), VERDICT_S)
        await self._expect_issue(name, is_expected=False)

    @operation(2)
    async def lose_program(self) -> None:
        """A proven version loses its program, as when an entrypoint can no longer install it. Tasks can still move."""
        name = self.rng.choice([WEB, AGENT, GATED])
        self._observer.log(f"{name} loses the program of its check")
        self._observer.faults.without_program, self._must_serve = {name}, {name}
        await self._pass(VERDICT_S)
        await self._expect_issue(name)
        await self._drain()
        await self._pass(VERDICT_S)
        live = self._observer.live(name)
        is_moved = not any(self.cluster.node(process.node).is_drained for process in live)
        assert is_moved and self._traffic(name) == {process.id for process in live}, f"rule 76: {name} has not moved"

    @operation(2)
    async def roll_back_to_version_without_program(self) -> None:
        """A rollback only has to serve."""
        for _ in range(2):
            before = self.cluster.service(WEB).spec.task.container.image
            await self._deploy(WEB)
            await self._wait_until(lambda: self._has_converged(WEB), VERDICT_S)
        self._observer.faults.without_program, self._must_serve = {before}, {WEB}
        service = self.cluster.service(WEB)
        await self._call(ADMIN, "UpdateService", service_id=service.id, version=service.version, rollback=True)
        await self._pass(VERDICT_S * service.desired_replicas)
        state = self.cluster.service(WEB).update_status.state
        assert state is UpdateState.ROLLBACK_COMPLETED, f"rule 76: the rollback is {state.name}"
        await self._expect_issue(WEB)

    @operation(2)
    async def install_program_late(self) -> None:
        name = self.rng.choice([WEB, UPLOADS, MEMBERS])
        await self._deploy(name)
        spec = self.cluster.service(name).spec
        self._observer.faults.without_program = {spec.task.container.image}
        await self._pass(self.rng.choice([10, 50]))
        self._observer.faults.without_program = set()
        await self._wait_until(lambda: self._has_converged(name), VERDICT_S)
        assert self._has_converged(name) and self.cluster.service(name).spec == spec, f"rule 76: {name} has failed"

    async def _deploy_without_deadline(self, name: str, suffix: str = "") -> None:
        spec = self.cluster.service(name).spec
        spec = replace(spec, release=replace(spec.release, deadline_s=0.0))
        await self._change(services.with_container(spec, image=image(self.model.next_number()) + suffix))

    async def _expect_issue(self, name: str, *, is_expected: bool = True) -> None:
        issues = [issue for issue in await self.cluster.issues() if issue.name == name]
        causes = [issue.cause for issue in issues if issue.condition == Condition.CHECK_PROGRAM_MISSING]
        assert ["'health'" in cause for cause in causes] == [True] * is_expected, f"rule 76: {name} has {issues}"
