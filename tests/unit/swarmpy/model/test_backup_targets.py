"""Backup targets as users write them: URLs from other tools, pasted credentials, and the errors that follow."""

import pytest

from swarmpy.backup.restic.errors import ErrorOutput
from swarmpy.backup.restic.process import restic_location
from swarmpy.cli.backup.credentials import CREDENTIAL_FLAGS, read_credentials
from swarmpy.cli.flags.values import FlagValues
from swarmpy.errors import SwarmError
from swarmpy.model.storage.backup_target import TargetCredentials, target_kind

NO_FILES = {"ssh_key": None, "ca_cert": None, "ssh_host_key": None}


@pytest.mark.parametrize(
    ("url", "location"),
    [
        ("sftp://me@host:23/~/backups/swarm", "sftp://me@host:23/backups/swarm"),
        ("sftp://me@corp.example@host/srv/~/swarm", "sftp://me@corp.example@host//srv/~/swarm"),
    ],
)
def test_sftp_with_a_home_directory_or_a_domain_account(url, location):
    assert restic_location(url) == location


def test_an_empty_bucket_name_is_refused():
    with pytest.raises(SwarmError, match="names no bucket"):
        target_kind("s3://host//bucket")


def test_whitespace_around_credentials_is_dropped():
    environ = {"AWS_ACCESS_KEY_ID": "id\r", "AWS_SECRET_ACCESS_KEY": " a b\n", "AWS_DEFAULT_REGION": "fr-par\r"}
    credentials = read_credentials("s3://host/a", FlagValues(NO_FILES, CREDENTIAL_FLAGS), environ)
    assert credentials == TargetCredentials(username="id", password="a b", region="fr-par")


def test_an_ssh_key_may_have_windows_line_endings(tmp_path):
    (tmp_path / "key").write_bytes(b"first\r\nsecond\r\n")
    flags = FlagValues(NO_FILES | {"ssh_key": str(tmp_path / "key")}, CREDENTIAL_FLAGS)
    assert read_credentials("sftp://me@host/a", flags, {}).ssh_key == "first\nsecond\n"


def output_of(*lines):
    output = ErrorOutput()
    for line in lines:
        output.add(line)
    return output


@pytest.mark.parametrize(
    ("cause", "fix"),
    [
        ("Stat: The authorization header is malformed; the region is wrong; expecting 'fr-par'.", "AWS_DEFAULT_REGION"),
        ("Stat: http: server gave HTTP response to HTTPS client", "s3+http://"),
        ("Stat: dial tcp: lookup my-bucket: no such host", "s3://HOST/BUCKET"),
        ("me@host: Permission denied (publickey).", "without a passphrase"),
        ("unable to start the sftp session, error: unexpected EOF", "is running, its credentials, and --ssh-host-key"),
    ],
)
def test_a_wrong_setting_is_named(cause, fix):
    assert fix in output_of(cause).to_error("target", 1).message


def test_a_repeated_cause_is_reported_once():
    assert output_of("odd", "odd").to_error("target", 1).message == "target: odd"
