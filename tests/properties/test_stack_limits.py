"""Stack files and environment files take work in proportion to their size, and are refused beyond the limits."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.compose.plan import plan_deploy
from swarmpy.errors import SwarmError
from tests.support.steps import assert_linear, count_steps


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def deploy(files):
    for name, text in files.items():
        Path(name).write_text(text)
    loaded = load([name for name in files if name.endswith(".yml")], {}, stdin=None)
    stack = convert(loaded.document, "s", directory=loaded.directory, environ=loaded.variables, found=loaded.found)
    plan_deploy(stack.services, [], prune=False)
    return stack


def service(keys):
    return {"c.yml": f"services:\n  a: {{image: x, {keys}}}"}


def each(count, line):
    """Repeat a line, with its number for `#` and the next number for `@`."""
    return "".join(line.replace("#", str(number)).replace("@", str(number + 1)) for number in range(count))


def services(count, keys):
    return {"c.yml": "services:\n" + each(count, f"  s#: {{image: x, {keys}}}\n") + f"  s{count}: {{image: x}}\n"}


BOMB = "A0=xxxxxxxxxx\n" + each(10, "A@=" + "${A#}" * 10 + "\n")
REFUSED = {
    "file size": (lambda: {"c.yml": "x" * (5 << 20)}, "larger than 4 MiB"),
    "aliased text": (lambda: {"c.yml": f"x-a: &a {'x' * 20_000}\nx-b: [{'*a,' * 500}]"}, "8 MiB of text"),
    "nesting": (lambda: {"c.yml": "[" * 100}, "the limit is 64 levels"),
    "nested aliases": (lambda: {"c.yml": "x-0: &a0 []\n" + each(70, "x-@: &a@ [*a#]\n")}, "the limit is 64 levels"),
    "key": (lambda: {"c.yml": f"? {'x' * 2000}\n: 1"}, "more than 1024 characters"),
    "extends": (lambda: services(300, "extends: s@"), "chain of extends has more than 64"),
    "include depth": (
        lambda: {"c.yml": "include: [f0]"} | {f"f{n}": f"include: [f{n + 1}]" for n in range(70)},
        "more than 64 levels deep",
    ),
    "include count": (lambda: {"c.yml": f"include: [{'f,' * 501}]", "f": "x-a: 1"}, "more than 500 files"),
    ".env": (lambda: service("user: a") | {".env": BOMB}, ".env:7: A6: the stack has more than 8 MiB"),
    "env_file": (lambda: service("env_file: e") | {"e": BOMB}, "services.a.env_file: the stack has more than 8 MiB"),
    "label_file": (lambda: service("label_file: e") | {"e": BOMB}, "more than 8 MiB"),
    "large env_file": (lambda: service("env_file: e") | {"e": "#" * (2 << 20)}, "larger than 1 MiB"),
    "endless env_file": (lambda: service("env_file: /dev/zero"), "is a device"),
    "endless include": (lambda: {"c.yml": "include: [/dev/zero]"}, "larger than 4 MiB"),
    "repeated env_file": (lambda: service(f"env_file: [{'e,' * 20}]") | {"e": "#" * (1 << 19)}, "8 MiB of text"),
    "variables": (lambda: {"c.yml": f"x-a: {'$A' * 100}", ".env": f"A={'x' * 100_000}"}, "c.yml:1: the stack has more"),
    "nested variables": (lambda: service(f"user: '{'${A:-' * 70}'"), "the limit is 64 levels"),
    "port ranges": (lambda: service("expose: [1-65535, 1-65535]"), "more than 100000 values"),
    "digits": (lambda: service(f"deploy: {{replicas: {'9' * 5000}}}"), "must be an integer"),
    "escape": (lambda: service(r'user: "\UFFFFFFFF"'), "not valid YAML"),
    "errors": (lambda: service(each(200, "k#: 1, ")), "more than 100 errors"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_input_beyond_a_limit_is_refused(name):
    files, message = REFUSED[name]
    with pytest.raises(SwarmError) as raised:
        deploy(files())
    assert message in raised.value.message


def test_a_long_number_is_valid_text():
    (found,) = deploy(service(f"environment: {{A: {'9' * 5000}}}")).services
    assert found.spec.task.container.env == (f"A={'9' * 5000}",)


def test_a_range_of_exposed_ports_that_is_too_long_does_not_stop_the_deploy():
    stack = deploy(service("ports: ['80:80'], expose: [2000-3500]"))
    assert [port.target for port in stack.services[0].spec.endpoint.ports] == [80]
    assert "services.a.expose is ignored" in stack.remarks[0]


SHAPES = {
    "dependencies": lambda n: services(n, "depends_on: [s@]"),
    "names with dots": lambda n: {"c.yml": "services:\n" + each(n, "  s.#: {image: x}\n")},
    "missing dependencies": lambda n: service(f"depends_on: [{each(4 * n, 'm#,')}]"),
    "warnings": lambda n: service(f"sysctls: {{{each(4 * n, 'vm.a#: $V#,')}}}"),
    "tabs": lambda n: {"c.yml": "a:" + "\t" * 20 * n + "b"},
    "env lines": lambda n: service("env_file: e") | {"e": each(4 * n, "A#='x\nB#=$A#\n")},
}


@pytest.mark.parametrize("name", SHAPES)
def test_work_grows_linearly(name):
    assert_linear(lambda size: deploy(SHAPES[name](size)), size=25)


TOKENS = (*"${}[]:-?,'\"\\#&*!|>=\t \n", "${A:-", "$A", "A=", "a: ", "- ", "<<: ", "export ", "1", "\n  ", "&a ", "*a ")


@pytest.mark.parametrize("seed", range(30))
def test_work_per_byte_is_bounded(seed):
    rng = random.Random(seed)
    prefix, unit = ("".join(rng.choices(TOKENS, k=rng.randint(1, 4))) for _ in range(2))
    text = prefix + unit * (1000 // len(unit))
    quoted = text.replace("'", "''")
    for files in ({"c.yml": text}, service(f"user: '{quoted}'"), service("env_file: .env") | {".env": text}):
        count_steps(lambda files=files: deploy(files), limit=50_000 + 1500 * len(text))
