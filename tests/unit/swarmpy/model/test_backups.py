"""Backup settings and targets: their syntax and validation, the choice of a backup, and what restic is given."""

import hashlib
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import click
import pytest

from swarmpy.backup.restic.errors import ErrorOutput
from swarmpy.backup.restic.process import build_command, restic_location
from swarmpy.backup.restic.snapshots import Snapshot, abandoned, complete_backups, expired
from swarmpy.cli.backup.credentials import CREDENTIAL_FLAGS, read_credentials
from swarmpy.cli.flags.field_mapping import flag_for_field
from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.flags import CREATE_FLAGS
from swarmpy.cli.volume.lost import held_back
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.storage.backup import BackupPoint, saved_together
from swarmpy.model.storage.backup_order import select_point
from swarmpy.model.storage.backup_target import TargetAccess, TargetCredentials, check_credentials
from swarmpy.model.validate import validate_service
from swarmpy.parsing.backup import SETTINGS, format_settings, with_settings
from swarmpy.security.recovery_key import check_recovery_key, new_recovery_key, repository_access
from tests.unit.swarmpy.model.spec.test_autoscaling import spec_from

VOLUME = "--mount src=db,dst=/db"
DUMP = f"{VOLUME} --backup-dump save --backup-restore load"
LOGIN = TargetCredentials(username="id", password="hunter2")
KEY = new_recovery_key(bytes)


@pytest.mark.parametrize(
    ("line", "flag", "text"),
    [
        ("--backup-keep 1d", "backup", "no local volume or directory"),
        ("--backup-keep 1d --mount type=bind,src=/var/log,dst=/a", "backup", "system paths"),
        (f"--backup-keep 1d {VOLUME},volume-opt=type=nfs,volume-opt=device=:/a", "backup", "file server"),
        (f"--backup-keep 1d {VOLUME} --mode replicated-job", "backup", "does not apply to"),
        (f"--backup-keep 1d {VOLUME} --volume-affinity none", "backup", "empty volume"),
        (f"{VOLUME} --backup-schedule often", "backup-schedule", "not a valid schedule"),
        (f"{VOLUME} --backup-max-pause 1h", "backup-max-pause", "at most 600s"),
        (f"{VOLUME} --backup-dump save", "backup-restore", "is missing"),
        (f"{VOLUME} --backup-restore load", "backup-restore", "only to the mode dump"),
        ("--backup-keep 1d --mount src=db-{{.Task.ID}},dst=/db", "backup", "named after its task"),
        (f"{DUMP} --backup-dump 'save | gzip'", "backup-dump", "has `|`, but runs without a shell"),
        (f"{DUMP} --backup-dump 'save 2>/dev/null'", "backup-dump", "without a shell"),
        (f"{DUMP} --mount src=wal,dst=/wal", "backup-mode", "has several"),
        (DUMP.replace("dst=/db", "dst=/db,volume-subpath=pg"), "backup-mode", "mounts a subpath"),
        (f"{DUMP} --idle-after 1m -p 80:80", "backup-mode", "scales to zero"),
    ],
)
def test_invalid_policy_names_its_flag(line, flag, text):
    (problem,) = validate_service(spec_from(line))
    assert text in problem.message
    assert flag == "backup" or flag_for_field(problem.path, [one.name for one in CREATE_FLAGS]) == flag


def test_a_dump_command_implies_its_mode_and_another_mode_drops_it():
    dumped = spec_from(DUMP).backup
    assert dumped == BackupPolicy(mode=BackupMode.DUMP, dump_command=("save",), restore_command=("load",))
    assert with_settings(dumped, SETTINGS["mode"]("live")) == BackupPolicy(mode=BackupMode.LIVE)


@pytest.mark.parametrize("keep", ["30d", "forever", "36h0m0s"])
def test_retention_is_shown_as_it_is_written(keep):
    assert format_settings(spec_from(f"{VOLUME} --backup-keep {keep}").backup)["keep"] == keep


def test_schedule_none_turns_backups_off():
    assert spec_from(f"{VOLUME} --backup-schedule none").backup is None
    with pytest.raises(click.UsageError, match="remove the other"):
        spec_from(f"{VOLUME} --backup-schedule none --backup-keep 1d")


@pytest.mark.parametrize(
    ("url", "location"),
    [
        ("s3://host/bucket/a", "s3:https://host/bucket/a"),
        ("s3+http://[::1]:9000/bucket", "s3:http://[::1]:9000/bucket"),
        ("rest://host:8000", "rest:https://host:8000"),
        ("sftp://me@host:22/srv/a", "sftp://me@host:22//srv/a"),
        ("/mnt/backups", "/mnt/backups"),
    ],
)
def test_urls_in_the_syntax_of_restic(url, location):
    assert restic_location(url) == location


@pytest.mark.parametrize(
    ("url", "credentials", "text"),
    [
        ("backups", LOGIN, "not valid"),
        ("rclone://remote/a", LOGIN, "not valid"),
        ("s3://host", LOGIN, "names no bucket"),
        ("s3://host:port/a", LOGIN, "invalid host or port"),
        ("s3://host/a", TargetCredentials(), "needs credentials"),
        ("s3://id:hunter2@host/a", LOGIN, "must not contain credentials"),
        ("s3://host/a/../b", LOGIN, "`..`"),
        ("sftp://me@-oProxyCommand=x/a", LOGIN, "not valid"),
        ("sftp://-me@host/a", LOGIN, "names no user"),
        ("sftp://me@host/a", TargetCredentials(ssh_key="key"), "--ssh-host-key"),
        ("/mnt/a b", TargetCredentials(), "special characters"),
        ("/mnt/a", TargetCredentials(ca_certificate="pem"), "applies only to"),
    ],
)
def test_invalid_target(url, credentials, text):
    with pytest.raises(SwarmError, match=text) as caught:
        check_credentials(url, credentials)
    assert "hunter2" not in caught.value.message


def test_host_keys_are_read_from_a_public_key_or_a_scan(tmp_path):
    text = "# host:22 ssh-rsa AAAA\nssh-ed25519 AAAB me@x\n[x]:22 ecdsa-sha2-nistp256 AAAC=\n@revoked * ssh-rsa AA\n"
    (tmp_path / "keys").write_text(text)
    values = {"ssh_key": None, "ca_cert": None, "ssh_host_key": str(tmp_path / "keys")}
    credentials = read_credentials("sftp://me@host/a", FlagValues(values, CREDENTIAL_FLAGS), {})
    assert credentials.ssh_host_keys == ("ssh-ed25519 AAAB", "ecdsa-sha2-nistp256 AAAC=")


def test_restic_gets_only_its_volumes_password_and_none_of_the_nodes_credentials():
    access = repository_access(TargetAccess(url="s3://host/a", credentials=LOGIN, recovery_key=KEY), "db")
    environ = {"https_proxy": "proxy", "AWS_PROFILE": "node", "RESTIC_PASSWORD_COMMAND": "x"}
    with ExitStack() as cleanup:
        command = build_command("restic", access, Path("/work"), environ, cleanup)
    assert command.environment["RESTIC_PASSWORD"] == hashlib.sha256(f"db:{KEY}".encode()).hexdigest()
    assert command.environment.keys() & environ.keys() == {"https_proxy"}
    assert KEY not in repr(access) and command.arguments == ("restic", "--json", "--quiet")


def test_a_malformed_recovery_key_is_not_quoted():
    check_recovery_key(KEY)
    with pytest.raises(SwarmError, match="malformed") as caught:
        check_recovery_key(KEY[:-1])
    assert KEY[:-1] not in caught.value.message


def test_a_backup_from_a_clock_that_was_far_ahead_is_not_the_latest():
    points = [BackupPoint(id="aa", created_at=100.0), BackupPoint(id="bb", created_at=1e6)]
    assert select_point(points, "db", now=50.0).id == "aa"
    assert select_point(points, "db", now=50.0, ref="b").id == select_point(points[1:], "db", now=50.0).id == "bb"


def test_select_point():
    points = [BackupPoint(id="aa", created_at=100.7), BackupPoint(id="bb", created_at=200.0)]
    assert select_point(points, "db").id == "bb"
    assert select_point(points, "db", at=100).id == select_point(points, "db", ref="a").id == "aa"
    with pytest.raises(SwarmError, match="the oldest is from 1970-01-01T00:01:40Z"):
        select_point(points, "db", at=99)
    with pytest.raises(SwarmError, match="no backup c of db"):
        select_point(points, "db", ref="c")


def test_volumes_are_restored_from_the_last_run_that_saved_all_of_them():
    a1, a2, b1, c3 = (BackupPoint(id=name, run=name[1]) for name in ("a1", "a2", "b1", "c3"))
    assert saved_together([a2, b1], [[a1, a2], [b1]]) == [a1, b1]
    assert saved_together([a2, c3], [[a1, a2], [c3]]) == [a2, c3]


@pytest.mark.parametrize(
    ("times", "replicas", "waiting"),
    [
        ({"a": 2, "b": 1, "c": 3}, 3, ["b"]),
        ({"a": 1, "b": 2}, 3, ["a"]),  # the survivor has the newest data, and must be part of the first majority
        ({"a": 1, "b": 2}, 5, []),
        ({"a": 1, "b": 2}, 2, []),
    ],
)
def test_the_members_with_the_newest_backups_form_the_first_majority(times, replicas, waiting):
    assert held_back(times, replicas) == waiting


def snapshot(name, at, *tags):
    return Snapshot(id=name, time=datetime.fromtimestamp(at, UTC), tags=tags)


def test_retention_keeps_the_newest_backups_whatever_their_age():
    snapshots = [snapshot(str(at), at, "backup") for at in (3, 1, 2, 1000)]
    assert expired(snapshots, snapshots[-1].point, 10) == ["1"]


def test_a_bundle_expires_with_the_last_backup_that_needs_it():
    snapshots = [snapshot(name, 0, "bundle", f"bundle-{name}") for name in ("base", "old", "new", "abandoned")]
    snapshots += [snapshot("1", 1, "backup", "bundle-base", "bundle-old")]
    snapshots += [snapshot(str(at), at, "backup", "bundle-base", "bundle-new") for at in (2, 3, 1000)]
    assert expired(snapshots, snapshots[-1].point, 10) == ["1", "old", "abandoned"]
    assert expired(snapshots, snapshots[-1].point, 1000) == ["abandoned"]
    assert expired(snapshots, snapshots[-1].point, 0) == []


def test_a_failed_run_leaves_one_warm_up_and_none_of_its_backups():
    snapshots = [snapshot("good", 1, "backup", "run-1"), snapshot("earlier", 2, "warm-up", "run-2")]
    snapshots += [snapshot("first pass", 3, "warm-up", "run-3"), snapshot("partial", 4, "backup", "run-3")]
    assert abandoned(snapshots, "run-3") == ["partial", "earlier"]


def test_a_provisional_snapshot_counts_only_with_its_confirmation():
    snapshots = [snapshot("of an older release", 1, "backup", "run-1")]
    for at in (2, 3, 4, 5):
        snapshots += [snapshot(f"files {at}", at, "backup", "provisional", f"run-{at}")]
        snapshots += [snapshot(f"confirmation {at}", at, "confirmation", f"run-{at}")]
    snapshots += [snapshot(f"partial {at}", at, "backup", "provisional", f"run-{at}") for at in (6, 995, 996, 997)]
    backups = complete_backups(snapshots)
    assert [one.id for one in backups] == ["of an older release", "files 2", "files 3", "files 4", "files 5"]
    assert expired(snapshots, BackupPoint(id="", created_at=1000), 10) == [
        *("of an older release", "files 2", "partial 6", "confirmation 2")
    ]


def test_retention_counts_from_the_latest_backup_and_spares_the_snapshots_of_users():
    latest = snapshot("latest", 100, "backup")
    snapshots = [snapshot("own", 1), snapshot("old", 89, "backup"), snapshot("kept", 90, "backup")]
    snapshots += [
        snapshot("a", 91, "backup"),
        snapshot("b", 92, "backup"),
        snapshot("first pass", 99, "warm-up", "run-1"),
        latest,
    ]
    assert expired(snapshots, latest.point, 10) == ["old", "first pass"]
    assert expired(snapshots, latest.point, 0) == []


@pytest.mark.parametrize(
    ("line", "exit_code", "text", "is_fatal"),
    [
        ("Save(<data/1>) returned error, retrying after 1s: write: no space left on device", None, "free some", True),
        ("Stat(<config/>) returned error, retrying after 1s: x509: unknown authority", None, "--ca-file", False),
        ('{"message_type":"exit_error","code":11,"message":"locked by PID 1"}', 11, "30 minutes", False),
        ('{"message_type":"error","error":{"message":"read a: input/output error"}}', 3, "a: input/output", False),
        ("Load(<data/1>) returned error, retrying after 1m2.5s: connection refused", None, "is running", True),
        ("Load(<data/1>) returned error, retrying after 950ms: connection refused", None, "is running", False),
        ("Fatal: write /restic/restic-temp-pack-1: no space left on device", 1, "space on the node", True),
        ('{"message_type":"error","error":{"message":"open a: permission denied"}}', 3, "check that file", False),
        ("", -9, "restic ended with status -9", False),
    ],
)
def test_failures_of_restic_have_a_cause_and_a_fix(line, exit_code, text, is_fatal):
    output = ErrorOutput()
    output.add(line)
    error = output.to_error("/mnt/a", exit_code)
    assert (text in error.message, error.code, output.is_fatal) == (True, Code.FAILED_PRECONDITION, is_fatal)


@pytest.mark.parametrize(
    ("causes", "has_succeeded"),
    [
        (["open quota: no such file or directory", "file b changed type, refusing to archive"], True),
        (["read c: input/output error", "open a: no such file or directory"], False),
        ([], False),
    ],
)
def test_a_backup_may_lack_only_files_that_have_vanished(causes, has_succeeded):
    output = ErrorOutput()
    for cause in causes:
        output.add(f'{{"message_type":"error","error":{{"message":"{cause}"}}}}')
    assert (output.has_succeeded(3), output.has_succeeded(1), output.is_fatal) == (has_succeeded, False, False)


def test_a_missing_pack_is_reported_instead_of_the_errors_that_follow_from_it():
    output = ErrorOutput()
    output.add("Load(<data/c026e139e9>, 245, 1568) failed: The specified key does not exist.")
    for number in range(100):
        output.add(f"lchown /restore/{number}: no such file or directory")
    assert "does not exist; the repository is damaged" in output.to_error("/mnt/a", 1).message
