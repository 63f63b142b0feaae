"""Restore tests, which prove a database's backup by starting a server on it: their stored status and their limits."""

from typing import Final

from swarmpy.model.base import Model

RESTORE_TEST_LABEL: Final = "swarmpy.restore-test"
"""The label of a restore test's service. Its node gives it a low priority, and evicts it before any other task."""
MIN_FREE_DISK_BYTES: Final = 1024**3
"""A restore test stops once its node has less free disk space than this."""


class RestoreTest(Model, frozen=True):
    """The status of the restore tests of one replica's backups. Times are Unix timestamps, and 0 stands for none.

    A test passes, fails, or cannot run. Only the first two are results.

    Attributes:
        served: the value that `BackupStatus.trial.requested` had for the last test that has ended or could not run.
        setup: a digest of the service's image and of its dump and restore commands.
        changed_at: when `setup` last changed.
        tested_at: when the last test with a result began.
        backup_at: when the backup that it tested was made.
        passed_at: when the last successful test began.
        error: why that backup is unusable; empty if the test passed.
        obstacle: why the test that is due cannot run, or why it was interrupted.
        interruptions: how many tests have been interrupted since the last result.
        retry_at: when an interrupted test may start again.
        transfer_id: the transfer of the running test.
    """

    served: int = 0
    setup: str = ""
    changed_at: float = 0.0
    tested_at: float = 0.0
    backup_at: float = 0.0
    passed_at: float = 0.0
    error: str = ""
    obstacle: str = ""
    interruptions: int = 0
    retry_at: float = 0.0
    transfer_id: str = ""
