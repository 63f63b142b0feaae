"""The node's log of the replicas that have written to its directories."""

from swarmpy.model.storage.volume_copy import MAX_DIRECTORY_WRITERS, DirectoryWriter
from swarmpy.worker.volume.directory_writers import DirectoryWriterLog


def test_the_latest_task_of_each_replica_survives_a_restart(tmp_path):
    log = DirectoryWriterLog(tmp_path)
    for replica, task_id in (("db.1", "old"), ("db.2", "other"), ("db.1", "new")):
        log.record({"/srv/db", "/var/log"}, replica, task_id)
    expected = (DirectoryWriter("/srv/db", "db.2", "other"), DirectoryWriter("/srv/db", "db.1", "new"))
    assert DirectoryWriterLog(tmp_path).writers == expected


def test_the_log_is_bounded_and_a_corrupt_one_starts_empty(tmp_path):
    (tmp_path / "directory-writers.json").write_text("{")
    log = DirectoryWriterLog(tmp_path)
    log.record([f"/srv/{number:04}" for number in range(MAX_DIRECTORY_WRITERS + 1)], "db.1", "t")
    assert (len(log.writers), log.writers[0].path) == (MAX_DIRECTORY_WRITERS, "/srv/0001")
