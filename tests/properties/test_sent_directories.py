"""No merge, crash or rollback loses a file that a task has written in a sent directory."""

import itertools
import shutil
import stat
import tempfile
from hashlib import sha256
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from swarmpy.worker.volume.sent.merge import DIRECTORY, Content, ProjectFile, plan_merge
from tests.support.sent_volume import SentNode, read_files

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


class SentDirectoryMachine(RuleBasedStateMachine):
    """Random writes, edits, crashes, reboots, deploys and rollbacks on a real file system. Every write is unique."""

    def __init__(self):
        super().__init__()
        self.root = Path(tempfile.mkdtemp())
        self.node, self.numbers = SentNode(self.root), itertools.count()
        self.history, self.running = [{"a": "1", "d/a": "1"}], {}
        self.written, self.touched = set(), set()
        self.start(self.history[0])

    def start(self, files):
        task = f"t{next(self.numbers)}"
        self.running[task] = files
        self.node.start(task, files, modified_at=1000 + self.history.index(files))

    def pick(self, number):
        return sorted(self.running)[number % len(self.running)]

    def stop(self, task, *, is_crash=False):
        self.node.stop(task, is_crash=is_crash)
        return self.running.pop(task)

    @rule(number=st.integers(0, 2), path=PATHS, how=st.sampled_from(["in place", "replace", "delete"]))
    def write(self, number, path, how):
        mount, text = self.node.mount(self.pick(number)), f"task {next(self.numbers)}"
        if any((mount / parent).is_file() for parent in Path(path).parents):
            return
        file, seen = mount / path, read_files(mount)
        self.written -= {old for other, old in seen.items() if f"{other}/".startswith(f"{path}/")}
        self.touched.add(path)
        if file.is_dir():
            shutil.rmtree(file)
        elif how != "in place":
            file.unlink(missing_ok=True)
        if how != "delete":
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            self.written.add(text)

    @precondition(lambda self: len(self.running) < 3)
    @rule(edited=st.none() | versions(["1", "2"]), back=st.integers(1, 3), stops_first=st.booleans())
    def deploy_or_roll_back(self, edited, back, stops_first):
        self.history.append(self.history[-min(back, len(self.history))] if edited is None else edited)
        for task in list(self.running) if stops_first else ():
            self.stop(task)
        self.start(self.history[-1])

    @precondition(lambda self: len(self.running) > 1)
    @rule(number=st.integers(0, 2))
    def stop_one(self, number):
        self.stop(self.pick(number))

    @rule(number=st.integers(0, 2))
    def crash(self, number):
        self.start(self.stop(self.pick(number), is_crash=True))

    @rule()
    def reboot(self):
        self.node.power_off()
        self.node.load(f"boot {next(self.numbers)}")
        restarted, self.running = self.running, {}
        for files in restarted.values():
            self.start(files)

    @rule()
    def synchronize(self):
        self.node.volume.refresh()

    @invariant()
    def each_task_sees_its_version(self):
        def untouched(files):
            related = [f"{path}/" for path in self.touched]
            return {
                path: text
                for path, text in files.items()
                if not any(other.startswith(f"{path}/") or f"{path}/".startswith(other) for other in related)
            }

        for task, files in self.running.items():
            assert untouched(read_files(self.node.mount(task))) == untouched(files)

    def teardown(self):
        try:
            for task in sorted(self.running)[1:]:
                self.stop(task)
            self.node.volume.retire_unused(self.running)
            kept = {*read_files(self.node.mount(self.pick(0))).values(), *(text for _, text in self.node.rescued())}
            assert self.written <= kept
        finally:
            self.node.power_off()
            shutil.rmtree(self.root)


TestSentDirectory = SentDirectoryMachine.TestCase
