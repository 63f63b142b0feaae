"""The order and age of stamped backups, what expires under a wrong clock, and histories that grow side by side."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.backup.restic.snapshots import Snapshot, backup_points, expired, record_tags, stamp_tags
from swarmpy.errors import SwarmError
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_history import OwnerRecord, current_cuts, marked, without_other_swarms
from swarmpy.model.storage.backup_order import cuts_for, new_history, rival_backups, select_point
from swarmpy.model.storage.backup_stamp import BackupStamp

DAY = 86400.0
NOW = 1000 * DAY


def snapshot(name: str, at: float, stamp: BackupStamp | None = None, *tags: str) -> Snapshot:
    return Snapshot(id=name, time=datetime.fromtimestamp(at, UTC), tags=tags or ("backup", *stamp_tags(stamp)))


def daily(days: int, errors: dict[int, float] | None = None) -> list[Snapshot]:
    """Return a backup for each day. `errors` has the clock's error on some days."""
    return [
        snapshot(
            str(day),
            NOW + day * DAY + (errors or {}).get(day, 0.0),
            BackupStamp(history="a", owner="swarm.1", number=day, elapsed_s=day * DAY),
        )
        for day in range(1, days + 1)
    ]


@given(st.dictionaries(st.integers(1, 10), st.sampled_from([8 * 3600.0, 10 * DAY, -10 * DAY])))
def test_a_wrong_clock_changes_neither_the_order_nor_what_expires(errors):
    snapshots = daily(10, errors)
    points = backup_points(snapshots[::-1], is_volume=True)
    assert [point.id for point in points] == [one.id for one in snapshots]
    assert select_point(points, "db", now=NOW + 10 * DAY).id == "10"
    assert expired(snapshots, points[-1], 7 * DAY) == ["1", "2"]


def test_a_backup_that_is_dated_after_a_later_one_gets_the_date_of_its_age():
    points = backup_points(daily(4, {2: 10 * DAY}), is_volume=True)
    assert [point.created_at for point in points] == [NOW + day * DAY for day in (1, 2, 3, 4)]
    assert select_point(points, "db", at=NOW + 2.5 * DAY, now=NOW + 4 * DAY).id == "2"


def test_a_time_cannot_choose_while_the_last_backup_is_dated_in_the_future():
    points = backup_points(daily(2, {2: 10 * DAY}), is_volume=True)
    with pytest.raises(SwarmError, match="a clock is or was wrong"):
        select_point(points, "db", at=NOW + 3 * DAY, now=NOW + 4 * DAY)


@pytest.mark.parametrize(("elapsed_days", "deleted"), [(0, []), (2.5, ["old 1"])])
def test_backups_without_a_stamp_age_only_while_the_swarm_runs(elapsed_days, deleted):
    snapshots = [snapshot(f"old {day}", NOW + day * DAY) for day in range(1, 7)]
    stamp = new_history("a", "swarm", BackupStamp(), [one.point for one in snapshots])
    snapshots += [snapshot("new", NOW + 16 * DAY, replace(stamp, number=1, elapsed_s=elapsed_days * DAY))]
    assert expired(snapshots, snapshots[-1].point, 7 * DAY) == deleted


def test_nothing_expires_beside_a_clone_until_its_history_is_cut():
    clone = BackupStamp(history="b", parent="a", owner="swarm.1", base=8, number=12, elapsed_s=9 * DAY)
    *own, last = daily(10)
    snapshots = [*own, last, snapshot("clone", NOW + 11 * DAY, clone)]
    assert expired(snapshots, last.point, 7 * DAY) == []
    cuts = cuts_for(last.point.stamp, backup_points(snapshots, is_volume=True), {})
    snapshots += [snapshot("record", NOW, None, *record_tags(OwnerRecord(number=1, cuts=cuts)))]
    assert expired(snapshots, last.point, 7 * DAY) == ["1", "2"]
    points = backup_points(snapshots, is_volume=True)
    assert [point.id for point in points if point.is_rejected] == ["clone"]
    assert not rival_backups(points, last.point.stamp) and rival_backups(points, clone)


def test_the_swarm_that_made_a_backup_is_known_despite_its_date():
    records = [OwnerRecord(number=at, owner=owner, created_at=at) for at, owner in enumerate(["own", "staging", "own"])]
    points = [
        BackupPoint(id=owner, created_at=at, stamp=BackupStamp(history=owner, owner=owner))
        for owner, at in (("own", 1.5), ("staging", 9.0))
    ]
    assert without_other_swarms(points, records, "own") == points[:1]


class Swarm:
    """What one copy of a swarm knows about a repository, which it shares with other copies."""

    def __init__(self, points: list[BackupPoint]) -> None:
        self.points, self.stamp, self.latest = points, BackupStamp(), BackupPoint(id="")

    def boot(self, history: str) -> None:
        parent = self.latest.stamp.history if self.latest.stamp else ""
        self.stamp = replace(new_history(history, "swarm", self.stamp, self.points), parent=parent)

    def back_up(self, name: str, *, fails: bool = False) -> None:
        self.stamp = replace(self.stamp, number=self.stamp.number + 1)
        if not fails:
            self.latest = BackupPoint(id=name, stamp=self.stamp)
            self.points.append(self.latest)


@given(st.lists(st.sampled_from(["boot", "back up", "fail", "save state", "restore state"]), max_size=30))
def test_one_swarm_has_one_line_of_histories_and_its_last_backup_sorts_last(steps):
    swarm = Swarm([])
    swarm.boot("first")
    saved = swarm.stamp, swarm.latest
    for index, step in enumerate(steps):
        if step == "save state":
            saved = swarm.stamp, swarm.latest
        elif step in ("back up", "fail"):
            swarm.back_up(str(index), fails=step == "fail")
        else:
            swarm.stamp, swarm.latest = saved if step == "restore state" else (swarm.stamp, swarm.latest)
            swarm.boot(f"h{index}")
        points = marked(swarm.points[::-1], [], is_volume=False)
        assert points == swarm.points and not rival_backups(points, swarm.stamp)


@given(st.lists(st.tuples(st.integers(0, 1), st.sampled_from(["boot", "back up", "fail", "choose"])), max_size=30))
def test_a_restore_never_silently_takes_what_another_copy_made_since_the_boot(steps):
    stored: list[BackupPoint] = []
    copies, records, known = (Swarm(stored), Swarm(stored)), [], [set(), set()]
    copies[0].boot("original")
    copies[1].boot("clone")
    for index, (which, step) in enumerate(steps):
        swarm = copies[which]
        if step == "boot":
            swarm.boot(f"h{index}")
            known[which] = {point.id for point in stored}
        elif step == "choose":
            cuts = cuts_for(swarm.stamp, marked(stored, records, is_volume=False), current_cuts(records))
            records.append(OwnerRecord(number=index, cuts=cuts))
            assert not rival_backups(marked(stored, records, is_volume=False), swarm.stamp)
        else:
            swarm.back_up(str(index), fails=step == "fail")
            known[which].add(str(index))
        points = marked(stored, records, is_volume=False)
        for reader, own in zip(copies, known, strict=True):
            if (counted := [one for one in points if not one.is_rejected]) and not rival_backups(points, reader.stamp):
                assert counted[-1].id in own
