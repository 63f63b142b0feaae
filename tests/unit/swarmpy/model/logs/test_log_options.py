"""Tests of Docker's log driver options."""

from __future__ import annotations

import pytest

from swarmpy.model.logs.log_attributes import select_attributes
from swarmpy.model.logs.log_options import drop_ignored_options, find_problems
from swarmpy.model.logs.receivers import (
    LogReceiver,
    LokiAddress,
    parse_fluentd_address,
    parse_gelf_address,
    parse_loki_url,
    parse_syslog_address,
)
from swarmpy.model.spec.service_spec import LogDriver

GELF = {"gelf-address": "udp://graylog:12201"}
LOKI = {"loki-url": "https://me:secret@loki/loki/api/v1/push"}


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("json-file", {"tag": "{{.ImageName}}/{{.Name}}/{{.ID}}", "labels": "a,b", "env-regex": "^(OS|APP)_"}),
        ("local", {"mode": "non-blocking", "max-buffer-size": "4m", "max-file": "2"}),
        ("syslog", {}),
        ("syslog", {"mode": "blocking", "tag": '{{index (split .Name ".") 1}}-{{slice .FullID 0 8}}'}),
        ("syslog", {"syslog-address": "tcp+tls://logs:6514", "syslog-facility": "local3", "syslog-format": "rfc5424"}),
        ("gelf", {**GELF, "gelf-compression-type": "none", "gelf-compression-level": "-1"}),
        ("gelf", {"gelf-address": "tcp://graylog:12201", "gelf-tcp-max-reconnect": "3"}),
        ("fluentd", {"fluentd-address": "unix:///run/fluentd.sock", "fluentd-async": "true", "cache-disabled": "true"}),
        ("fluentd", {"fluentd-retry-wait": "2s", "fluentd-max-retries": "5", "fluentd-buffer-limit": "8m"}),
        ("loki", {**LOKI, "loki-external-labels": "job=docker,name={{.Name}}", "max-size": "10m", "no-file": "false"}),
        ("loki", {**LOKI, "loki-batch-size": "400"}),
    ],
)
def test_dockers_options_are_accepted(name: str, options: dict[str, str]) -> None:
    assert list(find_problems(LogDriver(name, options))) == []


@pytest.mark.parametrize(
    ("name", "options", "option", "reason"),
    [
        ("json-file", {"tag": "{{.Nope}}"}, "tag", "there is no field .Nope"),
        ("json-file", {"labels-regex": "("}, "labels-regex", "missing )"),
        ("json-file", {"mode": "lazy"}, "mode", "is not one of blocking, non-blocking"),
        ("json-file", {"gelf-address": "x"}, "gelf-address", "is not an option of the json-file log driver"),
        (
            "syslog",
            {"syslog-address": "logs:514"},
            "syslog-address",
            "such as udp://10.0.0.5:514; the protocols are udp",
        ),
        ("syslog", {"syslog-address": "unix://dev/log"}, "syslog-address", "write unix:///path"),
        ("syslog", {"syslog-facility": "24"}, "syslog-facility", "is not a facility"),
        ("syslog", {"syslog-format": "rfc1"}, "syslog-format", "is not one of rfc3164, rfc5424, rfc5424micro"),
        ("gelf", {}, "", "must include gelf-address"),
        ("gelf", {"gelf-address": "udp://graylog"}, "gelf-address", "is not a valid address"),
        ("gelf", {**GELF, "gelf-compression-level": "10"}, "gelf-compression-level", "from -1 to 9"),
        (
            "gelf",
            {**GELF, "gelf-tcp-reconnect-delay": "1"},
            "gelf-tcp-reconnect-delay",
            "no effect with a udp address",
        ),
        ("fluentd", {"fluentd-async": "no"}, "fluentd-async", "neither true nor false"),
        ("fluentd", {"fluentd-address": "udp://logs"}, "fluentd-address", "the protocols are tcp, tls, unix"),
        ("fluentd", {"fluentd-retry-wait": "1"}, "fluentd-retry-wait", "is not a duration"),
        ("loki", {}, "", "must include loki-url"),
        ("loki", {"loki-url": "loki:3100"}, "loki-url", "is not a valid URL: use one such as http://"),
        ("loki", {**LOKI, "loki-external-labels": "job"}, "loki-external-labels", "has an invalid label 'job'"),
        ("loki", {**LOKI, "loki-external-labels": "a={{.Nope}}"}, "loki-external-labels", "there is no field .Nope"),
        ("none", {"tag": "x"}, "", "have no effect"),
    ],
)
def test_invalid_options_are_reported(name: str, options: dict[str, str], option: str, reason: str) -> None:
    [(found, sentence)] = find_problems(LogDriver(name, options))
    assert found == option
    assert reason in sentence


def test_addresses_have_default_ports() -> None:
    assert parse_syslog_address("") is None
    assert str(parse_syslog_address("udp://logs")) == "udp://logs:514"
    assert parse_gelf_address("tcp://[::1]:12201") == LogReceiver("tcp", "::1", 12201)
    assert str(parse_fluentd_address("")) == "tcp://127.0.0.1:24224"
    assert str(parse_fluentd_address("logs")) == "tcp://logs:24224"
    assert str(parse_fluentd_address("tls://logs:1")) == "tcp+tls://logs:1"
    assert str(parse_fluentd_address("unix:///run/f.sock")) == "unix:///run/f.sock"


def test_loki_url_may_contain_credentials() -> None:
    assert parse_loki_url(LOKI["loki-url"]) == LokiAddress(True, "loki", 443, "/loki/api/v1/push", "me", "secret")
    assert str(parse_loki_url("http://[::1]:3100?a=b")) == "http://[::1]:3100/?a=b"


def test_ignored_options_are_dropped_with_a_warning_if_relevant() -> None:
    kept, said = drop_ignored_options({**LOKI, "loki-batch-wait": "1s", "loki-pipeline-stages": "- docker: {}"})
    assert (kept, set(said)) == (LOKI, {"loki-pipeline-stages"})


def test_labels_and_env_are_selected_by_name_and_pattern() -> None:
    options = {"labels": "team,absent", "labels-regex": "^com", "env": "OS", "env-regex": "_URL$"}
    labels = {"team": "blue", "com.example.a": "1", "other": "x"}
    variables = {"OS": "linux", "DB_URL": "db", "PATH": "/bin"}
    chosen = select_attributes(options, labels, variables)
    assert chosen == {"team": "blue", "com.example.a": "1", "OS": "linux", "DB_URL": "db"}
