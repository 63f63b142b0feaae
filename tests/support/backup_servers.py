"""Real servers for backup targets, on loopback: MinIO for S3, rclone for restic's REST protocol, and OpenSSH."""

from __future__ import annotations

import os
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from scripts.cluster import blocking_until
from swarmpy.model.backup_target import TargetAccess, TargetCredentials
from swarmpy.security.recovery_key import new_recovery_key
from tests.support.sshd import Laptop, SshServer

LOGIN = TargetCredentials(username="backups", password="correct horse")


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def new_target(url: str, credentials: TargetCredentials = LOGIN) -> TargetAccess:
    return TargetAccess(url=url, credentials=credentials, recovery_key=new_recovery_key(os.urandom))


@contextmanager
def s3_server(directory: Path) -> Iterator[TargetAccess]:
    address = free_address()
    (directory / "s3/bucket").mkdir(parents=True)
    variables = {"MINIO_ROOT_USER": LOGIN.username, "MINIO_ROOT_PASSWORD": LOGIN.password}
    variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CI_CD": "1"}
    command = ("minio", "server", "--quiet", "--address", address, str(directory / "s3"))
    with _serving(command, directory, variables, f"http://{address}/minio/health/cluster"):
        yield new_target(f"s3+http://{address}/bucket/prod")


@contextmanager
def append_only_rest_server(directory: Path) -> Iterator[TargetAccess]:
    address = free_address()
    login = ("--user", LOGIN.username, "--pass", LOGIN.password)
    command = ("rclone", "serve", "restic", "--append-only", "--addr", address, *login, str(directory / "rest"))
    with _serving(command, directory, {}, f"http://{address}/"):
        yield new_target(f"rest+http://{address}/prod")


@contextmanager
def sftp_server(directory: Path) -> Iterator[TargetAccess]:
    laptop = Laptop(directory / "laptop")
    server = SshServer(directory / "sshd", laptop, {})
    with (server.directory / "config").open("a") as config:
        config.write("Subsystem sftp internal-sftp\n")
    host_key = " ".join((server.directory / "host_key.pub").read_text().split()[:2])
    credentials = TargetCredentials(ssh_key=(laptop.directory / "key").read_text(), ssh_host_keys=(host_key,))
    server.start()
    try:
        yield new_target(f"sftp://{server.host}{directory}/sftp", credentials)
    finally:
        server.stop()


@contextmanager
def _serving(command: Sequence[str], home: Path, variables: Mapping[str, str], health_url: str) -> Iterator[None]:
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), **variables}
    with (
        (home / "server.log").open("wb") as log,
        subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process,
    ):
        try:
            blocking_until(lambda: _responds(health_url), what=f"{command[0]} serves (see {log.name})")
            yield
        finally:
            process.kill()


def _responds(url: str) -> bool:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=5):
            return True
    except urllib.error.HTTPError as error:
        error.close()
        return error.code == 401
    except OSError:
        return False
