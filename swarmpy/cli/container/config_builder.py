"""Conversion of `swarmpy run` flags to a `ContainerConfig`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from swarmpy.cli.container.limits import with_limits
from swarmpy.cli.flags import health
from swarmpy.cli.flags.isolation import apply_isolation_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.model.networking import network
from swarmpy.model.spec.container import ContainerConfig, RestartRule
from swarmpy.model.spec.kernel import DOMAIN_NAME
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Healthcheck,
    Isolation,
    LogDriver,
    Mount,
    NetworkAttachment,
    Resources,
    TaskSpec,
)
from swarmpy.model.storage.volume import LOCAL
from swarmpy.parsing.bindings import parse_binding, parse_restart
from swarmpy.parsing.gpus import parse_gpus, with_gpus
from swarmpy.parsing.mounts import parse_mount, parse_tmpfs, parse_volume, with_driver
from swarmpy.parsing.networks import parse_links, parse_network
from swarmpy.parsing.pairs import merge_env, normalize_host_entry, parse_env, parse_labels, read_env_file
from swarmpy.parsing.ulimits import parse_ulimit

S = TypeVar("S", bound=msgspec.Struct)


def build_container_config(
    flags: FlagValues, image: str, command: tuple[str, ...], *, environ: Mapping[str, str], here: Path
) -> ContainerConfig:
    """Build a `ContainerConfig` from the command-line flags.

    Args:
        environ: supplies the value for `-e KEY` without a value.
        here: the base directory for relative mount paths.
    """
    container = _build_container_spec(flags, image, command, environ, here)
    if (gpus := flags.parse("gpus", parse_gpus)) is not None:
        container = with_gpus(container, gpus)
    interactive = flags.enabled("interactive")
    attached = not flags.enabled("detach")
    exposed = flags.items("expose") if flags.enabled("publish-all") else ()
    config = ContainerConfig(
        task=TaskSpec(
            container=container,
            limits=_replace_non_empty(
                Resources(),
                nano_cpus=flags.nano_cpus("cpus"),
                memory_bytes=flags.memory_bytes("memory"),
                pids=None if (pids := flags.number("pids-limit", lowest=-1)) is None else max(pids, 0),
            ),
            networks=_parse_networks(flags),
            log_driver=LogDriver(name=flags.text("log-driver") or "", options=_parse_pairs(flags, "log-opt")),
        ),
        ports=tuple(chain(*flags.parse_items("publish", parse_binding), *map(parse_binding, exposed))),
        publish_all=flags.enabled("publish-all"),
        restart=flags.parse("restart", parse_restart) or RestartRule(),
        auto_remove=flags.enabled("rm"),
        volumes_from=tuple(flags.items("volumes-from")),
        declared_volumes=tuple(text for text in flags.items("volume") if ":" not in text),
        volume_driver=_volume_driver(flags),
        open_stdin=interactive,
        stdin_once=interactive and attached,
    )
    return with_limits(config, flags)


def _replace_non_empty(struct: S, **values: Any) -> S:
    """Return a copy of `struct` with the given fields replaced, ignoring None and empty values."""
    return msgspec.structs.replace(struct, **{k: v for k, v in values.items() if v not in (None, (), {}, "")})


def _build_container_spec(
    flags: FlagValues, image: str, command: tuple[str, ...], environ: Mapping[str, str], base_dir: Path
) -> ContainerSpec:
    entrypoint = flags.text("entrypoint")
    files = [entry for file in flags.items("env-file") for entry in read_env_file(Path(file))]
    return _replace_non_empty(
        ContainerSpec(image=image),
        command=() if entrypoint is None else (entrypoint,),
        args=command,
        env=merge_env(parse_env(files, environ), parse_env(flags.items("env"), environ, keep_unset=True)),
        workdir=flags.text("workdir"),
        user=flags.text("user"),
        groups=flags.items("group-add"),
        hostname=flags.text("hostname"),
        labels={**_read_label_files(flags), **_parse_pairs(flags, "label")},
        tty=flags.enabled("tty"),
        init=flags.enabled("init"),
        read_only=flags.enabled("read-only"),
        stop_signal=flags.text("stop-signal"),
        drain_timeout_s=0.0,  # standalone containers stop without draining connections
        stop_grace_period_s=None if (number := flags.number("stop-timeout", lowest=-1)) is None else float(number),
        healthcheck=_parse_healthcheck(flags),
        hosts=tuple(map(normalize_host_entry, flags.items("add-host"))),
        dns=flags.items("dns"),
        dns_search=flags.items("dns-search"),
        dns_options=flags.items("dns-option"),
        mounts=_parse_mounts(flags, base_dir),
        cap_add=flags.items("cap-add"),
        cap_drop=flags.items("cap-drop"),
        sysctls={
            **({DOMAIN_NAME: domain} if (domain := flags.text("domainname")) else {}),
            **_parse_pairs(flags, "sysctl"),
        },
        ulimits=flags.parse_items("ulimit", parse_ulimit),
        oom_score_adj=flags.number("oom-score-adj", lowest=-1000, highest=1000),
        isolation=apply_isolation_flags(Isolation(), flags),
    )


def _parse_pairs(flags: FlagValues, name: str) -> dict[str, str]:
    found: dict[str, str] = {}
    for pair in flags.parse_items(name, lambda text: parse_labels((text,))):
        found.update(pair)
    return found


def _read_label_files(flags: FlagValues) -> dict[str, str]:
    return parse_labels(entry for file in flags.items("label-file") for entry in read_env_file(Path(file)))


def _volume_driver(flags: FlagValues) -> str:
    driver_name = flags.text("volume-driver") or LOCAL
    return "" if driver_name == LOCAL else driver_name


def _parse_mounts(flags: FlagValues, base_dir: Path) -> tuple[Mount, ...]:
    driver = _volume_driver(flags)
    mounts = (
        *(
            with_driver(mount, driver)
            for mount in flags.parse_items("volume", lambda text: parse_volume(text, base_dir))
        ),
        *flags.parse_items("mount", lambda text: parse_mount(text, base_dir)),
        *flags.parse_items("tmpfs", parse_tmpfs),
    )
    duplicate = _first_duplicate(mount.target for mount in mounts)
    if duplicate:
        raise usage_error(f"duplicate mount point: {duplicate}")
    return mounts


def _first_duplicate(targets: Iterable[str]) -> str:
    seen: set[str] = set()
    for target in targets:
        if target in seen:
            return target
        seen.add(target)
    return ""


def _parse_networks(flags: FlagValues) -> tuple[NetworkAttachment, ...]:
    attachments = flags.parse_items("network", parse_network)
    aliases, links = flags.items("network-alias"), parse_links(flags.items("link"))
    address, mac = flags.text("ip") or "", flags.text("mac-address") or ""
    if attachments in ((), (NetworkAttachment(target="default"),), (NetworkAttachment(target=network.BRIDGE),)):
        for flag, value in (("network-alias", aliases), ("ip", address), ("mac-address", mac), ("link", links)):
            if value:
                raise usage_error(
                    f"--{flag} requires --network: the default bridge has no name resolution and assigns addresses "
                    "automatically"
                )
        return ()
    found = [
        attachment
        if network.is_network_mode(attachment.target)
        else msgspec.structs.replace(attachment, aliases=tuple(dict.fromkeys((*attachment.aliases, *aliases))))
        for attachment in attachments
    ]
    # --ip, --mac-address and --link apply to the first network.
    first = found[0]
    found[0] = msgspec.structs.replace(
        first, address=first.address or address, mac_address=first.mac_address or mac, links=links
    )
    return tuple(found)


def _parse_healthcheck(flags: FlagValues) -> Healthcheck | None:
    if flags.enabled("no-healthcheck"):
        if flags.any("health-cmd", *health.TIMING_NAMES):
            raise usage_error("--no-healthcheck conflicts with the --health-* flags")
        return Healthcheck(test=("NONE",))
    if not flags.any("health-cmd", *health.TIMING_NAMES):
        return None
    from swarmpy.cli.flags.plain_fields import with_plain_flags  # most containers start without the table of fields

    command = flags.text("health-cmd")
    return with_plain_flags(Healthcheck(test=("CMD-SHELL", command) if command else ()), flags, "health")
