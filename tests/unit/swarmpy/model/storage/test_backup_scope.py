"""What the entries of `exclude` mean for each mount."""

import pytest
from msgspec.structs import replace

from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.backup_scope import excluded_patterns, is_excluded, matches
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL
from swarmpy.model.validate.backup import check_backup

MOUNTS = {
    "volume": Mount(type=MountType.VOLUME, source="shop_cache", target="/app/cache"),
    "directory": Mount(type=MountType.BIND, source="/srv/up/", target="/app/uploads"),
    "project": Mount(
        type=MountType.VOLUME,
        source="shop_dir",
        target="/logs",
        options={"subpath": "logs"},
        labels={PROJECT_PATH_LABEL: "./data"},
    ),
}
SPEC = ServiceSpec(
    name="shop_web",
    labels={STACK_LABEL: "shop"},
    task=TaskSpec(container=ContainerSpec(image="web", mounts=tuple(MOUNTS.values()))),
)


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("cache", {"volume": "all"}),
        ("shop_cache", {"volume": "all"}),
        ("/app/cache/", {"volume": "all"}),
        ("/app", {"volume": "all", "directory": "all"}),
        ("/srv/up", {"directory": "all"}),
        ("./data/logs", {"project": "all"}),
        ("./data/logs/old", {"project": "logs/old"}),
        ("/srv/up/thumbs/**", {"directory": "thumbs/*"}),
        ("/app/*/tmp", {"volume": "tmp", "directory": "tmp"}),
        ("*.log", {"volume": "**/*.log", "directory": "**/*.log", "project": "logs/**/*.log"}),
        ("**/key.pem", {"volume": "**/key.pem", "directory": "**/key.pem", "project": "logs/**/key.pem"}),
        ("/srv/up/**/**/key.pem", {"directory": "**/key.pem"}),
        ("/elsewhere", {}),
    ],
)
def test_an_entry_names_mounts_or_files(entry, expected):
    found = {
        name: "all" if is_excluded([entry], SPEC, record) else " ".join(excluded_patterns([entry], SPEC, record))
        for name, record in zip(MOUNTS, mounts_of(SPEC.task).all, strict=True)
    }
    assert {name: result for name, result in found.items() if result} == expected


@pytest.mark.parametrize(
    ("pattern", "path", "expected"),
    [("**/*.log", "a.log", True), ("**/tmp", "a/tmp/b", True), ("tmp", "a/tmp", False), ("tmp/*", "tmp", False)],
)
def test_a_pattern_matches_a_path_and_all_below_it(pattern, path, expected):
    assert matches(pattern.split("/"), path.split("/")) is expected


@pytest.mark.parametrize("entry", ["", "/", "*", "**/*", ".", "[a-z]", "!keep", "a**", "a\\b", "a\0", "a" * 256])
def test_an_entry_that_matches_everything_or_is_unsupported_is_refused(entry):
    assert len(list(check_backup(replace(SPEC, backup=BackupPolicy(exclude=(entry,)))))) == 1
