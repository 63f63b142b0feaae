"""The actions on alert receivers and mutes."""

from __future__ import annotations

from swarmpy.client import Client
from swarmpy.dashboard.actions.base import Form, choice_of, text_of, words_of
from swarmpy.dashboard.formatting import local_time
from swarmpy.errors import invalid
from swarmpy.model.alerts.receivers import MuteKind, ReceiverKind
from swarmpy.util.units import parse_lifetime_s


async def add_receiver(client: Client, _: str, form: Form) -> list[str]:
    name = await client.alerts.add(
        text_of(form, "url"),
        choice_of(form, "type", ReceiverKind),
        name=text_of(form, "name"),
        stacks=words_of(form, "stack"),
        severities=words_of(form, "severity"),
        headers=_parse_headers(text_of(form, "headers")),
    )
    return [f"Added {name}. Send it a test message to check it."]


def _parse_headers(text: str) -> dict[str, str]:
    headers: dict[str, str] = {}
    for line in filter(str.strip, text.splitlines()):
        name, separator, value = line.partition(":")
        if not separator or name in headers:  # the message must not quote the line, which may have a password
            raise invalid("write each header as NAME: VALUE, and each name only once")
        headers[name] = value.strip()
    return headers


async def send_test(client: Client, receiver_id: str, form: Form) -> list[str]:
    reply = await client.alerts.test(receiver_id)
    return [f"The test message was delivered{f': {reply}' if reply else ''}"]


async def remove_receiver(client: Client, receiver_id: str, form: Form) -> list[str]:
    await client.alerts.remove(receiver_id)
    return ["Removed the receiver"]


async def mute(client: Client, _: str, form: Form) -> list[str]:
    kind, duration_s = choice_of(form, "kind", MuteKind), parse_lifetime_s(text_of(form, "for"))
    muted = await client.alerts.mute(kind, text_of(form, "name"), duration_s, comment=text_of(form, "comment"))
    return [f"Muted {muted.name or 'the cluster'} until {local_time(muted.expires_at)}"]


async def unmute(client: Client, _: str, form: Form) -> list[str]:
    await client.alerts.unmute(choice_of(form, "kind", MuteKind), form.get("name", ""))
    return ["Ended the mute"]
