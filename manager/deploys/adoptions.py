"""The phases of an attempt to adopt a Compose project. They decide what happens if the client never returns. Pure.

    STARTED      each write of the adoption's row by a client
      KEPT       a deploy of the stack is committed, or a task has used a copy
      RETURNING  the client has been silent for too long, and neither has happened
    ENDED        a deploy has succeeded, the project runs again or is gone, or the client has undone the adoption

A commit and the step to RETURNING are transactions on the same row, so only one of them succeeds.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.tables import ADOPTION_ATTEMPTS, ADOPTIONS, NODES, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.transitions import give_up_volumes
from swarmpy.manager.volumes.users import active_transfer, claims_on, volume_users
from swarmpy.model.deploys.adoption import GIVEN_UP_MESSAGE, Adoption, AdoptionAttempt, AttemptPhase
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.storage.volume_copy import VolumeCopy


def attempt_of(view: StoreView, stack: str) -> AdoptionAttempt:
    return view.get(ADOPTION_ATTEMPTS, stack) or AdoptionAttempt(stack)


def set_phase(tx: Transaction, stack: str, phase: AttemptPhase, problem: str = "") -> None:
    before = attempt_of(tx, stack)
    after = replace(before, phase=phase, problem=problem)
    if after != before:
        (tx.update if before.version else tx.create)(ADOPTION_ATTEMPTS, after)


def check_not_given_up(view: StoreView, deploy: StackDeploy) -> None:
    """Raise OUT_OF_SEQUENCE if the leader gave up adopting the Compose project after the deploy command started.

    Also raise while the leader is restarting that Compose project, unless the restart has failed.
    """
    attempt = attempt_of(view, deploy.stack)
    is_returning = attempt.phase is AttemptPhase.RETURNING and not attempt.problem
    if is_returning or deploy.ticket.revision < attempt.given_up_at:
        raise SwarmError(Code.OUT_OF_SEQUENCE, GIVEN_UP_MESSAGE)


def record_commit(tx: Transaction, stack: str) -> None:
    if attempt_of(tx, stack).phase in (AttemptPhase.STARTED, AttemptPhase.RETURNING):
        set_phase(tx, stack, AttemptPhase.KEPT)


def is_over(view: StoreView, adoption: Adoption) -> bool:
    """Return whether the whole stack was deployed after an adoption was stored, or the adoption's node was removed."""
    later = (deploy for deploy in stack_deploys(view, adoption.id) if deploy.version > adoption.version)
    has_succeeded = any(deploy.result is DeployResult.SUCCEEDED and not deploy.is_partial for deploy in later)
    return has_succeeded or view.get(NODES, adoption.node_id) is None


def reason_to_keep(view: StoreView, adoption: Adoption, copies: Mapping[str, VolumeCopy | None]) -> str:
    """Return why the leader must not restart the Compose project automatically; empty if it may.

    Args:
        copies: each adopted volume as its node has reported it. The node remembers that a task has used a volume, even
            if the swarm has forgotten that after a restore or the stack's removal.
    """
    stack, volumes = adoption.id, adoption.volumes
    if latest := next((deploy for deploy in stack_deploys(view, stack) if deploy.is_active), None):
        return f"its deploy {(latest.run and latest.run.waits_for) or 'continues'}: see `swarmpy stack wait {stack}`"
    if view.find(SERVICES, "stack", stack):
        return f"its deploy has not succeeded: see `swarmpy stack ps {stack}`"
    is_used = any(copy.used_at if copy else adoption.copied_at for copy in copies.values())
    is_claimed = any(claim.has_data and claim.task_id for claim in claims_on(view, volumes))
    is_busy = any(volume_users(view, volumes)) or any(active_transfer(view, volume) for volume in volumes)
    if is_used or is_claimed or is_busy or attempt_of(view, stack).phase is AttemptPhase.KEPT:
        return "neither site is running, and the swarm's copy of the data may have newer writes than Docker's"
    return ""


def give_up(tx: Transaction, adoption: Adoption) -> None:
    """Give up an adoption: forbid its deploy, and any use of its copied volumes. Only then may Compose restart."""
    if adoption.copied_at:
        give_up_volumes(tx, adoption.volumes)
    tx.update(ADOPTIONS, replace(adoption, copied_at=0.0))
    attempt = attempt_of(tx, adoption.id)
    tx.update(ADOPTION_ATTEMPTS, replace(attempt, phase=AttemptPhase.RETURNING, problem="", given_up_at=tx.revision))
