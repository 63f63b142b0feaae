"""Stack file keys that are ignored with a warning, and those that are rejected."""

from __future__ import annotations

import io
from collections.abc import Sequence
from pathlib import Path

import pytest

from swarmpy.compose.convert import ConvertedStack, convert
from swarmpy.compose.files.load import load
from swarmpy.compose.files.tree import parse
from swarmpy.compose.unquoted_scalars import docker_scalar_text
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import LogDriver, Mount
from swarmpy.model.states import MountType, NetworkDriver, UpdateOrder


def read(service: str, rest: str = "", *, strict: bool = False) -> ConvertedStack:
    """Return a stack of a service `a` with an image and `service`."""
    document = parse(f"services:\n  a:\n    image: x\n    {service}\n{rest}", "c.yaml")
    return convert(document, "s", directory=Path("/here"), environ={}, strict=strict)


@pytest.mark.parametrize(("mode", "driver"), [("replicated", NetworkDriver.OVERLAY), ("global", NetworkDriver.BRIDGE)])
def test_bridge_network_spans_nodes_unless_all_its_services_are_global(mode: str, driver: NetworkDriver) -> None:
    rest = f"  b: {{image: x, networks: [n], deploy: {{mode: {mode}}}}}\nnetworks: {{n: {{driver: bridge}}}}"
    found = read("networks: [n]\n    deploy: {mode: global}", rest)
    assert ([one.spec and one.spec.driver for one in found.networks], found.remarks) == ([driver], ())


@pytest.mark.parametrize(
    ("service", "remark"),
    [
        ("network_mode: host", "services.a.network_mode puts the service on host; Docker ignores it"),
        ("restart: 'no'", "services.a.restart disables restarts of exited tasks; Docker ignores this key"),
        ("entrypoint: ''", "services.a.entrypoint is empty, which clears the image's entrypoint; Docker keeps it"),
    ],
)
def test_only_files_for_docker_swarm_are_compared_with_it(service: str, remark: str) -> None:
    assert read(service).remarks == ()
    assert read(service, "  b: {image: x, deploy: {resources: {limits: {memory: 1G}}}}").remarks == ()
    (said,) = read(service, "  b: {image: x, deploy: {replicas: 2}}").remarks
    assert remark in said


@pytest.mark.parametrize(
    ("service", "remark"),
    [
        ("cgroup_parent: /a", "services.a.cgroup_parent is ignored: each task has its own cgroup"),
        (
            "mac_address: '02:42:ac:11:00:02'",
            "services.a.mac_address is ignored: each task is assigned its own address",
        ),
        ("networks: {default: {ipv4_address: 10.0.0.5}}", "services.a.networks.default.ipv4_address is ignored"),
        ("extra_hosts: [junk, 'a:1.2.3.4']", 'services.a.extra_hosts[0] is ignored: "junk" is not NAME:ADDRESS'),
        ("extra_hosts: {gone: , a: 1.2.3.4}", 'services.a.extra_hosts ignores "gone", which has no address'),
        ("extra_hosts: ['gone:', 'a:1.2.3.4']", 'extra_hosts ignores "gone", which has no address'),
        ("expose: ['']", 'services.a.expose[0] is ignored: invalid port "": a port is a number from'),
        ("ports: [{target: 443, app_protocol: https}]", "ports[0].app_protocol is ignored: only http changes how a"),
        ("ports: [{target: 80, mode: overlay}]", "services.a.ports[0].mode is treated as ingress: overlay is neither"),
        ("deploy: {rollback_config: {failure_action: rollback}}", "failure_action is treated as pause"),
        ("volumes: [{type: bind, source: /a, target: /b, bind: {selinux: z}}]", "volumes[0].bind.selinux is ignored"),
        ("networks: {default: {aliases: ['a-{{.Task.Slot}}']}}", "aliases a-{{.Task.Slot}} is ignored because aliases"),
        ("networks: {default: {aliases: [a b]}}", "services.a.networks.default.aliases is ignored: 'a b' is not a"),
        ("security_opt: ['label:disable', 'systempaths=unconfined']", "services.a.security_opt[1] is ignored"),
        ("sysctls: {vm.overcommit_memory: 1, net.core.somaxconn: 9}", "sysctls.vm.overcommit_memory is ignored"),
        (
            "deploy: {placement: {preferences: [{spread: node.role}]}}",
            "preferences[0] is ignored: tasks can only be spread over node labels, not node.role",
        ),
        ("deploy: {restart_policy: {condition: unless-stopped}}", "restart_policy.condition is treated as any"),
        (
            "healthcheck: {test: [curl, x]}",
            "healthcheck.test is ignored, so the health check is disabled: start the list with",
        ),
        ("environment: ['A = 1', B=2]", 'services.a.environment ignores "A ": a variable name cannot contain spaces'),
        ("environment: ['A: b c', B=2]", 'services.a.environment ignores "A: b c": write A=b c'),
        ("container_name: -x", 'container_name is ignored: "-x" is not a valid hostname'),
        ("environment: {MODE: 0755}", "services.a.environment.MODE is 0755, as written; Docker converts it to 493"),
        (
            "environment: {DAY: 2026-01-02}",
            "DAY is 2026-01-02, as written; Docker converts it to 2026-01-02 00:00:00 +0000 UTC",
        ),
        ("environment: {MOST: 1_000}", "environment.MOST is 1_000, as written; Docker converts it to 1000"),
        (
            "network_mode: 'service:vpn'",
            "services.a.network_mode is ignored: services cannot share a network namespace",
        ),
        ("deploy: {update_config: {monitor: 0s}}", "update_config.monitor is treated as 5s, as in Docker: remove it"),
        ("depends_on: [gone]", "services.a.depends_on ignores gone: there is no such service"),
        ("depends_on: [a]", "services.a.depends_on is ignored: dependency cycle between services: a"),
        ("ports: ['80:80/sctp']", "services.a.ports[0] is ignored: SCTP ports are not supported"),
        ("ports: ['[::1]:80:80']", "services.a.ports[0] is published on 127.0.0.1: swarmpy does not publish on IPv6"),
        ("devices: [fuse, /dev/a]", 'services.a.devices[0] is ignored: invalid device "fuse"'),
        (
            "devices: ['/dev/a:/dev/c', '/dev/b:/dev/c']",
            "services.a.devices[1] is ignored: there is another device at /dev/c",
        ),
        ("devices: [{target: /dev/a}]", "services.a.devices[0] is ignored: a device needs a source"),
        (
            "security_opt: [seccomp=gone.json]",
            "services.a.security_opt[0] is ignored: cannot read the seccomp profile",
        ),
        ("pid: 'service:b'", 'services.a.pid is ignored: "service:b" is not valid: use one of default, private, host'),
        ("shm_size: big", "services.a.shm_size is ignored: invalid amount of memory"),
        ("tmpfs: '/run:huge=always'", 'services.a.tmpfs[0] is ignored: invalid tmpfs "/run:huge=always": unknown'),
        ("tmpfs: [/a, /a/]", "services.a.tmpfs[1] is ignored: there is another mount at /a/"),
        ("restart: sometimes", 'services.a.restart is ignored: "sometimes" is not one of no, always'),
        ("hostname: -db", 'services.a.hostname is ignored: "-db" is not a valid hostname'),
        ("dns: [1.1.1.1, 1.1.1.2, 1.1.1.3, 1.1.1.4]", "services.a.dns ignores 1.1.1.4: resolvers use at most 3"),
        ("extra_hosts: ['*.a:1.1.1.1']", 'services.a.extra_hosts ignores "*.a", which is not a valid hostname'),
        ("deploy: {mode: global, placement: {max_replicas_per_node: 1}}", "is ignored: global mode has one task"),
        (
            "deploy: {resources: {limits: {memory: 1G}, reservations: {memory: 2G}}}",
            "services.a.deploy.resources.reservations.memory is lowered to the memory limit",
        ),
        ("volumes: ['/a:/b:ro,U']", "services.a.volumes[0] ignores U: it has no effect"),
        ("healthcheck: {test: ''}", "services.a.healthcheck.test is empty, so the health check is disabled"),
        (
            "logging: {driver: splunk, options: {a: b}}",
            "logging.driver is ignored: no node has the log driver",
        ),
        ("logging: {driver: none, options: {a: b}}", "logging.options are ignored: the none driver stores no logs"),
        ("logging: {options: {compress: 'true'}}", "logging.options.compress is ignored: log files are not compressed"),
        ("logging: {options: {max-size: 1k}}", "logging.options.max-size is raised to 32k, the minimum log file size"),
    ],
)
def test_unsupported_keys_are_ignored_with_a_warning(service: str, remark: str) -> None:
    (said,) = read(service).remarks
    assert said.startswith("c.yaml:4: services.a.") and remark in said
    with pytest.raises(SwarmError) as caught:
        read(service, strict=True)
    assert caught.value.message == said


@pytest.mark.parametrize(
    ("written", "mode", "said"),
    [
        ("400", 0o620, "is 400, a decimal number, so the mode is 0620: use 0400 for octal"),
        ("755", 0o363, "is 755, a decimal number, so the mode is 0363: use 0755 for octal"),
        ("33188", 0o644, ""),
        *[(str(mode), mode, "") for mode in (0o400, 0o440, 0o444, 0o500, 0o555, 0o600, 0o755, 0o777)],
        ("0", 0, ""),
        ("0100", 0o100, ""),
    ],
)
def test_mode_without_leading_zero_is_decimal_as_in_docker(written: str, mode: int, said: str) -> None:
    found = read(f"configs: [{{source: c, mode: {written}}}]", "configs: {c: {content: x}}")
    assert found.services[0].spec.task.container.configs[0].mode == mode
    assert [remark.partition(".mode ")[2] for remark in found.remarks] == ([said] if said else [])


@pytest.mark.parametrize(
    "service",
    [
        *("restart: on-failure", "cgroup_parent: ''", "volumes_from: []", "runtime: runc", "stdin_open: false"),
        *("container_name: box", "attach: true", "develop: {watch: [{action: rebuild, path: .}]}"),
        "deploy: {placement: {preferences: [{spread: node.id}, {spread: node.hostname}]}}",
    ],
)
def test_no_op_values_do_not_warn(service: str) -> None:
    assert read(service).remarks == ()


@pytest.mark.parametrize(
    ("service", "sentence"),
    [
        (
            "volumes: [{type: volume, target: /a, volume: {subpath: b}}]",
            "volumes[0].volume.subpath: requires a named volume",
        ),
    ],
)
def test_keys_that_are_unsafe_to_ignore_are_rejected(service: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        read(service)
    assert sentence in caught.value.message


@pytest.mark.parametrize(
    ("network", "remark"),
    [
        (
            "{driver: bridge, driver_opts: {subnet: 10.1.0.0/16}}",
            "networks.n.driver_opts.subnet is ignored: use `ipam: {config: [{subnet: 10.1.0.0/16}]}` instead",
        ),
        ("{external: true, driver_opts: {encrypted: }}", "networks.n.driver_opts is ignored: the network is external"),
        ("{ipam: {config: [{subnet: 10.1.0.0/24}, {subnet: 10.2.0.0/24}]}}", "networks.n.ipam.config[1] is ignored"),
        (
            "{ipam: {config: [{subnet: 'fd00::/64'}, {subnet: 10.2.0.0/24}]}}",
            "ipam.config[0] is ignored: containers reach IPv6 hosts through their node",
        ),
        (
            "{ipam: {config: [{subnet: 10.1.1.0/22}]}}",
            "ipam.config[0].subnet is treated as 10.1.0.0/22, which contains 10.1.1.0/22",
        ),
        ("{driver: macvlan, driver_opts: {parent: eth0}, enable_ipv6: true}", "enable_ipv6 does not turn on IPv6"),
    ],
)
def test_unsupported_network_settings_warn(network: str, remark: str) -> None:
    found = read("networks: [n]", f"networks:\n  n: {network}\n")
    assert remark in "".join(found.remarks)
    assert len(found.networks) == 1


@pytest.mark.parametrize("said", ["driver: overlay", "attachable: true", "driver: overlay, attachable: false"])
def test_harmless_keys_of_external_networks_do_not_warn(said: str) -> None:
    found = read("networks: [n]", f"networks:\n  n: {{external: true, {said}}}\n")
    assert (found.remarks, [network.name for network in found.networks]) == ((), ["n"])


@pytest.mark.parametrize("key", ["update", "rollback"])
def test_start_first_with_a_host_port_becomes_stop_first(key: str) -> None:
    """Docker takes such a file, and its updates hang."""
    port = "ports: [{target: 80, published: 8080, mode: host}]"
    order = f"{key}_config: {{order: start-first}}"
    found = read(f"{port}\n    deploy: {{mode: global, {order}}}")
    assert getattr(found.services[0].spec, key).order is UpdateOrder.STOP_FIRST
    assert found.remarks == (
        f"c.yaml:5: services.a.deploy.{key}_config.order is treated as stop-first: two tasks on one node cannot"
        " both publish port 8080",
    )
    spread = read(f"{port}\n    deploy: {{{order}}}")
    assert (getattr(spread.services[0].spec, key).order, spread.remarks) == (UpdateOrder.START_FIRST, ())


@pytest.mark.parametrize("written", ["{A: '', B: '', C: }", "['A=', 'B=', C]"])
def test_a_blank_variable_stays_blank(written: str) -> None:
    document = parse(f"services:\n  a:\n    image: x\n    environment: {written}", "c.yaml")
    found = convert(document, "s", directory=Path("/here"), environ={"A": "1", "C": "2"})
    assert found.services[0].spec.task.container.env == ("A=", "B=", "C=2")
    assert not found.remarks
    from_dot_env = convert(document, "s", directory=Path("/here"), environ={"A": "1"}, shell={})
    assert from_dot_env.services[0].spec.task.container.env == ("A=", "B=", "C")


@pytest.mark.parametrize(
    ("keys", "ipv6"),
    [
        ("driver: overlay", None),
        ("enable_ipv6: true", True),
        ("enable_ipv6: false", False),
        ("driver_opts: {com.docker.network.enable_ipv6: 'true'}", True),
        ("driver_opts: {com.docker.network.enable_ipv6: 'false'}", False),
    ],
)
def test_ipv6_is_read_without_a_warning(keys: str, ipv6: bool | None) -> None:
    found = read("networks: [n]", f"networks: {{n: {{{keys}}}}}")
    spec = found.networks[0].spec
    assert spec is not None
    assert (found.remarks, spec.ipv6, spec.options) == ((), ipv6, {})


@pytest.mark.parametrize("kind", ["secrets", "configs"])
def test_unused_external_objects_need_not_exist(kind: str) -> None:
    found = read(f"{kind}: [b]", f"{kind}:\n  a: {{external: true}}\n  b: {{external: true, name: c}}\n")
    assert [one.name for one in found.data] == ["c"]


@pytest.mark.parametrize("kind", ["secrets", "configs"])
def test_name_with_an_unset_variable_is_an_error(kind: str) -> None:
    text = f"services: {{a: {{image: x}}}}\n{kind}:\n  c:\n    file: c\n    name: c-$V\n"
    loaded = load(["-"], {}, stdin=lambda: io.StringIO(text))
    with pytest.raises(SwarmError) as caught:
        convert(loaded.document, "s", directory=Path("/here"), environ={}, found=loaded.found)
    assert caught.value.message.startswith(f"stdin:5: {kind}.c.name: 'c-' is not a {kind[:-1]} name: use")
    assert caught.value.message.endswith(" (V is not set)")


@pytest.mark.parametrize("service", ["pid: host\n    init: true", "ipc: host\n    shm_size: 1g"])
def test_keys_that_docker_ignores_warn_instead_of_conflicting(service: str) -> None:
    assert [remark.split(" ")[2:4] for remark in read(service).remarks] == [["is", "ignored:"]]


def test_ignored_option_keeps_the_other_options() -> None:
    task = read("volumes: ['/a:/b:ro,U']").services[0].spec.task
    assert task.container.mounts == (Mount(type=MountType.BIND, source="/a", target="/b", read_only=True),)
    options = "{max-size: 1k, compress: 'true', max-file: 2}"
    driver = read(f"logging: {{driver: local, options: {options}}}").services[0].spec.task.log_driver
    assert driver == LogDriver("local", {"max-size": "32k", "max-file": "2"})
    assert read("depends_on: [gone]").services[0].after == read("depends_on: [a]").services[0].after == ()
    (port,) = read("ports: ['[::1]:80:80']").services[0].spec.endpoint.ports
    assert (port.address, port.published) == ("127.0.0.1", 80)


def test_healthcheck_without_a_test_uses_the_image_test() -> None:
    assert read("healthcheck: {test: [], interval: 5s}") == read("healthcheck: {interval: 5s}")


@pytest.mark.parametrize("where", ["{mode: ''}", "{endpoint_mode: ''}", "{update_config: {order: ''}}"])
def test_empty_string_means_unset(where: str) -> None:
    assert read(f"deploy: {where}") == read("deploy: {}")


def test_network_plugin_driver_falls_back_to_overlay() -> None:
    found = read("networks: [n]", "networks: {n: {driver: 'weaveworks/net-plugin:2.1.3'}}")
    assert "networks.n.driver is treated as overlay: no node has the network driver" in found.remarks[0]
    assert found.networks[0].spec is not None and found.networks[0].spec.driver is NetworkDriver.OVERLAY


def faults(text: str) -> Sequence[str]:
    with pytest.raises(SwarmError) as caught:
        convert(parse(text, "c.yaml"), "s", directory=Path("/here"), environ={})
    return caught.value.message.split("\n  ")


def test_all_errors_are_reported_together_by_compose_key() -> None:
    assert faults("""
services:
  a:
    image: x
    mem_limit: 1k
    hostname: ab
    extra_hosts: ["db:nowhere"]
    environment:
      GOOD: "{{.Task.Slot}}"
      BAD: "{{.Task.Colour}}"
    ports:
      - 8000-8001:80-81
      - 8001:9
    volumes: [/a, /a]
    tmpfs: [/a]
    depends_on: {b: {}, c: {}}
  b:
    depends_on: [a]
networks:
  n: {ipam: {config: [{subnet: 10.0.0.1}]}}
""")[1:] == [
        "c.yaml:5: services.a.mem_limit: 1024 bytes is too little: use 4MiB or more",
        "c.yaml:7: services.a.extra_hosts[0]: 'db:nowhere' is not NAME:ADDRESS: write one such as db:10.0.0.5",
        "c.yaml:10: services.a.environment.BAD: unknown placeholder {{.Task.Colour}}: use one of .Service.ID,"
        " .Service.Name, .Node.ID, .Node.Hostname, .Node.Platform.OS, .Node.Platform.Architecture, .Task.ID,"
        " .Task.Name, .Task.Slot, .Service.Labels.NAME",
        "c.yaml:13: services.a.ports[1].published: 8001/tcp is already published for target 81: choose another port",
        "c.yaml:16: services.a.depends_on: there is no service c",
        "c.yaml:16: services.a.depends_on: dependency cycle between services: a, b",
        "c.yaml:17: services.b: it needs an image, or `x-swarmpy: {runtime: process}` to run plain processes",
        "c.yaml:20: networks.n.ipam.config: '10.0.0.1' is not a subnet: write ADDRESS/BITS, such as 10.1.0.0/24",
    ]


def test_yaml_1_1_booleans_are_accepted() -> None:
    container = read("init: yes\n    read_only: off").services[0].spec.task.container
    assert (container.init, container.read_only) == (True, False)


@pytest.mark.parametrize(("written", "user"), [(":", ""), (":1000", "0:1000"), ("1000:", "1000")])
def test_user_with_unset_variables_matches_docker(written: str, user: str) -> None:
    assert read(f"user: '{written}'").services[0].spec.task.container.user == user


def test_spaces_around_extra_hosts_are_stripped() -> None:
    entries = "['a: 1.2.3.4', 'b = 1.2.3.5', ' c:1.2.3.6 ']"
    assert read(f"extra_hosts: {entries}").services[0].spec.task.container.hosts == (
        *("a:1.2.3.4", "b:1.2.3.5", "c:1.2.3.6"),
    )


def test_unquoted_numbers_keep_their_spelling() -> None:
    service = "environment: {SHA: 123e4567, PW: 012345, VERSION: 1.10, N: .5, ON: True}"
    (found,) = read(service).services
    assert found.spec.task.container.env == ("SHA=123e4567", "PW=012345", "VERSION=1.10", "N=.5", "ON=True")
    (found,) = read("labels: {a: 0x10}\n    command: [sleep, 010]\n    user: 0100").services
    container = found.spec.task.container
    assert (container.labels, container.args, container.user) == ({"a": "0x10"}, ("sleep", "010"), "0100")


@pytest.mark.parametrize(
    ("written", "text"),
    [
        *[(same, same) for same in ("7", "0", "-5", "123e4567", "true", "20.25", "123456.5")],
        *[("0755", "493"), ("0x10", "16"), ("+5", "5"), ("089", "89"), ("1.10", "1.1"), ("1e3", "1000")],
        *[("1000000.0", "1e+06"), ("1234567.5", "1.2345675e+06"), ("0.00001", "1e-05"), ("-0.50", "-0.5")],
        ("12345678901234567890123", "1.2345678901234568e+22"),
    ],
)
def test_docker_formatting_of_unquoted_numbers(written: str, text: str) -> None:
    assert docker_scalar_text(written) == text


@pytest.mark.parametrize("name", ["loki", "grafana/loki-docker-driver", "grafana/loki-docker-driver:2.9.1"])
def test_loki_plugin_maps_to_the_built_in_driver(name: str) -> None:
    options = "{loki-url: 'http://loki:3100/loki/api/v1/push', loki-batch-size: 400, loki-timeout: 1s}"
    found = read(f"logging: {{driver: '{name}', options: {options}}}")
    driver = found.services[0].spec.task.log_driver
    assert driver == LogDriver("loki", {"loki-url": "http://loki:3100/loki/api/v1/push", "loki-batch-size": "400"})
    assert found.remarks == ()
