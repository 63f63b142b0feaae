"""Each edit that a refusal of a stack file prints makes the file pass at the first try."""

from __future__ import annotations

import pytest


def stack(a: str, b: str = "", top: str = "") -> str:
    return f"services:\n  a: {{image: x, {a}}}\n  b: {{image: x, {b}}}\n{top}\n"


FIXED = "networks: {default: {ipv4_address: 10.5.0.2}}"
AWAITS_B = "depends_on: {b: {condition: service_completed_successfully}}"
# Each row has a file, the edit that its refusal prints, and that edit as replacements in the file. An empty text to
# replace stands for the end of the file.
EDITS = [
    (
        stack(FIXED, "command: ping 10.5.0.2"),
        "remove it, and replace 10.5.0.2 with a in the settings of b",
        {FIXED: "", "10.5.0.2": "a"},
    ),
    (stack(FIXED, "dns: [10.5.0.2]"), "remove it, and remove 10.5.0.2 from the dns of b", {FIXED: "", "10.5.0.2": ""}),
    (
        stack(FIXED, "extra_hosts: ['db:10.5.0.2']"),
        "from the extra_hosts of b to the network aliases of a",
        {"ipv4_address: 10.5.0.2": "aliases: [db]", "'db:10.5.0.2'": ""},
    ),
    (
        stack("network_mode: 'service:b'"),
        "remove it, and connect to b and a by name",
        {"network_mode: 'service:b'": ""},
    ),
    (
        stack("volumes_from: [b]", "volumes: [/v]", "volumes: {v: }"),
        "b lists no named volume: mount one at its data",
        {"[/v]": "['v:/v']"},
    ),
    (
        stack("volumes_from: [b]", "volumes: ['v:/v', /w]", "volumes: {v: , w: }"),
        "the unnamed volume at /w: mount a named one there in b",
        {" /w]": " 'w:/w']"},
    ),
    (
        stack("volumes_from: [b]", "volumes_from: [c]", "  c: {image: x, volumes: ['v:/v']}\nvolumes: {v: }"),
        "name the services that list the volumes themselves",
        {"[b]": "[c]"},
    ),
    ("a:\n  image: x\n", "add `services:` above a, and indent what follows", {"a:\n": "services:\n  a:\n  "}),
    (
        "services: {a: {command: serve}}",
        "`x-swarmpy: {runtime: process}`",
        {"serve}": "serve, x-swarmpy: {runtime: process}}"},
    ),
    (
        stack("command: serve, x-swarmpy: {runtime: process}"),
        "has no image: remove it",
        {"image: x, command": "command"},
    ),
    (stack(AWAITS_B, "deploy: {mode: global}"), "give it `deploy: {mode: global-job}`", {"global": "global-job"}),
    (stack("networks: [n]"), "declare it in networks", {"": "networks: {n: }"}),
    (stack("networks: [n]", top="networks: {n: {ipam: {driver: foo}}}"), "use default", {"foo": "default"}),
    (
        stack("networks: [n]", top="networks: {n: {driver: macvlan, ipam: {config: [{subnet: 10.5.0.0/24}]}}}"),
        "such as parent=eth0",
        {"macvlan": "macvlan, driver_opts: {parent: eth0}"},
    ),
    (stack("volumes: ['v:/v']"), "add it to the top-level volumes", {"": "volumes: {v: }"}),
    (
        stack("volumes: ['v:/v']", top="volumes: {v: {driver_opts: {type: none, o: bind, device: ./v}}}"),
        "remove `driver_opts`",
        {"driver_opts: {type: none, o: bind, device: ./v}": ""},
    ),
    (stack("volumes: [{type: tmpfs}]"), "set the path in the container", {"tmpfs": "tmpfs, target: /t"}),
    (stack("configs: [c]"), "add it to the top-level configs", {"": "configs: {c: {content: text}}"}),
    (
        stack("environment: {P: 'secret://p'}"),
        "write ${P:-secret://p} to pass that text",
        {"secret://p": "${P:-secret://p}"},
    ),
    (stack("ports: ['80:80']", "ports: ['80:81']"), "choose another port", {"80:81": "81:81"}),
    (stack("ports: '80:80'"), "put [ ] around it", {"'80:80'": "['80:80']"}),
    (stack("network: [default]"), "did you mean networks?", {"network:": "networks:"}),
    (
        stack("volumes: ['v:/v']", top="volumes: {v: {driver_opts: {type: nfs}}}"),
        "such as type=nfs and device=:/export",
        {"type: nfs": "type: nfs, device: ':/export'"},
    ),
    (stack("ports: [{target: 80, x-allow: []}]"), "write [private]", {"[]": "[private]"}),
    (
        stack("x-allow: [private]"),
        "`{target: 80, published: 8080, x-allow: [private]}`",
        {"x-allow: [private]": "ports: [{target: 80, published: 8080, x-allow: [private]}]"},
    ),
    (stack("x-swarmy: {at_most_one: true}"), "spell it x-swarmpy", {"swarmy": "swarmpy"}),
    (stack("replicas: 2"), "replicas belongs below services.a.deploy", {"replicas: 2": "deploy: {replicas: 2}"}),
    (
        stack("pre_start: [{command: one}, {command: two}]"),
        "join the commands with `sh -c`",
        {"one}, {command: two": "sh -c 'one && two'"},
    ),
    (stack("pre_start: [{command: one, user: me}]"), "remove it, or", {", user: me": ""}),
    (stack("pre_start: [one]"), "such as `- command: ./migrate`", {"[one]": "[{command: one}]"}),
    (
        stack("", top="jobs: {c: {image: x}}"),
        "`deploy: {mode: replicated-job}`, and give it `x-swarmpy: {schedule: CRON}`",
        {
            "jobs: {c: {image: x}}": "  c: {image: x, JOB}",
            "JOB": "deploy: {mode: replicated-job}, x-swarmpy: {schedule: '0 3 * * *'}",
        },
    ),
    (
        stack("deploy: {mode: replicated-job}, x-swarmpy: {schedule: {cron: '0 3 * * *', timeout: 1h}}"),
        "put it beside `schedule`",
        {", timeout: 1h}": "}, timeout: 1h"},
    ),
    (
        stack("mem_limit: 1g, deploy: {resources: {limits: {memory: 2g}}}"),
        "remove one of them",
        {"mem_limit: 1g, ": ""},
    ),
    (
        stack("deploy: {placement: {constraints: [node.role==master]}}"),
        "write manager or worker",
        {"master": "manager"},
    ),
    (
        stack("deploy: {placement: {constraints: [node.hostname==m, node.hostname==n]}}"),
        "KEY==a|b",
        {", node.hostname==": "|"},
    ),
    (stack("depends_on: {b: {condition: healthy}}"), "service_started", {"healthy": "service_started"}),
    (stack("depends_on: [{b: {condition: service_started}}]"), "remove the dashes", {"[{b": "{b", "}}]": "}}"}),
    (stack("command: 'echo ${'"), "$$", {"${": "$${"}),
    (stack("command: !x y"), "put quotes around", {"!x y": "'!x y'"}),
    (stack("image: y"), "remove one", {"image: x, image: y": "image: y"}),
    (stack("command: *x"), "put quotes around it", {"*x": "'*x'"}),
    ("services:\n\ta: {image: x}", "indent with spaces", {"\t": "  "}),
]


@pytest.mark.parametrize(("text", "edit", "replacements"), EDITS, ids=[edit for _, edit, _ in EDITS])
def test_the_printed_edit_works(manager, text, edit, replacements):
    manager.stdin = text
    refused = manager("swarmpy stack deploy -d -c - s")
    assert (refused.status, edit in refused.err) == (1, True), refused.err
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new) if old else text + new
    manager.stdin = text
    edited = manager("swarmpy stack deploy -d -c - s")
    assert edited.status == 0, edited.err
