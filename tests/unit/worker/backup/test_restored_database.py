"""Whether a restore test's server has opened the restored database."""

import os

import pytest

from swarmpy.worker.backup.restored_database import find_problem, record_databases


def create(data, names):
    for name in names:
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).touch()


@pytest.mark.parametrize(
    ("restored", "written", "problem"),
    [
        (["PG_VERSION"], ["postmaster.pid", "base/7/PG_VERSION"], ""),
        (["ibdata1", "mysql/db.frm"], ["ibtmp1"], ""),
        ([], ["PG_VERSION"], "the backup has no PG_VERSION"),
        (["17/docker/PG_VERSION"], ["18/docker/PG_VERSION"], "the backup has no 18/docker/PG_VERSION"),
        (["ibdata1"], ["mysql/db.frm"], "the backup has no mysql"),
        (["PG_VERSION"], [], "without the restored files"),
        ([], [], "without the restored files"),
    ],
)
def test_a_server_must_use_the_restored_files_and_no_others(tmp_path, restored, written, problem):
    data = tmp_path / "_data"
    data.mkdir()
    create(data, restored)
    os.utime(data, (1, 1))  # a restore keeps the times
    record_databases(data)
    create(data, written)
    found = find_problem([data])
    assert problem in found and bool(found) is bool(problem)
