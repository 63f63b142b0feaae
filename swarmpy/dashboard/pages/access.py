"""The admins' pages of users, tokens and the audit log."""

from __future__ import annotations

from contextlib import aclosing
from typing import Final

from swarmpy.client import Client
from swarmpy.dashboard.pages.base import Page, PageContext
from swarmpy.model.access.audit import AuditRecord

AUDIT_RECORDS_SHOWN: Final = 1000
_END_OF_LOG: Final = 2**62


def user_list(view: PageContext) -> Page:
    users = view.query("users", lambda client: client.users.list())
    shown = view.paginate([user for user in users.value or () if view.matches(user.name)])
    return Page("users.html", "Users", {"users": users, "shown": shown})


def token_list(view: PageContext) -> Page:
    tokens = view.query("tokens", lambda client: client.tokens.list())
    users = {user.id: user for user in view.query("users", lambda client: client.users.list()).value or ()}
    rows = [
        token
        for token in tokens.value or ()
        if view.matches(token.name, token.kind, users[token.user_id].name if token.user_id in users else "")
    ]
    return Page("tokens.html", "Tokens", {"tokens": tokens, "users": users, "shown": view.paginate(rows)})


def audit_log(view: PageContext) -> Page:
    records = view.query("audit", _fetch_latest_records)
    rows = [
        record
        for record in records.value or ()
        if view.matches(
            record.user, record.source, record.call, record.result, *(target.name for target in record.targets)
        )
    ]
    values = {"records": records, "shown": view.paginate(rows), "limit": AUDIT_RECORDS_SHOWN}
    return Page("audit.html", "Audit log", values)


async def _fetch_latest_records(client: Client) -> list[AuditRecord]:
    async with aclosing(client.audit.read(after=_END_OF_LOG)) as pages:
        last = (await anext(pages)).last
    after = max(0, last - AUDIT_RECORDS_SHOWN)
    return [record async for page in client.audit.read(after=after) for record in page.records][::-1]
