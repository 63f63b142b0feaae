"""What a node sees in the source of a bind mount."""

from zlib import crc32

from swarmpy.model.deploys.adoption import PathContents
from swarmpy.worker.adoption import host
from swarmpy.worker.adoption.host import read_contents
from tests.support.projects import write_files


def test_a_directory_is_listed_without_logs_and_with_its_databases(tmp_path):
    write_files(tmp_path, {"app.py": "code", "logs/today": "text", ".git/HEAD": "ref", "var/notes.db": "rows!"})
    assert read_contents(str(tmp_path)) == PathContents(False, ("var/notes.db",), {"app.py": 4, "var/notes.db": 5})


def test_a_single_file_is_a_database_only_by_its_name(tmp_path):
    write_files(tmp_path, {"init.sql": "text", "notes.db": "rows!"})
    assert read_contents(str(tmp_path / "init.sql")) == PathContents(True, (), {"": crc32(b"text")})
    assert read_contents(str(tmp_path / "notes.db")) == PathContents(True, ("notes.db",), {"": crc32(b"rows!")})


def test_thumbnails_are_no_database_and_a_large_directory_is_one_entry(tmp_path, monkeypatch):
    monkeypatch.setattr(host, "MAX_ENTRIES", 2)
    write_files(tmp_path, {"app.py": "code", "up/a": "1", "up/b": "2", "up/Thumbs.db": "3"})
    assert read_contents(str(tmp_path)) == PathContents(False, (), {"app.py": 4, "up/": -1})
