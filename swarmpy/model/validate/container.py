"""Validation of a container spec: command, environment, user, stop settings, checks, and secret and config files."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem
from swarmpy.linux.signals import parse_signal
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.kernel import ULIMITS
from swarmpy.model.spec.payloads import archives, mounted_files
from swarmpy.model.spec.secret_variables import MAX_ENTRY_BYTES, variable_name
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, Healthcheck, PortSpec, Ulimit
from swarmpy.model.states import Runtime
from swarmpy.model.storage.sent_directories import merged_volumes
from swarmpy.model.validate.checks import (
    check_at_least,
    check_duration,
    check_labels,
    check_no_nul,
    unsupported_problem,
)
from swarmpy.model.validate.isolation import check_isolation
from swarmpy.model.validate.privileges import check_privileges
from swarmpy.util.units import is_whole_number

_CONTAINERS_ONLY: Final = (
    ("hostname", "a custom host name is"),
    ("tty", "a terminal is"),
    ("open_stdin", "an open stdin is"),
    ("init", "an init process is"),
    ("read_only", "a read-only root is"),
    ("hosts", "extra hosts are"),
    ("dns", "DNS servers are"),
    ("dns_search", "DNS search domains are"),
    ("dns_options", "DNS options are"),
    ("mounts", "mounts are"),
    ("cap_add", "added capabilities are"),
    ("cap_drop", "dropped capabilities are"),
    ("sysctls", "sysctls are"),
    ("isolation", "devices, privileges and security options are"),
)
_DEFAULT_SPEC: Final = ContainerSpec()
_USER: Final = re.compile(r"(?:[a-zA-Z_][a-zA-Z0-9_.-]*\$?|\d{1,10})", re.ASCII)

_HEALTH_FORMS: Final = "CMD with a command, CMD-SHELL with one line, HTTP with :PORT/PATH, TCP with :PORT, or NONE"
_HTTP: Final = re.compile(r":(\d{1,5})(?:/[!-~]*)?", re.ASCII)
_TCP: Final = re.compile(r":(\d{1,5})", re.ASCII)

MAX_FILE_OWNER_ID: Final = 2**32 - 2
"""The largest valid uid or gid; 2**32 - 1 means none."""

MAX_FILE_MODE: Final = 2**32 - 1
"""The largest accepted file mode.

Any 32-bit value is accepted, because many clients send decimal 600 for octal 0600 and expect to read it back unchanged.
"""


def check_container(
    path: str, container: ContainerSpec, runtime: Runtime, ports: tuple[PortSpec, ...]
) -> Iterator[Problem]:
    """Check a container spec. Resource limits and reservations are checked separately."""
    yield from _check_program(path, container, runtime)
    yield from _check_environment(path, container)
    yield from check_labels(f"{path}.labels", container.labels)
    yield from _check_user(path, container)
    yield from _check_stop_settings(path, container)
    yield from _check_ulimits(path, container.ulimits)
    if not -1000 <= container.oom_score_adj <= 1000:
        yield Problem(f"{path}.oom_score_adj", f"{container.oom_score_adj} is out of range: use -1000 to 1000")
    for field in ("healthcheck", "readiness", "primary"):
        check = getattr(container, field)
        if check is not None:
            has_image = runtime is Runtime.CONTAINER
            may_inherit = has_image and field == "healthcheck"
            yield from check_health(f"{path}.{field}", check, ports, any_port=has_image, may_inherit=may_inherit)
    if runtime is Runtime.CONTAINER:
        yield from check_isolation(path, container)
        yield from check_privileges(path, container)
    elif archives(container):
        yield unsupported_problem(f"{path}.secrets", "uploaded files are")
    yield from check_files(path, container)
    for field, what in () if runtime is Runtime.CONTAINER else _CONTAINERS_ONLY:
        if getattr(container, field) != getattr(_DEFAULT_SPEC, field):
            yield unsupported_problem(f"{path}.{field}", what)


def _check_program(path: str, container: ContainerSpec, runtime: Runtime) -> Iterator[Problem]:
    if runtime is Runtime.CONTAINER:
        if not container.image:
            yield Problem(f"{path}.image", "is missing: specify the image to run")
    else:
        if container.image:
            yield Problem(f"{path}.image", f"a process has no image ({container.image!r}): specify only its command")
        if not (*container.command, *container.args, "")[0]:
            yield Problem(f"{path}.command", "is missing: specify the program to run and its arguments")
    for field in ("command", "args"):
        for number, argument in enumerate(getattr(container, field)):
            yield from _check_entry(f"{path}.{field}[{number}]", argument)
    if container.workdir:
        yield from check_no_nul(f"{path}.workdir", container.workdir)
        if not container.workdir.startswith("/"):
            yield Problem(f"{path}.workdir", f"{container.workdir!r} is not an absolute path: it must start with /")


def _check_environment(path: str, container: ContainerSpec) -> Iterator[Problem]:
    for number, pair in enumerate(container.env):
        at = f"{path}.env[{number}]"
        key = pair.partition("=")[0]
        if not key or any(c.isspace() for c in key):
            yield Problem(at, f"{pair!r} has an empty name or a name with spaces: write KEY=value")
        yield from _check_entry(at, pair)
    plain, taken = {pair.partition("=")[0] for pair in container.env}, set[str]()
    for number, reference in enumerate(container.secrets):
        at, name = f"{path}.secrets[{number}]", variable_name(reference)
        if not name:
            continue
        if name in plain:
            fix = f"keep one, or replace it by adding --env-rm {name} to an update"
            yield Problem(at, f"the variable {name} has both a value and the secret {reference.source}: {fix}")
        elif name in taken:
            yield Problem(at, f"the variable {name} is set from two secrets: remove one")
        if reference.archive_part:
            yield Problem(at, f"uploaded files cannot set the environment variable {name}: use a plain secret")
        taken.add(name)


def _check_entry(path: str, entry: str) -> Iterator[Problem]:
    yield from check_no_nul(path, entry)
    size_bytes = len(entry.encode("utf-8", "surrogatepass"))
    if size_bytes > MAX_ENTRY_BYTES:
        yield Problem(path, f"is {size_bytes} bytes, but the maximum is {MAX_ENTRY_BYTES}: put it into a file")


def _check_user(path: str, container: ContainerSpec) -> Iterator[Problem]:
    # Either part may be empty, as in `$UID:$GID` with a variable unset. The defaults are root and the user's group.
    if any(part and _USER.fullmatch(part) is None for part in container.user.split(":", 1)):
        yield Problem(f"{path}.user", f"{container.user!r} is not a user: write name, uid, name:group or uid:gid")
    for number, group in enumerate(container.groups):
        if _USER.fullmatch(group) is None:
            yield Problem(f"{path}.groups[{number}]", f"{group!r} is not a group: write its name or number")


def _check_stop_settings(path: str, container: ContainerSpec) -> Iterator[Problem]:
    if container.stop_signal and not parse_signal(container.stop_signal):
        yield Problem(
            f"{path}.stop_signal",
            f"{container.stop_signal!r} is not a signal: write a name such as SIGINT, or a number",
        )
    yield from check_duration(f"{path}.stop_grace_period_s", container.stop_grace_period_s)
    yield from check_duration(f"{path}.drain_timeout_s", container.drain_timeout_s)


def _check_ulimits(path: str, ulimits: tuple[Ulimit, ...]) -> Iterator[Problem]:
    seen: set[str] = set()
    for number, limit in enumerate(ulimits):
        at = f"{path}.ulimits[{number}]"
        if limit.name not in ULIMITS:
            yield Problem(at, f"{limit.name!r} is not a ulimit: use one of {', '.join(ULIMITS)}")
        if limit.name in seen:
            yield Problem(at, f"{limit.name} is set twice: remove one")
        seen.add(limit.name)
        if limit.soft < -1 or limit.hard < -1:
            yield Problem(at, f"{limit.name}={limit.soft}:{limit.hard} is below 0: use -1 for unlimited")
        elif limit.hard != -1 and not 0 <= limit.soft <= limit.hard:
            yield Problem(
                at, f"the soft limit {limit.soft} of {limit.name} is above the hard limit {limit.hard}: lower it"
            )


def check_health(
    path: str,
    check: Healthcheck,
    ports: tuple[PortSpec, ...],
    *,
    any_port: bool = False,
    may_inherit: bool = False,
) -> Iterator[Problem]:
    """Check the test's syntax and timing, and that its port is one of `ports` (unless `any_port`)."""
    match check.test:
        case ("NONE",):
            return
        case () if may_inherit:
            pass
        case ():
            yield Problem(f"{path}.test", f"is empty, so the other settings have no effect: use {_HEALTH_FORMS}")
        case ("CMD", program, *_) if program:
            pass
        case ("CMD-SHELL", line) if line.strip():
            pass
        case ("HTTP", address):
            yield from _check_probe_address(f"{path}.test", address, _HTTP, ":PORT/PATH", None if any_port else ports)
        case ("TCP", address):
            yield from _check_probe_address(f"{path}.test", address, _TCP, ":PORT", None if any_port else ports)
        case _:
            yield Problem(f"{path}.test", f"{list(check.test)} is not a valid test: use {_HEALTH_FORMS}")
    for word in check.test:
        yield from check_no_nul(f"{path}.test", word)
    yield from check_duration(f"{path}.interval_s", check.interval_s)
    yield from check_duration(f"{path}.timeout_s", check.timeout_s)
    yield from check_at_least(f"{path}.retries", check.retries, 0)
    yield from check_duration(f"{path}.start_period_s", check.start_period_s)
    yield from check_duration(f"{path}.start_interval_s", check.start_interval_s)


def _check_probe_address(
    path: str, address: str, form: re.Pattern[str], shape: str, ports: tuple[PortSpec, ...] | None
) -> Iterator[Problem]:
    match = form.fullmatch(address)
    if match is None:
        yield Problem(path, f"{address!r} is not of the form {shape}: name a target port of the service")
        return
    if ports is None:
        if not 0 < int(match[1]) < 65536:
            yield Problem(path, f"port {match[1]} is out of range: use 1 to 65535")
        return
    targets = sorted({port.target for port in ports if port.transport is Transport.TCP})
    if int(match[1]) not in targets:
        known = ", ".join(map(str, targets)) or "none"
        yield Problem(
            path,
            f"port {match[1]} is not a TCP target port of the service (it has {known}): publish it, or probe another "
            "port",
        )


def check_files(path: str, container: ContainerSpec) -> Iterator[Problem]:
    """Check the paths, owners and modes of secret and config files, and that their paths do not conflict."""
    for field in ("secrets", "configs"):
        for number, reference in enumerate(getattr(container, field)):
            at = f"{path}.{field}[{number}]"
            if field == "configs" and variable_name(reference):
                yield Problem(at, "a config cannot be an environment variable: use a secret, or set the value directly")
            yield from _check_file_reference(at, reference)
    mounts = {posixpath.normpath(mount.target) for mount in container.mounts}
    yield from _check_archives(path, container, mounts - merged_volumes(container).keys())
    mounts.update(archives(container))
    taken: dict[str, str] = {}
    for target, reference in mounted_files(container):
        if reference.archive_part:
            continue
        if target in mounts or target in taken:
            other = taken.get(target, "a mount")
            yield Problem(path, f"{reference.source} and {other} cannot both be at {target}: choose another target")
        taken[target] = reference.source
    # In this order a directory is followed directly by everything below it.
    above = None
    for target in sorted(taken, key=lambda path: path.split("/")):
        if above is not None and target.startswith(above.rstrip("/") + "/"):
            yield Problem(path, f"{taken[target]} cannot be at {target}: {above} is a file, {taken[above]}")
        else:
            above = target


def _check_archives(path: str, container: ContainerSpec, mounts: set[str]) -> Iterator[Problem]:
    if any(config.archive_part for config in container.configs):
        yield Problem(f"{path}.configs", "a config cannot be a part of an archive: use a secret")
    for target, parts in archives(container).items():
        if [part.archive_part for part in parts] != list(range(1, len(parts) + 1)):
            yield Problem(path, f"the uploaded files at {target} are incomplete: deploy the stack again")
        if target in mounts or target == "/":
            yield Problem(path, f"uploaded files and a mount cannot both be at {target}: choose another target")


def _check_file_reference(path: str, reference: FileReference) -> Iterator[Problem]:
    if not reference.source:
        yield Problem(path, "has no source: name the secret or config")
    yield from check_no_nul(path, reference.target)
    if not variable_name(reference) and (reference.target.endswith("/") or ".." in reference.target.split("/")):
        yield Problem(path, f"{reference.target!r} is not a file path: use one such as /etc/app.conf")
    for name, number in (("uid", reference.uid), ("gid", reference.gid)):
        if not (is_whole_number(number) and int(number) <= MAX_FILE_OWNER_ID):
            yield Problem(path, f"the {name} {number!r} is not a number from 0 to {MAX_FILE_OWNER_ID}")
    if not 0 <= reference.mode <= MAX_FILE_MODE:
        yield Problem(path, f"the mode {reference.mode:o} is out of range: use 0 to {MAX_FILE_MODE:o}")
