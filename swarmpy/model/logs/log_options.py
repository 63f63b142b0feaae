"""Log drivers and their options, under Docker's names. Validated before storage and parsed on the nodes.

Each parser takes an option's text and returns its value, or raises ValueError with a message that continues a sentence
starting with the option's name.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.model.logs.log_attributes import check_tag
from swarmpy.model.logs.receivers import (
    TCP,
    UDP,
    parse_fluentd_address,
    parse_gelf_address,
    parse_loki_labels,
    parse_loki_url,
    parse_syslog_address,
)
from swarmpy.model.spec.pattern import parse_pattern
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.util import units

REMOTE_DRIVERS: Final = ("syslog", "gelf", "fluentd", "loki")
"""Drivers that send logs to a remote receiver."""
FACILITIES: Final = (
    *("kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp"),
    *("", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"),
)
SYSLOG_FORMATS: Final = ("rfc3164", "rfc5424", "rfc5424micro")
_SIZE: Final = re.compile(r"\d+[bkmg]?b?", re.ASCII | re.IGNORECASE)
MIN_FILE_BYTES: Final = 32 * 1024
_BOOLEANS: Final = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}


def parse_size(text: str) -> int:
    """Parse a size such as `10m` into bytes."""
    if _SIZE.fullmatch(text) is None or (found := units.parse_memory_bytes(text)) <= 0:
        raise ValueError(f"{text!r} is not a size: use a value such as 1m")
    return found


def parse_file_size(text: str) -> int:
    if _SIZE.fullmatch(text) is None or (found := units.parse_memory_bytes(text)) < MIN_FILE_BYTES:
        raise ValueError(f"{text!r} is not a size of at least 32k: use a value such as 10m")
    return found


def parse_file_count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise ValueError(f"{text!r} is not a number of files: use 1 or more")
    return int(text)


def parse_count(text: str) -> int:
    if not text.isdecimal():
        raise ValueError(f"{text!r} is not a non-negative integer")
    return int(text)


def parse_bool(text: str) -> bool:
    if (found := _BOOLEANS.get(text.lower())) is None:
        raise ValueError(f"{text!r} is neither true nor false")
    return found


def parse_seconds(text: str) -> float:
    try:
        return units.parse_duration_s(text)
    except SwarmError as error:
        raise ValueError(f"{text!r} is not a duration: use a value such as 1s") from error


def parse_facility(text: str) -> int:
    """Parse a syslog facility, given by name or number, into its number."""
    if text and text in FACILITIES:
        return FACILITIES.index(text)
    if not text.isdecimal() or int(text) >= len(FACILITIES):
        raise ValueError(f"{text!r} is not a facility: use one of {', '.join(filter(None, FACILITIES))}")
    return int(text)


def parse_compression_level(text: str) -> int:
    if text not in ("-1", *map(str, range(10))):
        raise ValueError(f"{text!r} is not a compression level from -1 to 9")
    return int(text)


def one_of(*choices: str) -> Callable[[str], str]:
    def read(text: str) -> str:
        if text not in choices:
            raise ValueError(f"{text!r} is not one of {', '.join(choices)}")
        return text

    return read


_IGNORED_OPTIONS: Final[Mapping[str, tuple[Callable[[str], bool], str]]] = {
    "compress": (lambda text: True, "log files are not compressed"),
    # These values are the defaults. They are dropped, so that spelling them out does not change a spec.
    "mode": (lambda text: text == "blocking", ""),
    "fluentd-async": (lambda text: text.lower() in ("false", "f", "0"), ""),
    "fluentd-async-connect": (lambda text: text.lower() in ("false", "f", "0"), ""),
    **dict.fromkeys(
        (
            *("fluentd-async-reconnect-interval", "fluentd-read-timeout", "fluentd-write-timeout", "fluentd-log-level"),
            *("loki-batch-wait", "loki-min-backoff", "loki-max-backoff", "loki-timeout"),
        ),
        (lambda text: True, ""),  # these only tune the timing of delivery
    ),
    **dict.fromkeys(
        ("loki-pipeline-stages", "loki-pipeline-stage-file", "loki-relabel-config"),
        (lambda text: True, "lines are sent unchanged, with the labels from loki-external-labels"),
    ),
    "loki-proxy-url": (lambda text: True, "nodes connect to Loki directly"),
    "keep-file": (lambda text: True, "the log is removed with its container"),
}
"""Docker's log options that swarmpy ignores, each with a test for the ignored values and a reason for the user."""


def drop_ignored_options(options: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return the log options that take effect, and a warning by option name for those dropped or adjusted."""
    kept, warnings = {}, {}
    for option, text in options.items():
        is_ignored, reason = _IGNORED_OPTIONS.get(option, (None, ""))
        if is_ignored is not None and is_ignored(text):
            if reason:
                warnings[option] = f"is ignored: {reason}"
            continue
        kept[option] = text
        if option == "max-size" and _is_below_min_size(text):
            kept[option] = f"{MIN_FILE_BYTES // 1024}k"
            warnings[option] = f"is raised to {kept[option]}, the minimum log file size"
    return kept, warnings


def _is_below_min_size(text: str) -> bool:
    try:
        return 0 < parse_size(text) < MIN_FILE_BYTES
    except ValueError:
        return False


OptionParsers = Mapping[str, Callable[[str], object]]
_SHARED: Final[OptionParsers] = {
    "tag": check_tag,
    "labels": str,
    "labels-regex": parse_pattern,
    "env": str,
    "env-regex": parse_pattern,
    "mode": one_of("blocking", "non-blocking"),
    "max-buffer-size": parse_size,
}
_FILE: Final[OptionParsers] = {"max-size": parse_file_size, "max-file": parse_file_count}
_CACHE: Final[OptionParsers] = {
    "cache-disabled": parse_bool,
    "cache-max-size": parse_file_size,
    "cache-max-file": parse_file_count,
}
_OPTIONS: Final[Mapping[str, OptionParsers]] = {
    "json-file": {**_FILE, **_SHARED},
    "local": {**_FILE, **_SHARED},
    "journald": {**_FILE, **_SHARED},
    "none": {},
    "syslog": {
        "syslog-address": parse_syslog_address,
        "syslog-facility": parse_facility,
        "syslog-format": one_of(*SYSLOG_FORMATS),
        "syslog-tls-ca-cert": str,
        "syslog-tls-cert": str,
        "syslog-tls-key": str,
        "syslog-tls-skip-verify": parse_bool,
        **_SHARED,
        **_CACHE,
    },
    "gelf": {
        "gelf-address": parse_gelf_address,
        "gelf-compression-type": one_of("gzip", "zlib", "none"),
        "gelf-compression-level": parse_compression_level,
        "gelf-tcp-max-reconnect": parse_count,
        "gelf-tcp-reconnect-delay": parse_count,
        **_SHARED,
        **_CACHE,
    },
    "fluentd": {
        "fluentd-address": parse_fluentd_address,
        "fluentd-async": parse_bool,
        "fluentd-async-connect": parse_bool,
        "fluentd-buffer-limit": parse_size,
        "fluentd-max-retries": parse_count,
        "fluentd-request-ack": parse_bool,
        "fluentd-retry-wait": parse_seconds,
        "fluentd-sub-second-precision": parse_bool,
        **_SHARED,
        **_CACHE,
    },
    "loki": {
        "loki-url": parse_loki_url,
        "loki-external-labels": parse_loki_labels,
        "loki-tenant-id": str,
        "loki-batch-size": parse_count,
        "loki-retries": parse_count,
        "loki-tls-ca-file": str,
        "loki-tls-cert-file": str,
        "loki-tls-key-file": str,
        "loki-tls-insecure-skip-verify": parse_bool,
        "no-file": parse_bool,
        **_FILE,
        **_SHARED,
    },
}
DRIVERS: Final = tuple(_OPTIONS)


def has_local_copy(driver: LogDriver) -> bool:
    """Return whether the node keeps a local copy of the logs that can be read back. The driver must be valid."""
    options = driver.options
    return driver.name != "none" and not parse_bool(options.get("cache-disabled") or options.get("no-file") or "false")


def find_problems(driver: LogDriver) -> Iterator[tuple[str, str]]:
    """Yield (option, message) for each problem of a known driver. An empty option refers to the options as a whole."""
    name = driver.name or "json-file"
    parsers = _OPTIONS[name]
    if name == "none":
        if driver.options:
            yield "", "have no effect with the log driver none: remove them, or use another driver"
        return
    for option, text in sorted(driver.options.items()):
        if option not in parsers:
            yield option, f"is not an option of the {name} log driver: use {', '.join(parsers)}"
            continue
        try:
            parsers[option](text)
        except ValueError as error:
            yield option, str(error)
    if name == "gelf":
        yield from _find_gelf_problems(driver.options)
    if name == "loki" and "loki-url" not in driver.options:
        yield "", "must include loki-url, such as http://10.0.0.5:3100/loki/api/v1/push"


def _find_gelf_problems(options: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    if "gelf-address" not in options:
        yield "", "must include gelf-address, such as udp://10.0.0.5:12201"
        return
    protocol = options["gelf-address"].partition("://")[0]
    for option in sorted(options):
        for required_protocol, prefix in ((UDP, "gelf-compression"), (TCP, "gelf-tcp")):
            if option.startswith(prefix) and protocol != required_protocol:
                yield (
                    option,
                    f"has no effect with a {protocol} address: remove it, or use a {required_protocol} address",
                )
