"""Real servers for backup targets, on loopback: MinIO for S3, rclone for restic's REST protocol, and OpenSSH."""

from __future__ import annotations

import os
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from scripts.cluster import blocking_until
from scripts.cluster.node import NodeLocation
from swarmpy.model.storage.backup_target import TargetAccess, TargetCredentials
from swarmpy.security.recovery_key import new_recovery_key
from swarmpy.util.addresses import Address
from swarmpy.worker.machine.namespace import open_in
from tests.support.ports import free_port
from tests.support.sshd import Laptop, SshServer

LOGIN = TargetCredentials(username="backups", password="correct horse")


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def new_target(url: str, credentials: TargetCredentials = LOGIN) -> TargetAccess:
    return TargetAccess(url=url, credentials=credentials, recovery_key=new_recovery_key(os.urandom))


@contextmanager
def s3_server(directory: Path, host: NodeLocation | None = None) -> Iterator[TargetAccess]:
    """Serve a bucket, on loopback or on a simulated host. With the files of `write_certificates`, it uses TLS."""
    address, certificates = str(Address(host.address, 9000)) if host else free_address(), directory / "certificates"
    (directory / "s3/bucket").mkdir(parents=True, exist_ok=True)
    variables = {"MINIO_ROOT_USER": LOGIN.username, "MINIO_ROOT_PASSWORD": LOGIN.password}
    variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CI_CD": "1"}
    command = ("minio", "server", "--quiet", "--certs-dir", str(certificates), "--address", address, f"{directory}/s3")
    ca = (certificates / "ca.crt").read_text() if (certificates / "ca.crt").exists() else ""
    health_url = f"{'https' if ca else 'http'}://{address}/minio/health/cluster"
    with _serving(command, directory, variables, health_url, host, ca):
        yield new_target(f"{'s3' if ca else 's3+http'}://{address}/bucket/prod", replace(LOGIN, ca_certificate=ca))


def write_certificates(directory: Path, ip: str = "127.0.0.1") -> None:
    """Give the S3 server of a directory a certificate from a private CA."""
    (certificates := directory / "certificates").mkdir()
    request = ("openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")
    for options in (
        "-subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign",
        f"-subj /CN=s3 -keyout private.key -out public.crt -CAkey ca.key -CA ca.crt -addext subjectAltName=IP:{ip}"
        " -addext basicConstraints=critical,CA:FALSE",  # the default is a CA, which strict verification refuses
    ):
        subprocess.run([*request, *options.split()], cwd=certificates, check=True, capture_output=True)


def append_only_rest_server(directory: Path) -> AbstractContextManager[TargetAccess]:
    return rest_server(directory, "--append-only")


@contextmanager
def rest_server(directory: Path, *options: str) -> Iterator[TargetAccess]:
    """Serve a target whose files are in `directory/rest/prod`."""
    address = free_address()
    login = ("--user", LOGIN.username, "--pass", LOGIN.password)
    command = ("rclone", "serve", "restic", *options, "--addr", address, *login, str(directory / "rest"))
    with _serving(command, directory, {}, f"http://{address}/"):
        yield new_target(f"rest+http://{address}/prod")


@contextmanager
def sftp_server(directory: Path) -> Iterator[tuple[TargetAccess, SshServer]]:
    laptop = Laptop(directory / "laptop")
    server = SshServer(directory / "sshd", laptop, {})
    with (server.directory / "config").open("a") as config:
        config.write("Subsystem sftp internal-sftp\n")
    host_key = " ".join((server.directory / "host_key.pub").read_text().split()[:2])
    credentials = TargetCredentials(ssh_key=(laptop.directory / "key").read_text(), ssh_host_keys=(host_key,))
    server.start()
    try:
        yield new_target(f"sftp://{server.host}{directory}/sftp", credentials), server
    finally:
        server.stop()


@contextmanager
def _serving(
    command: Sequence[str],
    home: Path,
    variables: Mapping[str, str],
    health_url: str,
    host: NodeLocation | None = None,
    ca: str = "",
) -> Iterator[None]:
    command = (*(host.nsenter if host else ()), *command)
    responds = partial(open_in, host.netns if host else None, lambda: _responds(health_url, ca))
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), **variables}
    with (
        (home / "server.log").open("wb") as log,
        subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process,
    ):
        try:
            blocking_until(responds, what=f"{health_url} responds (see {log.name})")
            yield
        finally:
            process.kill()


def _responds(url: str, ca: str) -> bool:
    tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata=ca) if ca else None)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(url, timeout=5):
            return True
    except urllib.error.HTTPError as error:
        error.close()
        return error.code == 401
    except OSError:
        return False
