"""Output formats for lists and objects: table, JSON, template or IDs only."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

import click

from swarmpy.cli.output import table
from swarmpy.cli.session import Session
from swarmpy.util import template

Command = TypeVar("Command", bound=Callable[..., Any])

Row = Mapping[str, Any]

TABLE: Final = "table"
_WORD_BOUNDARY: Final = r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z]{2})(?=[A-Z][a-z])"


def format_option(command: Command) -> Command:
    """Add `--format` to a command that prints a table."""
    return click.option(
        "--format",
        "format_",
        default="table",
        metavar="FORMAT",
        help="Output format: `table`, `json`, a Go template such as '{{.ID}} {{.Name}}', or `table TEMPLATE`.",
    )(command)


def json_option(command: Command) -> Command:
    """Add `--format text|json`, as `as_json`, to a command whose report is not a plain table."""
    return click.option(
        "--format",
        "as_json",
        type=click.Choice(["text", "json"]),
        default="text",
        callback=lambda _context, _option, value: value == "json",
        help="Output format (default: text).",
    )(command)


def list_options(command: Command) -> Command:
    """Add `--format` and `-q` to a command that lists things."""
    return click.option("-q", "--quiet", is_flag=True, help="Only print IDs.")(format_option(command))


def is_default_table(format_: str) -> bool:
    """Return whether `--format` selects the default table."""
    return format_ in (TABLE, "")


def is_table_format(format_: str) -> bool:
    """Return whether `--format` selects a table, with default or custom columns."""
    return is_default_table(format_) or format_.startswith(TABLE)


def show_list(
    session: Session,
    columns: Mapping[str, str],
    rows: Sequence[Row],
    *,
    format_: str,
    quiet: bool,
    key: str = "ID",
) -> None:
    """Print `rows` in the requested format.

    Args:
        columns: maps each column header to the row field that it shows.
        key: the field to print with `quiet`.
    """
    if quiet and is_default_table(format_):
        _print_lines(session, (str(row[key]) for row in rows))
    elif is_default_table(format_):
        shown = ([header, *_to_strings([row[field] for row in rows])] for header, field in columns.items())
        session.echo(table.render_columns(shown))
    elif format_ == "json":
        _print_lines(session, (template.as_json(row) for row in rows))
    elif is_table_format(format_):
        _print_template_table(session, columns, rows, format_.removeprefix(TABLE).strip(" "))
    else:
        parsed = template.parse(format_)
        _print_lines(session, (parsed.render(_to_template_row(row)) for row in rows))


def _to_strings(values: list[Any]) -> list[str]:
    """Convert a column's values to strings, with a fast path for columns that contain only strings."""
    if {*map(type, values)} <= {str}:
        return values
    return ["" if value is None else template.format_value(value) for value in values]


def _to_template_row(row: Row) -> Row:
    """Prepare a row for a template: None becomes empty, and dicts print as key=value pairs."""
    texts = {name: "" for name, value in row.items() if value is None}
    return {
        name: template.LabelPairs(value) if isinstance(value, dict) else value for name, value in row.items()
    } | texts


def _print_template_table(session: Session, columns: Mapping[str, str], rows: Sequence[Row], source: str) -> None:
    parsed = template.parse(source)
    headers = {field: header for header, field in columns.items()}
    lines = (
        parsed.render_header(lambda field: headers.get(field) or _derive_header(field)),
        *map(parsed.render, map(_to_template_row, rows)),
    )
    session.echo(table.render([line.split("\t") for line in lines]))


def _derive_header(field: str) -> str:
    """Derive a header for a custom column: `TLS STATUS` for `TLSStatus`, or a label key's last component."""
    kind, _, label = field.partition(".")
    if kind == "Label":
        return label.rpartition(".")[2].replace("-", " ").replace("_", " ")
    return re.sub(_WORD_BOUNDARY, " ", field).upper()


def show_objects(session: Session, documents: Sequence[Row], *, format_: str) -> None:
    """Print `inspect` output: a JSON array, or each document rendered with a template."""
    if format_ in ("", "json"):
        documents = list(documents)
        session.echo(template.as_json(documents) if format_ else json.dumps(documents, indent=4, ensure_ascii=False))
        return
    parsed = template.parse(format_)
    _print_lines(session, (parsed.render(document) for document in documents))


def show_json(session: Session, *documents: Row) -> None:
    """Print each document as one line of JSON."""
    _print_lines(session, map(template.as_json, documents))


def show_pretty(session: Session, texts: Iterable[str]) -> None:
    """Print `inspect --pretty` texts, separated by blank lines."""
    if shown := "\n\n".join(texts):
        session.echo(shown)


def _print_lines(session: Session, lines: Any) -> None:
    session.out.writelines(f"{line}\n" for line in lines)
