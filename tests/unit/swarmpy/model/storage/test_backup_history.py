"""Which backups count as shrunk or as another swarm's, and what retention does about them."""

from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from swarmpy.backup.restic.snapshots import Snapshot, expired, owner_records
from swarmpy.errors import SwarmError
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_history import OwnerRecord, mark_shrunk, without_other_swarms
from swarmpy.model.storage.backup_target import TargetCredentials

M = 1 << 20


def points(*sizes: int) -> list[BackupPoint]:
    return [BackupPoint(id=str(number), created_at=number, size_bytes=size) for number, size in enumerate(sizes)]


@pytest.mark.parametrize(
    ("sizes", "accepted", "shrunk"),
    [
        ((26 * M, 27 * M, 1024, 5 * M, 20 * M, 3 * M), "", "23"),
        ((26 * M, 1024, 1024, 900), "2", "1"),
        ((26 * M, 1024 * 1024, 10), "1", "2"),
        ((5, 0, 0, 5), "", "12"),
        ((0, 0, 3000, 10), "", ""),
    ],
)
def test_a_backup_has_shrunk_until_it_recovers_or_is_accepted(sizes, accepted, shrunk):
    assert "".join(one.id for one in mark_shrunk(points(*sizes), {accepted}) if one.shrunk_from_bytes) == shrunk


def test_a_dump_is_not_compared_with_files():
    files, dump = points(40 * M, 2000)
    assert not mark_shrunk([files, replace(dump, is_stream=True)], ())[1].shrunk_from_bytes


def test_no_backup_expires_after_one_that_has_shrunk_and_no_record_ever_does():
    snapshots = [
        Snapshot(id=str(day), time=datetime(2026, 1, day, tzinfo=UTC), tags=("backup",)) for day in range(2, 7)
    ]
    snapshots.insert(0, Snapshot(id="r", time=datetime(2026, 1, 1, tzinfo=UTC), tags=("record", "number=1")))
    assert expired(snapshots, snapshots[-1].point, 1.0) == ["2", "3"]
    assert not expired(snapshots, replace(snapshots[-1].point, shrunk_from_bytes=M), 1.0)


@pytest.mark.parametrize(
    ("shrunk", "keep_days", "deleted"),
    [("678", 0.5, "123"), ("34", 5.5, "1"), ("34", 4.5, "1234")],
    ids=["they are not among the newest three", "they would lose their mark", "they expire together"],
)
def test_a_good_backup_is_kept_for_as_long_as_the_shrunk_ones_after_it(shrunk, keep_days, deleted):
    snapshots = [
        Snapshot(id=str(day), time=datetime(2026, 1, day, tzinfo=UTC), tags=("backup",)) for day in range(1, 10)
    ]
    assert "".join(expired(snapshots, snapshots[-1].point, keep_days * 86400, set(shrunk))) == deleted


def test_records_are_ordered_by_number_whatever_the_clocks_said():
    tags = [("record", "number=10", "owner=b"), ("record", "number=9", "owner=a"), ("record",), ("number=11",)]
    snapshots = [Snapshot(id="", time=datetime(2026, 1, day, tzinfo=UTC), tags=one) for day, one in enumerate(tags, 1)]
    assert [one.owner for one in owner_records(snapshots)] == ["a", "b"]


@pytest.mark.parametrize(
    ("owners", "reader", "kept"),
    [("AB", "B", "012"), ("AB", "A", "01"), ("AB", "C", "012"), ("ABAC", "C", "0134"), ("ABAB", "B", "0124")],
)
def test_backups_of_an_interim_owner_are_left_out(owners, reader, kept):
    records = [OwnerRecord(number=at, owner=owner, created_at=at - 0.5) for at, owner in enumerate(owners, 1)]
    assert "".join(one.id for one in without_other_swarms(points(*[1] * (len(owners) + 1)), records, reader)) == kept


def test_a_ca_and_a_region_can_be_removed():
    stored = TargetCredentials(username="id", region="eu", ca_certificate="pem")
    updated = stored.updated_with(TargetCredentials(region="us"), ("region", "ca_certificate"))
    assert updated == TargetCredentials(username="id", region="us")
    with pytest.raises(SwarmError, match="unknown credential 'ca'"):
        stored.updated_with(stored, ("ca",))
