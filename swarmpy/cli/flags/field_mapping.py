"""Mapping from spec fields to command-line flags, so that validation errors name what the user typed."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Final

from swarmpy.errors import InvalidSpecError, Problem
from swarmpy.model.spec.fields import fields_by_path

_PATH_SEGMENT: Final = re.compile(r"(?P<name>[a-z_]+)|\[(?:\d+|'(?P<item>[^']*)')\]")
_BROAD_FIELDS: Final = ("task", "task.container")
"""Field paths that so many flags set that no single flag can be named. Error messages omit these paths."""

_FLAGS_BY_FIELD: Final = {
    "ports": "publish",
    "limits.nano_cpus": "cpus",
    "limits.memory_bytes": "memory",
    "limits.pids": "pids-limit",
    "hosts": "add-host",
    "groups": "group-add",
    "stop_grace_period_s": "stop-timeout",
    "options": "opt",
    "aux_addresses": "aux-address",
    "heartbeat_period_s": "dispatcher-heartbeat",
    "node_cert_expiry_s": "cert-expiry",
    "keep_old_snapshots": "max-snapshots",
    "remove_dead_managers_after_s": "remove-dead-managers",
    "default_addr_mask": "default-addr-pool-mask-length",
    "edge.http_port": "route-http-port",
    "edge.https_port": "route-https-port",
    "edge.constraints": "route-constraint",
    "edge.trusted_proxies": "route-trusted-proxy",
    "proxy_protocol.sources": "route-proxy-protocol-from",
    "proxy_protocol.http_port": "route-proxy-protocol-http-port",
    "proxy_protocol.https_port": "route-proxy-protocol-https-port",
    "edge.acme_ca_pem": "acme-ca-file",
}
"""The flag for each container, network or cluster field whose flag has a different name.

A key is the last one or two components of the field's path.
"""


def replace_fields_with_flags(error: InvalidSpecError, flags: Collection[str]) -> InvalidSpecError:
    """Return the error with flag names in place of field paths. Fields without a matching flag are left as is."""

    def name(path: str) -> str:
        if path in _BROAD_FIELDS:
            return ""
        # Do not blame --entrypoint for a missing command: the user has usually left out the positional arguments.
        flag = "" if path == "task.container.command" else flag_for_field(path, flags)
        return f"--{flag}" if flag else path

    return InvalidSpecError(Problem(name(path), message) for path, message in error.problems)


def flag_for_field(field: str, flags: Collection[str]) -> str:
    """Return the flag that sets a field, without dashes: `log-opt tag` for `task.log_driver.options['tag']`.

    Args:
        flags: the command's flag names. Update commands have `mount-add` instead of `mount`.
    """
    names: list[str] = []
    item = ""
    for segment in _PATH_SEGMENT.finditer(field):
        # Stop at a list index or a map key, because one flag sets all the fields of such an item.
        if not segment["name"]:
            item = f" {segment['item']}" if segment["item"] else ""
            break
        names.append(segment["name"])
    for flag in _candidate_flags(names):
        for known in (flag, f"{flag}-add"):
            if known in flags:
                return known + item
    return ""


def _candidate_flags(names: list[str]) -> Iterator[str]:
    """Yield the flags that may set the field whose path components are `names`, most likely first.

    The flag that the table of service fields lists comes first. Flags guessed from the end of the path follow.
    """
    for prefix in ("", "task.", "task.container."):  # the paths of a standalone container have no prefix
        if field := fields_by_path().get(prefix + ".".join(names)):
            yield field.flag.removeprefix("--").partition(" ")[0]
    for end in (names[-2:], names[-1:]):
        yield _FLAGS_BY_FIELD.get(".".join(end), "")
        flag = "-".join(end).replace("_", "-").removesuffix("-s")
        yield from (flag, flag.removesuffix("s"))
