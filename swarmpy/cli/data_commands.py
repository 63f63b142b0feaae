"""`swarmpy config` and `swarmpy secret`, which have the same commands."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import click
import msgspec

from swarmpy.cli.batch import apply_to_each, collect_each
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import list_options, show_list, show_objects, show_pretty
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.session import Session
from swarmpy.docker_json.configs_secrets import config_document, secret_document
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.errors import invalid
from swarmpy.model.spec.config import MAX_CONFIG_BYTES, Config, ConfigSpec
from swarmpy.model.spec.labels import parse_label_filters
from swarmpy.model.spec.payloads import ARCHIVE_LABEL
from swarmpy.model.spec.secret import MAX_SECRET_BYTES, Secret, SecretSpec
from swarmpy.parsing.data import read_data, read_data_file
from swarmpy.parsing.pairs import parse_labels
from swarmpy.util.template.optional_fields import sorted_by_key

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.configs import Configs
    from swarmpy.client.secrets import Secrets

    DataApi: TypeAlias = Configs | Secrets

FILTERS: Final = ("id", "name", "label")
NAME_COLUMNS: Final = {"ID": "ID", "NAME": "Name"}
TIME_COLUMNS: Final = {"CREATED": "CreatedAt", "UPDATED": "UpdatedAt"}


@dataclass(frozen=True, slots=True)
class ConfigOrSecretCommandSettings:
    """The settings that differ between the config and secret commands: name, size limit, client API and columns."""

    noun: str
    max_bytes: int
    spec: Callable[..., Any]
    calls: Callable[[Client], Any]
    document: Callable[[Any], Document]
    columns: Mapping[str, str]
    refused: str
    change: str


def config_inspect_document(config: Config) -> Document:
    """Return the `inspect` JSON document for a config."""
    from swarmpy.util.template import Base64Bytes

    document = config_document(config)
    document["Spec"]["Data"] = Base64Bytes(document["Spec"]["Data"])
    return document


CONFIG: Final = ConfigOrSecretCommandSettings(
    "config",
    MAX_CONFIG_BYTES,
    ConfigSpec,
    lambda client: client.configs,
    config_inspect_document,
    NAME_COLUMNS | TIME_COLUMNS,
    "",
    "update",
)
SECRET: Final = ConfigOrSecretCommandSettings(
    "secret",
    MAX_SECRET_BYTES,
    SecretSpec,
    lambda client: client.secrets,
    secret_document,
    NAME_COLUMNS | {"DRIVER": "Driver"} | TIME_COLUMNS,
    "driver/d=",
    "rotate",
)


def _group(kind: ConfigOrSecretCommandSettings, synonyms: dict[str, str]) -> click.Group:
    makers = (_create_command, _ls_command, _inspect_command, _update_command, _rm_command)
    return CommandGroup(
        kind.noun, commands=[make(kind) for make in makers], help=f"Manage {kind.noun}s.", synonyms=synonyms
    )


def _create_command(kind: ConfigOrSecretCommandSettings) -> click.Command:
    @click.command(help=f"Create a {kind.noun} from a file, or from standard input with `-`.")
    @click.option("-l", "--label", "labels", multiple=True, metavar="KEY=VALUE", help="Set a label.")
    @click.option(
        "--template-driver", default="", metavar="DRIVER", help="Template driver: golang expands {{placeholders}}."
    )
    @unsupported_flags(kind.refused)
    @click.argument("name", metavar=kind.noun.upper())
    @click.argument("file", metavar="FILE|-")
    @click.pass_obj
    def create(session: Session, labels: Sequence[str], template_driver: str, name: str, file: str) -> None:
        data = read_input(session, kind, file)
        spec = kind.spec(name=name, labels=parse_labels(labels), data=data, template_driver=template_driver)

        async def work(client: Client) -> Config | Secret:
            created: Config | Secret = await kind.calls(client).create(spec)
            return created

        session.echo(session.run(work).id)

    return create


def read_input(session: Session, kind: ConfigOrSecretCommandSettings, file: str) -> bytes:
    """Read a file, or stdin for `-`. Raise INVALID_ARGUMENT if it is too large or unreadable."""
    if file == "-":
        # Keep the text stream in a variable: if it were garbage-collected, it would close its `buffer`.
        standard_input = session.stdin()
        return read_data(standard_input.buffer, "standard input", kind.max_bytes)
    return read_data_file(Path(file), kind.max_bytes)


def _ls_command(kind: ConfigOrSecretCommandSettings) -> click.Command:
    @click.command(help=f"List {kind.noun}s.")
    @filter_option
    @list_options
    @click.pass_obj
    def ls(session: Session, filters: Sequence[str], format_: str, quiet: bool) -> None:
        wanted = parse_filters(filters, FILTERS)

        async def work(client: Client) -> list[Config | Secret]:
            from swarmpy.client import SecretFilter

            selection = SecretFilter(
                ids=wanted["id"], names=wanted["name"], labels=parse_label_filters(wanted["label"])
            )
            found: list[Config | Secret] = await kind.calls(client).list(selection)
            return found

        rows = [
            _row(item, session.now())
            for item in sorted(session.run(work), key=lambda item: natural_sort_key(item.name))
        ]
        show_list(session, kind.columns, rows, format_=format_, quiet=quiet)

    return ls


def _inspect_command(kind: ConfigOrSecretCommandSettings) -> click.Command:
    @click.command(
        help=f"Show {kind.noun}s in detail{', including their data' if kind is CONFIG else ', without their data'}."
    )
    @click.option("--pretty", is_flag=True, help="Print human-readable text instead of JSON.")
    @click.option(
        "-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template."
    )
    @click.argument("refs", metavar=f"{kind.noun.upper()}...", nargs=-1, required=True)
    @click.pass_obj
    def inspect(session: Session, refs: Sequence[str], pretty: bool, format_: str) -> int:
        if pretty and format_:
            raise usage_error("--format and --pretty are mutually exclusive")

        async def get(client: Client, ref: str) -> Config | Secret:
            item: Config | Secret = await kind.calls(client).get(ref)
            return item

        found, failed = collect_each(session, refs, get)
        if pretty:
            show_pretty(session, (_format_pretty(item) for _, item in found))
        else:
            show_objects(session, [kind.document(item) for _, item in found], format_=format_)
        return failed

    return inspect


def _update_command(kind: ConfigOrSecretCommandSettings) -> click.Command:
    noun = kind.noun

    @click.command(kind.change, help=f"Replace the data of a {noun}, and update the services that use it.")
    @click.option(
        "-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the services to converge."
    )
    @click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
    @click.argument("ref", metavar=noun.upper())
    @click.argument("file", metavar="FILE|-")
    @click.pass_obj
    def change(session: Session, ref: str, file: str, detach: bool, quiet: bool) -> None:
        from swarmpy.cli.rotation import follow_rollout

        data = read_input(session, kind, file)

        async def work(client: Client) -> None:
            api = kind.calls(client)
            current = await api.get(ref)
            if source := current.spec.labels.get(ARCHIVE_LABEL):
                raise invalid(
                    f"{noun} {current.name} holds {source!r}, which was uploaded with a stack: edit the local files "
                    "and run `swarmpy stack deploy`"
                )
            spec = msgspec.structs.replace(current.spec, data=data)
            updated = await api.update(current.id, spec, again=True)
            latest = getattr(updated, noun)
            session.echo(
                f"{latest.name}: version {latest.number}{'' if latest.number != current.number else ', unchanged'}"
            )
            for warning in updated.warnings:
                session.warn(f"Warning: {warning}")
            await follow_rollout(session, client, noun, latest, updated.service_ids, detach=detach, quiet=quiet)

        session.run(work)

    return change


def _rm_command(kind: ConfigOrSecretCommandSettings) -> click.Command:
    @click.command(help=f"Remove {kind.noun}s that no service uses.")
    @click.argument("refs", metavar=f"{kind.noun.upper()}...", nargs=-1, required=True)
    @click.pass_obj
    def rm(session: Session, refs: Sequence[str]) -> int:
        return apply_to_each(session, refs, lambda client, ref: kind.calls(client).remove(ref))

    return rm


def _row(item: Config | Secret, now_s: float) -> dict[str, Any]:
    return {
        "ID": item.id,
        "Name": item.name,
        "CreatedAt": format_ago(item.created_at, now_s),
        "UpdatedAt": format_ago(item.updated_at, now_s),
        "Labels": sorted_by_key(item.spec.labels),
        "Driver": "",
    }


def _format_pretty(item: Config | Secret) -> str:
    labels = [f" - {key}={value}" for key, value in sorted_by_key(item.spec.labels).items()]
    return "\n".join(
        (
            f"ID:\t\t\t{item.id}",
            f"Name:\t\t\t{item.name}",
            f"Version:\t\t{item.number}",
            *(["Labels:", *labels] if labels else []),
            f"Created at:\t\t{format_timestamp(item.created_at)}",
            f"Updated at:\t\t{format_timestamp(item.updated_at)}",
            *(["Data:", item.spec.data.decode("utf-8", "replace")] if isinstance(item, Config) else []),
        )
    )


config: Final = _group(CONFIG, {"rotate": "update"})
secret: Final = _group(SECRET, {"update": "rotate"})
