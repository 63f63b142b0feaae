"""The verdict on a volume whose first task has ended."""

from __future__ import annotations

import pytest

from swarmpy.worker.volume.first_start import MAX_ENTRIES, FirstStartRecords, StartObservations, read_contents
from swarmpy.worker.volume.store import FirstStart, VolumeStore
from tests.support.clock import FakeClock

NAMES = ["data"]
NOTHING = StartObservations()


@pytest.fixture
def volumes(tmp_path):
    return VolumeStore(tmp_path, FakeClock())


def start(volumes, task_id, live=()):
    records = FirstStartRecords(volumes)
    unused = records.find_unused(NAMES)
    volumes.ensure("data")
    volumes.record_use("data", "db.1")
    records.begin(NAMES, unused, FirstStart(task_id, "db"), live.__contains__)
    return records


@pytest.mark.parametrize(
    ("file", "seen", "is_broken", "is_still_new"),
    [
        ("", NOTHING, False, True),
        ("index.php", NOTHING, True, False),
        ("app.log", StartObservations(has_looked_up_names=True), False, True),
        ("app.log", StartObservations(was_ready=True), False, False),
        ("PG_VERSION", StartObservations(was_ready=True, has_looked_up_names=True), True, False),
        ("PG_VERSION", StartObservations(has_succeeded=True), False, False),
    ],
)
def test_verdict_follows_what_the_node_has_seen(volumes, file, seen, is_broken, is_still_new):
    records = start(volumes, "first")
    if file:
        (volumes.data_dir("data") / file).touch()
    records.end(NAMES, "first", seen)
    start(volumes, "second")
    assert bool(records.half_initialized(NAMES, "db")) is is_broken
    assert records.advance(NAMES, "second", NOTHING).has_new_data is is_still_new


def test_start_that_a_power_cut_has_ended_is_reported_until_it_is_accepted(volumes):
    records = start(volumes, "first")
    (volumes.data_dir("data") / "ibdata1").touch()
    start(volumes, "neighbor", live=["first"])
    assert not records.half_initialized(NAMES, "db")
    start(volumes, "second")
    assert records.half_initialized(NAMES, "db") == ("data",)
    records.accept(NAMES)
    assert not start(volumes, "third").half_initialized(NAMES, "db")


def test_volume_that_stays_empty_does_not_delay_the_failure_of_a_bad_version(volumes):
    records = start(volumes, "first")
    records.advance(NAMES, "first", StartObservations(has_succeeded=True))
    assert not start(volumes, "second").advance(NAMES, "second", NOTHING).has_new_data
    (volumes.data_dir("data") / "PG_VERSION").touch()
    assert records.advance(NAMES, "second", NOTHING).has_new_data


def test_reading_a_volume_is_bounded(tmp_path):
    for number in range(MAX_ENTRIES + 1):
        (tmp_path / str(number)).touch()
    assert read_contents(tmp_path).files == MAX_ENTRIES
