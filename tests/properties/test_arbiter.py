"""The arbiter's rules hold for any set of operations."""

from __future__ import annotations

import graphlib
from collections.abc import Sequence
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.manager.operations.arbiter import CONFLICTS, Hold, Stage, blocker, refuser, rivals
from swarmpy.model.reports.operation import Operation, OperationKind

NAMES = st.frozensets(st.sampled_from("ab"))
WITH_TURNS = (OperationKind.UPGRADE, OperationKind.CONVERSION)


@st.composite
def operations(draw, stages=tuple(Stage)) -> tuple[list[Hold], list[Hold]]:
    """Return the hold with which each operation asks, and all holds. Few distinct times make for many ties."""
    asking, later = [], []
    for number, kind in enumerate(draw(st.lists(st.sampled_from(OperationKind), max_size=8))):
        operation = Operation(f"{kind}/{number}", kind, object_id=str(number), since=draw(st.integers(0, 3)))
        hold = Hold(operation, draw(st.sampled_from(stages)), draw(NAMES), draw(NAMES), draw(NAMES), draw(NAMES))
        asking.append(hold)
        if kind in WITH_TURNS and hold.stage is not Stage.IDLE:
            later.append(Hold(operation, Stage.QUEUED, draw(NAMES)))
    return asking, asking + later


def all_blockers(hold: Hold, holds: Sequence[Hold]) -> list[Hold]:
    return [other for other in holds if blocker(hold, [other])]


@given(operations())
def test_no_operations_wait_in_a_cycle(found):
    asking, holds = found
    graph = {hold.operation.id: {one.operation.id for one in all_blockers(hold, holds)} for hold in asking}
    assert len(list(graphlib.TopologicalSorter(graph).static_order())) == len(asking)


@given(operations(stages=(Stage.QUEUED,)))
def test_an_operation_never_waits_for_a_younger_one_that_has_not_begun(found):
    asking, holds = found
    for hold in asking:
        assert all(other.operation.since <= hold.operation.since for other in all_blockers(hold, holds))


@given(st.sampled_from(OperationKind), st.sampled_from(OperationKind), st.sampled_from(Stage))
def test_of_two_operations_on_the_same_things_the_younger_waits_or_is_refused(older_kind, younger_kind, stage):
    same = frozenset("a")
    older = Hold(Operation("older", older_kind, object_id="1", since=1), stage, same, same, same)
    younger = Hold(Operation("younger", younger_kind, object_id="2", since=2), Stage.QUEUED, same, same, same)
    conflict = CONFLICTS.get((younger_kind, older_kind))
    if conflict is not None and stage <= conflict.up_to:
        assert blocker(younger, [older]) == older
        assert (refuser(younger, [older]) == older) is conflict.refuses
        assert blocker(older, [younger]) is None


@given(operations())
def test_a_repair_waits_only_for_what_is_committed_or_another_repair(found):
    asking, holds = found
    for hold in asking:
        assert all(one.stage <= Stage.REPAIR for one in all_blockers(replace(hold, stage=Stage.REPAIR), holds))


@given(operations())
def test_what_is_committed_waits_for_nothing_and_what_is_idle_holds_up_nothing(found):
    asking, holds = found
    for hold in asking:
        assert hold.stage is not Stage.COMMITTED or blocker(hold, holds) is None
        assert all(one.stage is not Stage.IDLE for one in all_blockers(hold, holds))


@given(operations())
def test_the_answer_depends_neither_on_the_order_of_the_rows_nor_on_the_preselection(found):
    asking, holds = found
    for hold in asking:
        expected, actual = blocker(hold, holds), blocker(hold, rivals(hold.kind, reversed(holds)))
        assert (expected and expected.rank) == (actual and actual.rank)


def test_a_conflict_is_known_to_both_sides():
    one_sided = {(kind, other) for kind, other in CONFLICTS if (other, kind) not in CONFLICTS}
    assert {kind for kind, _ in one_sided} == {OperationKind.TRIAL}


@given(operations())
def test_no_operation_waits_for_a_younger_backup(found):
    asking, holds = found
    for hold in asking:
        backups = (one for one in all_blockers(hold, holds) if one.kind is OperationKind.BACKUP)
        assert all(one.operation.since <= hold.operation.since for one in backups)
