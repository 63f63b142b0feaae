"""The template language of --format."""

from __future__ import annotations

from typing import Any

import pytest

from swarmpy.cli.output import table
from swarmpy.errors import SwarmError
from swarmpy.util import template
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument, TruthyEmptyObject

DATA: dict[str, Any] = {
    "Name": "web",
    "Labels": "zone=b,x=y",
    "Ports": [{"Port": 80}, {"Port": 81}],
    "Spec": {"Labels": {"zone": "a"}, "Args": ["a", "b"], "Empty": None, "On": True, "Half": 0.5, "Whole": 2.0},
}


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("plain", "plain"),
        ("{{.Name}}", "web"),
        ("{{ .Name }}!", "web!"),
        ("{{- .Name -}}", "web"),
        ("a  {{- .Name -}} b {{/* no more */}}", "awebb "),
        (r"{{.Name}}\t{{.Spec.On}}\n", "web\ttrue\n"),
        ("{{json .Spec.Labels}}", '{"zone":"a"}'),
        ('{{index .Spec.Labels "zone"}}', "a"),
        ("{{index .Spec.Args 1}}", "b"),
        ('{{join .Spec.Args ", "}}', "a, b"),
        ("{{len .Spec.Args}} {{upper .Name}} {{lower .Name}}", "2 WEB web"),
        ("{{.Spec.Empty}}|{{index .Ports 0 | json}}", '<nil>|{"Port":80}'),
        ("{{(index .Spec.Empty 0).HostPort}}{{index .Spec.Empty 0}}|", "|"),
        ("{{.Spec.Args}} {{.Spec.Half}} {{.Spec.Whole}}", "[a b] 0.5 2"),
        ("{{range .Spec.Args}}{{.}} {{end}}", "a b "),
        ("{{range $i, $v := .Spec.Args}}{{$i}}{{$v}}{{$.Name}} {{end}}", "0aweb 1bweb "),
        ("{{range $name, $value := .Spec.Labels}}{{$name}}={{$value}}{{else}}none{{end}}", "zone=a"),
        ("{{range .Spec.Empty}}x{{else}}none{{end}}", "none"),
        ("{{range .Ports}}{{.Port}}/{{end}}{{(index .Ports 0).Port}}", "80/81/80"),
        ('{{if eq .Name "db" "web"}}yes{{else}}no{{end}}', "yes"),
        ("{{if not .Spec.On}}a{{else if and .Name .Spec.Empty}}b{{else}}c{{end}}", "c"),
        ("{{with .Spec}}{{.On}}{{end}}{{with .Spec.Empty}}x{{end}}", "true"),
        ("{{$x := .Spec}}{{$x.Labels.zone}}", "a"),
        ('{{.Name | upper | printf "%-5s|%q" "x"}}', 'x    |"WEB"'),
        ('{{printf "%.1f%% %d %v" 2 3 .Spec.On}}', "2.0% 3 true"),
        ('{{slice .Name 0 2}} {{println .Name 1}}{{join (split "a/b" "/") "+"}}', "we web 1\na+b"),
        ('{{.Label "zone"}}{{.Label "nope"}}{{index .Spec.Labels "nope"}}', "b"),
        ("{{if gt (len .Spec.Args) 1}}many{{end}}{{`{`}}", "many{"),
        (r'{{"\033[1m\x41\u00e9\U0001F40B\"\\é"}}', '\033[1mAé🐋"\\é'),
        ('{{"a\tb"}}{{printf "%c%c%c" 65 55296 99999999999}}', "a\tbA\ufffd\ufffd"),
    ],
)
def test_templates(source: str, text: str) -> None:
    assert template.parse(source).render(DATA) == text


@pytest.mark.parametrize(
    ("source", "sentence"),
    [
        ("{{.Nope}}", "there is no field .Nope; known fields: .Name .Labels .Ports .Spec"),
        ("{{.Spec.Nope}}", "known fields: .Spec.Labels .Spec.Args .Spec.Empty .Spec.On .Spec.Half .Spec.Whole"),
        ("{{.Name.First}}", "there is no field .Name.First: .Name has no fields"),
        ("{{.Name", "has an unmatched {{"),
        ("Name}}", "has an unmatched }}"),
        ("{{range .Spec.Args}}", "{{range .Spec.Args}} in the template '{{range .Spec.Args}}' has no {{end}}"),
        ("{{end}}", "has no matching if, with or range"),
        ("{{range .Name}}x{{end}}", "range needs a list or a mapping, not 'web'"),
        ("{{range .Ports}}{{.Nope}}{{end}}", "there is no field .Nope; known fields: .Port"),
        ("{{$x}}", "undefined variable $x"),
        ("{{(.Name}}", "is missing a closing parenthesis"),
        ("{{.Name 3}}", "cannot pass 3 to a non-function"),
        ("{{.Name ;}}", "has invalid syntax"),
        ("{{nope .Name}}", "is not supported"),
        ('{{printf "%s"}}', "printf has no value for %s"),
        ('{{printf "%100000000d" 1}}', "add up to more than 10000"),
        ('{{printf "%.100000000f" 1}}', "add up to more than 10000"),
        (r'{{"\x4"}}', "has an invalid escape sequence"),
        (r'{{"\ud800"}}', "has an invalid escape sequence"),
        ("{{" + "9" * 5000 + "}}", "is not supported"),
        (r'{{"\U7fffffff"}}', "has an invalid escape sequence"),
        ("{{" + "(" * 5000 + "1" + ")" * 5000 + "}}", "is nested too deeply"),
        ("{{if 1}}" * 5000 + "{{end}}" * 5000, "is nested too deeply"),
        ("{{}}", "is not supported"),
        ("{{json}}", "invalid arguments for json (none)"),
        ("{{index .Spec.Args 9}}", "invalid arguments for index (['a', 'b'] 9): list index out of range"),
        ("{{len .Spec.On}}", "invalid arguments for len (True): object of type 'bool' has no len()"),
    ],
)
def test_invalid_templates_report_the_problem(source: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        template.parse(source).render(DATA)
    assert sentence in str(caught.value)


def test_omitted_fields_render_as_empty() -> None:
    data = OmitEmptyDocument({"Name": "web"}, Health=None, Mounts=[], Labels={"a": "b"})
    assert data == {"Name": "web", "Labels": {"a": "b"}}
    source = "{{if .Health}}a{{else}}b{{end}} {{range .Mounts}}x{{end}}{{len .Mounts}} {{json .Health}}"
    assert template.parse(source).render(data) == "b 0 null"
    with pytest.raises(SwarmError, match=r"there is no field \.Health\.Status: \.Health is empty"):
        template.parse("{{.Health.Status}}").render(data)
    with pytest.raises(SwarmError, match=r"known fields: \.Name \.Labels \.Health \.Mounts"):
        template.parse("{{.Nope}}").render(data)


def test_user_keyed_maps_render_as_in_go() -> None:
    """Scripts compare with what Go prints of such a mapping, of a list, and of what is not there."""
    data = {
        "Labels": FreeFormMapping(b="2", a="1"),
        "Ports": FreeFormMapping({"80/tcp": [{"HostPort": "8080"}], "81/tcp": None}),
    }
    assert template.parse("{{.Labels}} {{.Labels.a}} {{.Labels.nope.more}}").render(data) == "map[a:1 b:2] 1 <no value>"
    assert template.parse("{{if .Labels.nope}}x{{else}}none{{end}}").render(data) == "none"
    assert template.parse("{{.Ports}}").render(data) == 'map[80/tcp:[{"HostPort":"8080"}] 81/tcp:<nil>]'


def test_fields_match_go_and_json_names() -> None:
    data = {"Id": "1", "HostConfig": {"NanoCpus": 5, "Dns": []}, "Labels": FreeFormMapping(id="2")}
    assert template.parse("{{.ID}} {{.HostConfig.NanoCPUs}} {{.HostConfig.DNS}}").render(data) == "1 5 []"
    assert template.parse("{{.Labels.ID}}").render(data) == "<no value>"


def test_timestamps_have_go_time_methods() -> None:
    at = {"At": "2023-11-14T22:13:20.250000Z", "Update": {"StartedAt": "1970-01-01T00:00:01Z"}, "Name": "web"}
    for source, text in {
        "{{.At.Unix}} {{.Update.StartedAt.Unix}} {{.At.UnixMilli}}": "1700000000 1 1700000000250",
        '{{.At.Format "2006-01-02 15:04:05 MST"}}': "2023-11-14 22:13:20 UTC",
        '{{range .List}}{{end}}{{with .Update}}{{.StartedAt.Format "Mon, 02 Jan 06"}}{{end}}': "Thu, 01 Jan 70",
    }.items():
        assert template.parse(source).render({**at, "List": []}) == text
    for source in ("{{.Name.Unix}}", "{{.At.Year}}", '{{.Name.Format "2006"}}'):
        with pytest.raises(SwarmError):
            template.parse(source).render(at)


def test_null_renders_as_dockers_zero_value() -> None:
    data = OmitEmptyDocument({"Cmd": None, "Env": ["A=1"]}, {"Cmd": [], "Env": []})
    assert data == {"Cmd": None, "Env": ["A=1"]}
    assert template.parse("{{.Cmd}} {{len .Cmd}} {{.Env}}").render(data) == "[] 0 [A=1]"


def test_empty_object_is_truthy() -> None:
    data = {"Mode": OmitEmptyDocument({"Global": TruthyEmptyObject()}, Replicated=None)}
    source = "{{if .Mode.Global}}global{{else}}{{.Mode.Replicated.Replicas}}{{end}} {{.Mode.Replicated}}"
    assert template.parse(source).render(data) == "global <nil>"
    assert template.parse("{{not .Mode.Global}} {{and .Mode.Global 1}}").render(data) == "false 1"


def test_columns_are_at_least_ten_wide_and_three_apart() -> None:
    assert table.render([["ID", "NAME"], ["1", "a-long-name-x"], ["2", ""]]) == (
        "ID        NAME\n1         a-long-name-x\n2"
    )
    assert table.render([]) == ""


def test_long_cells_are_cut_with_an_ellipsis() -> None:
    assert table.shorten("abcdef", 6) == "abcdef"
    assert table.shorten("abcdefg", 6) == "abcde…"
