"""Which part of a repository each read-back reads."""

from msgspec.structs import replace

from swarmpy.manager.backups.plan import next_trial_part
from swarmpy.model.storage.backup import TRIAL_PARTS, BackupStatus, WorkStatus

VERIFIED = BackupStatus(id="db", trial=WorkStatus(ended_at=1.0))


def test_the_first_trial_and_a_requested_one_read_everything():
    assert next_trial_part(BackupStatus(id="db")) == 0
    assert next_trial_part(replace(VERIFIED, trial=WorkStatus(ended_at=1.0, requested=1), trial_part=4)) == 0


def test_weekly_trials_read_each_part_in_turn():
    status, parts = VERIFIED, []
    for _ in range(TRIAL_PARTS + 1):
        status = replace(status, trial_part=next_trial_part(status))
        parts.append(status.trial_part)
    assert parts == [*range(1, TRIAL_PARTS + 1), 1]


def test_a_failure_is_not_cleared_by_reading_other_data():
    for part in (0, 4):
        assert (
            next_trial_part(replace(VERIFIED, trial=WorkStatus(ended_at=1.0, error="damaged"), trial_part=part)) == part
        )
