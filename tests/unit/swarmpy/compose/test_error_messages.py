"""Common mistakes in stack files, and their error messages."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from swarmpy.compose.convert import ConvertedStack, convert
from swarmpy.compose.files.load import load
from swarmpy.errors import SwarmError

WEB = "services:\n  web:\n    image: nginx\n    "


def read(text: str, **environ: str) -> ConvertedStack:
    loaded = load(["-"], environ, stdin=lambda: io.StringIO(text))
    return convert(loaded.document, "s", directory=Path(), environ=loaded.variables, found=loaded.found)


def said(text: str) -> list[str]:
    with pytest.raises(SwarmError) as caught:
        read(text)
    return [line.strip() for line in caught.value.message.splitlines()]


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        (
            "services:\n  web:\n    image: a\n   ports: []\n",
            "4: not valid YAML: this line has inconsistent indentation",
        ),
        ("services:\n  web:\n\timage: a\n", "3: not valid YAML: this line is indented with a tab: indent with spaces"),
        (
            "services:\n  web:\n    image:a\n    ports: []\n",
            "4: not valid YAML: the previous line has no space after its",
        ),
        (
            "services:\n  web:\n    image:a\n",
            "2: services.web must be a mapping, not text: put a space after the colon",
        ),
        (
            "services:\n  web:\n  image: a\n",
            "3: services.image must be a mapping, not text; indent it further if it belongs to",
        ),
        (
            "services:\n  web:\n    image:\u00a0a\n    user: b\n",
            "3: not valid YAML: this line contains a non-ASCII space",
        ),
        (
            "services:\n  web:\n    image:\u00a0a\n",
            "2: services.web must be a mapping, not text; it contains a non-ASCII space",
        ),
        (f"{WEB}user\uff1a b\n    tty: true\n", "4: not valid YAML: this line contains a non-ASCII colon (U+FF1A)"),
        (
            f"{WEB}user: ['a'\uff0c 'b']  # \u2013\n",
            "4: not valid YAML: this line contains a non-ASCII comma (U+FF0C)",
        ),
        (f"{WEB}\u200btty: true\n", "did you mean tty? (it contains an invisible character (U+200B): delete it)"),
        (
            f"{WEB}ports: [\u201c80:80\u201d]\n",
            "(it contains a non-ASCII quote (U+201D) that YAML does not recognize: retype it)",
        ),
        (f"{WEB}ports:\n      \u2013 80:80\n", "must be a list, not text; it contains a non-ASCII dash (U+2013)"),
        (f"{WEB}hostname: {{{{.Node.Hostname}}}}\n", "4: a string that starts with {{ needs quotes around it"),
        (f"{WEB}hostname: {{{{.Node.Hostname}}}}-x\n", "4: not valid YAML: a string that starts with {{ needs quotes"),
        (f"{WEB}hostname: {{{{ name }}}}\n", "4: this line is an unrendered template: render the file"),
        (
            f"{WEB}image: a:{{{{ tag }}}}\n    user: {{{{ u }}}}:b\n",
            "5: not valid YAML: this line is an unrendered template",
        ),
        (f"{WEB}user: b\n{{% if x %}}\n    tty: true\n", "5: not valid YAML: this line is an unrendered template"),
        (
            f"{WEB}user: b\n    {{{{- if .Values.x}}}}\n    tty: true\n",
            "5: not valid YAML: this line is an unrendered template",
        ),
        (f"{WEB}scale: {2**70}\n", f"services.web.scale: must be {2**31 - 1} or less, not {2**70}"),
        (f"{WEB}ulimits: {{nofile: {2**70}}}\n", f"ulimit nofile: {2**70} is too large: use -1 for unlimited"),
        (f"--\n{WEB}user: b\n", "1: not valid YAML: a document starts with three dashes: use ---"),
        (
            f"{WEB}user: ${{my.user}}\n",
            "a variable name cannot contain a dot; if it is a template for another program",
        ),
        (f"{WEB}user: ${{my user}}\n", "a variable name cannot contain a space; if it is a template"),
        (f"{WEB}command: [run, ${{TAG}}]\n", "4: not valid YAML: put quotes around a string that contains ${ }"),
        (f"{WEB}command: ['a' 'b']\n", "4: not valid YAML: a comma is missing between two items"),
        (f"{WEB}command: |a\n", "4: not valid YAML: | and > start a block scalar on the following lines"),
        (f"{WEB}user:b\n    tty: true\n", "4: not valid YAML: a key without a space after its colon"),
        (f"{WEB}user\n    tty: true\n", "4: not valid YAML: a key without a colon after it"),
        (f"{WEB}user: a\n<<<<<<< HEAD\n", "5: not valid YAML: this is a merge conflict marker: keep one of the two"),
        (f"{WEB}networks: front\n", "4: services.web.networks: must be a list, not text: put [ ] around it"),
        (f"{WEB}environment: A=1\n", "4: services.web.environment: must be a list, not text: put [ ] around it"),
        (
            f"{WEB}volumes: [{{type: bind, source: 'C:\\x', target: /x}}]\n",
            "4: services.web.volumes[0]: C:\\x is a Windows path, but nodes run Linux",
        ),
        (
            f"{WEB}volumes: [{{type: volume}}]\n",
            "4: services.web.volumes[0]: has no target: set the path in the container",
        ),
        (f"{WEB}profiles: [dev]\n", "1: services: all are disabled by their profiles: add --profile dev for web"),
        (f"{WEB}networks: [n]\nnetworks: {{n: {{driver: ipvlan}}}}\n", 'driver: "ipvlan" is not valid: use one of'),
        (f"{WEB}volumes: ['C:\\x:/x']\n", "C:\\x is a Windows path, but nodes run Linux: use a path on the node"),
        (f"{WEB}volumes: ['c:/x y:/x:ro']\n", "c:/x y is a Windows path, but nodes run Linux: use a path on the node"),
        ("```yaml\nservices: {}\n", "1: not valid YAML: this line is a Markdown code fence: remove it"),
        (
            "services:\n  web:\n    image: a\n    ports: 80:80\n",
            "4: services.web.ports: must be a list, not text: put [ ]",
        ),
        ("web:\n  image: a\n", "1: there are no services: add `services:` above web, and indent what follows"),
        (f"{WEB}command: echo a: b\n", "4: not valid YAML: a second colon: put quotes around a string"),
        (f"{WEB}command: echo a \u2013 b: c\n", "4: not valid YAML: a second colon: put quotes around a string"),
        (f"{WEB}command: echo don\u2019t: c\n", "4: not valid YAML: a second colon: put quotes around a string"),
        (f"{WEB}command: \u201cecho a: c\u201d\n", "4: not valid YAML: this line contains a non-ASCII quote"),
        (f"{WEB}command: @run\n", "4: not valid YAML: an unquoted string cannot start with @: put quotes around it"),
        (f'{WEB}command: "a\n    user: b\n', "4: not valid YAML: the quote that starts here is never closed"),
        (f"{WEB}user: [a\n", "5: not valid YAML: [ on line 4 has no closing ] up to here"),
        (f"{WEB}environment:\n      -A=1\n", "4: services.web.environment: must be a list, not text: put a space"),
        (f"{WEB}environment:\n      - A: 1\n", "environment: list items must be NAME=VALUE: use that form"),
        (f"{WEB}environment:\n      - A=1\n      B: 2\n", "6: not valid YAML: a mapping key among list items"),
        (
            f"{WEB}ports:\n      80: 8080\n",
            "4: services.web.ports: must be a list, not a mapping: start each of its lines",
        ),
        (
            f"{WEB}ports:\n      - 80: 8080\n",
            "5: services.web.ports[0].80 is not a key of a Compose file: write 80:8080",
        ),
        (f"{WEB}ports: ['80:80:80:80']\n", "services.web.ports[0].address: '80:80' is not an address to publish on"),
        (
            f"{WEB}replicas: 2\n",
            "4: services.web.replicas is not a key of a Compose file; replicas belongs below services.web",
        ),
        (
            f"{WEB}networks: [n]\nnetworks:\n  n:\ndriver: bridge\n",
            "7: driver is not a key of a Compose file; driver belongs to one of the networks or volumes: indent it",
        ),
        (
            "services:\n  my.web.:\n    image: a\n",
            "with a letter or digit at both ends",
        ),
        (
            "services:\n  ${X}:\n    image: a\n",
            "2: services.${X}: variables are only substituted in values, not in keys",
        ),
        (
            f"{WEB}user: b\nnetworks:\n  ${{X}}: {{external: true}}\n",
            "use a fixed name, and put the variable in its name key",
        ),
        (f"{WEB}volumes: [data]\nvolumes: {{data: }}\n", "a container path is required, as in data:/data"),
        (
            f"{WEB}networks: [fronted]\nnetworks: {{frontend: }}\n",
            "there is no network fronted: declare it in networks; did",
        ),
        (
            f"{WEB}deploy:\n      placement:\n        labels: {{a: b}}\n",
            "6: services.web.deploy.placement.labels is not a key of a Compose file;"
            " labels belongs below services.web.deploy",
        ),
        (
            f"{WEB}deploy: {{restart: always}}\n",
            "services.web.deploy.restart is not a key of a Compose file; restart belongs below services.web",
        ),
        (
            f"{WEB}volumes: ['<path to data>:/x']\n",
            'invalid volume "<path to data>:/x": <path to data> is a placeholder: replace it',
        ),
        (f"{WEB}volumes: ['</path/to/data>:/x']\n", "</path/to/data> is a placeholder: replace it"),
        (
            f"{WEB}db:\n        image: a\n",
            "4: services.web.db is not a key of a Compose file: indent a service at the same level as web",
        ),
        (f"{WEB}volumes: ['./x:ro']\n", '/x:ro": ro is an option: put the container path before it'),
        (f"{WEB}volumes: ['./x: /y']\n", '/x: /y": remove the space before /y'),
        (
            f"{WEB}networks:\n      - n:\n          aliases: [a]\nnetworks: {{n: }}\n",
            "5: services.web.networks[0] must be a name, not a mapping: remove the dashes to set options for each",
        ),
        (
            f"{WEB}depends_on: [web: {{condition: service_started}}]\n",
            "4: services.web.depends_on[0] must be a name, not a mapping: remove the dashes to set options for each",
        ),
        (f"{WEB}volumes: ['dbdata:/x']\nvolumes: {{db-data: }}\n", "top-level volumes; did you mean db-data?"),
        (f"{WEB}secrets: [db_pass]\nsecrets: {{db_password: {{external: true}}}}\n", "did you mean db_password?"),
        (
            WEB + "hostname: ${X:?}\n",
            "the variable X is not set: set it in your environment, or",
        ),
        (
            f"{WEB}user: $A:b c\n",
            "services.web.user: ':b c' is not a user: write name, uid, name:group or uid:gid (A is not set)",
        ),
    ],
)
def test_error_explains_the_fix(text: str, sentence: str) -> None:
    assert sentence in "\n".join(said(text))


def test_kubernetes_manifest_is_recognized() -> None:
    text = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web}\nspec: {replicas: 2}\n"
    assert said(text) == ["stdin:1: this is a Kubernetes manifest: use a Compose file with services"]


def test_errors_from_all_phases_are_reported_together() -> None:
    text = f"""{WEB}user: a b
    user: ${{USER:?who}}
    healthcheck: {{test: [curl], intervall: 5, timeout: 5}}
    deploy: {{replicas: two}}
"""
    assert said(text) == [
        "the stack file has 5 errors, and is not deployed:",
        'stdin:5: duplicate key "user" (first on line 4): remove one',
        "stdin:5: services.web.user: the variable USER is not set: who",
        "stdin:6: services.web.healthcheck.intervall is not a key of a Compose file; did you mean interval?",
        "stdin:6: services.web.healthcheck.timeout: invalid duration '5': write numbers with units (h, m, s, ms),"
        " did you mean 5s?",
        'stdin:7: services.web.deploy.replicas: must be an integer, not "two"',
    ]


@pytest.mark.parametrize(
    ("written", "sentence"),
    [
        ("${A", '"${A" must be followed by one of } :- - :? ? :+ +'),
        ("${${A}_FILE}", '"${$" builds a variable name from another variable: use the name directly'),
    ],
)
def test_env_file_with_an_invalid_name_is_not_read(written: str, sentence: str) -> None:
    assert said(f"{WEB}env_file:\n      - {written}\n") == [f"stdin:5: services.web.env_file[0]: {sentence}"]


@pytest.mark.parametrize("rest", ["${a!", "${a.b}", "${a:-", "${}", "${${a}}"])
def test_a_malformed_variable_does_not_reveal_the_password_around_it(rest: str) -> None:
    (error,) = said(f"{WEB}environment: {{PASSWORD: 'hunter22{rest}'}}\n")
    assert "environment.PASSWORD" in error and "hunter22" not in error


def test_stray_dollar_sign_is_kept() -> None:
    found = read(f"{WEB}command: [sh, -c, 'test $? = 0 && echo $$$NAME $1']\n", NAME="me")
    assert found.services[0].spec.task.container.args[-1] == "test $? = 0 && echo $me $1"
    assert found.remarks == ('stdin:4: "$?" is not a variable and is kept literally: use "$$?", as Docker requires',)


@pytest.mark.parametrize("end", ["---\n", "...\n", "---\n# done\n---\n"])
def test_trailing_document_marker_is_accepted(end: str) -> None:
    (service,) = read(f"---\n{WEB}user: b\n{end}").services
    assert service.short == "web"


def test_two_services_of_a_stack_cannot_publish_one_port() -> None:
    text = """
services:
  a: {image: x, ports: ["80:80", "81:81/udp", "82"]}
  b: {image: x, ports: ["79-80:79-80", "81:81", "82"]}
  c: {image: x, ports: [{target: 90, published: 90, mode: host}]}
  d: {image: x, ports: [{target: 90, published: 90, mode: host}]}
"""
    assert said(text) == ["stdin:4: services.b.ports: 80/tcp is also published by a: choose another port"]


@pytest.mark.parametrize(
    ("service", "line"),
    [
        ("environment:\n      - A=1\n      - B={{.Foo}}", 6),
        ("environment:\n      - A=1\n      - B: 2", 6),
        ("command:\n      - echo\n      - a: b", 6),
        ("networks:\n      - default\n      - front", 6),
        ("ulimits:\n      nproc: 5\n      files: 5", 6),
        ("ulimits:\n      nofile:\n        soft: 5", 5),
        ("env_file:\n      - {path: a, required: false}\n      - gone.env", 6),
        (f"env_file:\n      - {'a' * 300}", 5),
        ("depends_on:\n      web:\n        condition: healthy", 5),
    ],
)
def test_error_names_the_line_of_the_list_item(service: str, line: int) -> None:
    (sentence,) = said(f"{WEB}{service}\n")
    assert sentence.startswith(f"stdin:{line}: services.web.{service.partition(':')[0]}")
