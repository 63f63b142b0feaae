"""A writable project directory behaves like a bind mount in which each deploy runs `git pull`."""

import contextlib
import errno
import fcntl
import itertools
import shutil
import sqlite3
import stat
import tempfile
from hashlib import sha256
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from swarmpy.worker.volume.sent.merge import DIRECTORY, Content, ProjectFile, plan_merge
from tests.support.sent_volume import Killed, SentNode, failing_write, read_files

PATHS = st.sampled_from(["a", "b", "app.db", "d", "d/a", "d/app.db", "d/e/a"])


def as_tree(files):
    """Drop the files whose parent is a file."""
    return {path: text for path, text in files.items() if not any(path.startswith(f"{other}/") for other in files)}


def versions(texts):
    return st.dictionaries(PATHS, st.sampled_from(texts)).map(as_tree)


def contents(files):
    parents = {str(parent) for path in files for parent in Path(f"site/{path}").parents[:-1]}
    found = {f"site/{path}": Content(stat.S_IFREG, sha256(text.encode()).digest()) for path, text in files.items()}
    return dict.fromkeys({"site", *parents}, DIRECTORY) | found


class FakeFiles(dict):
    content = dict.get

    def files_below(self, path):
        return [other for other, found in self.items() if other.startswith(f"{path}/") and found != DIRECTORY]

    def is_database(self, path):
        return path.endswith(".db")


@settings(max_examples=max(300, settings.default.max_examples))
@given(versions(["1", "2"]), versions(["1", "2"]), versions(["1", "2", "task"]))
def test_a_merge_keeps_or_rescues_every_change(old_files, new_files, found_files):
    old, new, found = contents(old_files), contents(new_files), FakeFiles(contents(found_files))
    old_version, new_version = ({path: ProjectFile(*file) for path, file in side.items()} for side in (old, new))
    plan, merged = plan_merge(old_version, new_version, found), FakeFiles(found)
    for path in plan.removed:
        if not any(other.startswith(f"{path}/") for other in merged):
            del merged[path]
    for path in plan.written:
        assert merged.get(path.rpartition("/")[0], DIRECTORY if path == "site" else None) == DIRECTORY
        merged = FakeFiles({other: file for other, file in merged.items() if not other.startswith(f"{path}/")})
        merged[path] = new[path]

    changed = [path for path in found.files_below("site") if found[path] != old.get(path)]
    databases = [path for path in changed if found.is_database(path)]
    for path in changed:
        assert (merged.get(path) == found[path]) != (path in plan.rescued)
    assert set(plan.rescued) <= set(changed).difference(databases)
    for path in FakeFiles(new).files_below("site"):
        is_blocked = any(f"{database}/".startswith(f"{path}/") for database in databases)
        if new[path] != old.get(path) and not is_blocked:
            assert merged[path] == new[path]
    for path in found.files_below("site"):
        if found[path] == old.get(path) and path not in new:
            assert merged.get(path) is None


NAMES = st.sampled_from(["a", "b", "d/a", "d/upload"])
PROJECTS = st.dictionaries(st.sampled_from(["a", "b", "d/a"]), st.sampled_from(["1", "2"])).map(
    lambda files: files | {"d/keep": "1"}
)
TASKS = st.integers(0, 2)
FAULTS = st.sampled_from([OSError(errno.ENOSPC, "the disk is full"), Killed()])


class BindMountMachine(RuleBasedStateMachine):
    """Each operation runs on a node's volume through one task's mount, and on a plain directory. Writes are unique."""

    def __init__(self):
        super().__init__()
        self.root = Path(tempfile.mkdtemp())
        self.node, self.plain, self.numbers = SentNode(self.root / "volume"), self.root / "plain", itertools.count()
        self.history, self.running, self.set_aside, self.rows = [{}], {}, set(), {}
        (self.plain / "d").mkdir(parents=True)
        self.deploy({"a": "1", "d/a": "1", "d/keep": "1"}, stops_first=True, fault=None)

    def start(self, files):
        task = f"t{next(self.numbers)}"
        self.node.start(task, files, modified_at=1000 + len(self.history), is_outdated=files != self.history[-1])
        self.running[task] = files

    def stop(self, task, *, is_crash=False):
        self.node.stop(task, is_crash=is_crash)
        return self.running.pop(task)

    def pick(self, number):
        return sorted(self.running)[number % len(self.running)]

    def sides(self, number):
        return self.node.mount(self.pick(number)), self.plain

    def pull(self, old, new):
        """The model of a merge: the project wins wherever it has changed, and a task's file there is set aside."""
        found = read_files(self.plain)
        for path in (path for path in old.keys() | new.keys() if old.get(path) != new.get(path)):
            self.set_aside |= {found.get(path)} - {None, "", old.get(path), new.get(path)}
            (self.plain / path).unlink(missing_ok=True)
            if path in new:
                (self.plain / path).write_text(new[path])

    @precondition(lambda self: len(self.running) < 3)
    @rule(files=PROJECTS, stops_first=st.booleans(), fault=st.none() | st.tuples(st.integers(0, 20), FAULTS))
    def deploy(self, files, stops_first, fault):
        for task in list(self.running) if stops_first else ():
            self.stop(task)
        self.pull(self.history[-1], files)
        self.history.append(files)
        before = len(self.running)
        with failing_write(*fault) if fault else contextlib.nullcontext():
            self.start(files)
        if len(self.running) == before:
            self.start(files)

    @precondition(lambda self: len(self.running) < 3 and len(self.history) > 2)
    @rule(stops_first=st.booleans())
    def roll_back(self, stops_first):
        self.deploy(self.history[-2], stops_first, None)

    @precondition(lambda self: len(self.running) > 1)
    @rule(number=TASKS)
    def stop_one(self, number):
        self.stop(self.pick(number))

    @rule(number=TASKS)
    def kill(self, number):
        self.start(self.stop(self.pick(number), is_crash=True))

    @rule(number=TASKS, path=NAMES, is_atomic=st.booleans())
    def write(self, number, path, is_atomic):
        text = f"task {next(self.numbers)}"
        for side in self.sides(number):
            (written := side / ("new" if is_atomic else path)).write_text(text)
            written.replace(side / path)

    @rule(number=TASKS, path=NAMES, new_path=st.none() | NAMES)
    def rename_or_delete(self, number, path, new_path):
        for side in self.sides(number):
            with contextlib.suppress(FileNotFoundError):
                (side / path).replace(side / new_path) if new_path else (side / path).unlink()

    @rule(first=TASKS, second=TASKS)
    def lock(self, first, second):
        """A lock and an exclusive creation each succeed for only one task."""
        name = f"lock{next(self.numbers)}"
        for own, other in zip(self.sides(first), self.sides(second), strict=True):
            with (own / name).open("x") as held, (other / name).open("a") as wanted:
                fcntl.flock(held, fcntl.LOCK_EX)
                with pytest.raises(BlockingIOError):
                    fcntl.flock(wanted, fcntl.LOCK_EX | fcntl.LOCK_NB)
            (own / name).unlink()

    @rule(first=TASKS, second=TASKS, mode=st.sampled_from(["wal", "delete"]), commits=st.booleans())
    def transact(self, first, second, mode, commits):
        """One task writes a row, and another sees exactly the committed rows while the first is still connected."""

        def connect(number):
            path = self.node.mount(self.pick(number)).readlink()
            return contextlib.closing(sqlite3.connect(f"{path}/{mode}.db", isolation_level=None))

        with connect(first) as writer, connect(second) as reader:
            writer.executescript(f"pragma synchronous=off; pragma journal_mode={mode}; create table if not exists t(x)")
            writer.executescript("begin; insert into t values (1);" + ("commit" if commits else "rollback"))
            self.rows[mode] = self.rows.get(mode, 0) + commits
            assert reader.execute("select count(*) from t").fetchone() == (self.rows[mode],)

    @invariant()
    def every_task_sees_the_files_of_the_bind_mount(self):
        for task in self.running:
            found = {path: text for path, text in read_files(self.node.mount(task)).items() if ".db" not in path}
            assert found == read_files(self.plain)

    @invariant()
    def every_replaced_write_is_set_aside(self):
        assert {text for _, text in self.node.rescued()} == self.set_aside

    def teardown(self):
        self.node.power_off()
        shutil.rmtree(self.root)


TestBindMount = BindMountMachine.TestCase
