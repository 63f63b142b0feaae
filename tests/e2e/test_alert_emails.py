"""Alerts by email against Exim: the SMTP client by itself, and a real manager."""

from __future__ import annotations

import base64
import shlex

import pytest

from scripts.cluster import Cluster, until
from swarmpy.manager.alerts.messages import MailMessage
from swarmpy.manager.alerts.smtp import REFUSED_RETRY_S, send_mail
from swarmpy.manager.alerts.transport import DeliveryError, Endpoint
from swarmpy.model.alerts.mail import parse_mail_server
from tests.support.mail_server import PASSWORD, USER, mail_server
from tests.support.pages import commands

pytestmark = [pytest.mark.e2e, pytest.mark.needs("exim")]

JOB = ("service", "create", "--detach", "--name", "backup", "--mode", "replicated-job", "--restart-condition", "none")


@pytest.fixture
async def exim(tmp_path):
    async with mail_server(tmp_path / "exim") as server:
        yield server


async def send(exim, address, *, to=("ops",), login=(USER, PASSWORD), subject="hello", trusts_ca=True):
    endpoint = Endpoint(parse_mail_server(address, *login).url, ca_pem=exim.ca_file.read_text() if trusts_ca else "")
    body = f"Subject: {subject}\r\n\r\n.\r\nend\r\n".encode()
    return await send_mail(endpoint, MailMessage("m1", body, USER, tuple(f"{name}@example.test" for name in to)))


async def failure(exim, address, **options):
    with pytest.raises(DeliveryError) as caught:
        await send(exim, address, **options)
    return caught.value


@pytest.mark.parametrize(
    ("scheme", "port", "login", "protocol"),
    [
        ("", "starttls", (USER, PASSWORD), "esmtpsa"),
        ("smtps://", "implicit", (USER, PASSWORD), "esmtpsa"),
        ("", "login", (USER, PASSWORD), "esmtpsa"),
        ("smtp+plain://", "relay", (), "esmtp"),
    ],
)
async def test_a_message_arrives(exim, scheme, port, login, protocol):
    assert await send(exim, scheme + exim.address(port), login=login) == "a confirmation for ops@example.test"
    (message,) = exim.messages()
    assert protocol in message["Received"].split()
    assert message.get_content().split() == [".", "end"]


async def test_no_password_is_sent_without_verified_tls(exim):
    assert "does not offer STARTTLS" in (await failure(exim, exim.address("relay"))).reason
    for address in (exim.address(), f"smtps://{exim.address('implicit')}"):
        assert "--ca-file" in (await failure(exim, address, trusts_ca=False)).reason
        assert "mismatch" in (await failure(exim, address.replace("localhost", "127.0.0.1"))).reason
    assert "leave out smtps://" in (await failure(exim, f"smtps://{exim.address()}")).reason
    assert exim.messages() == []


async def test_a_refusal_has_the_reply_and_only_rejected_content_is_given_up(exim):
    exim.greylist("new")
    for port, options, reason, is_permanent, delay_s in [
        ("starttls", {"login": (USER, "wrong")}, "rejected the login: 535 ", False, REFUSED_RETRY_S),
        ("login", {"login": (USER, "wrong")}, "rejected the login: 535 ", False, REFUSED_RETRY_S),
        ("starttls", {"login": ()}, "550 log in first", False, REFUSED_RETRY_S),
        ("starttls", {"to": ["new"]}, "deferred the mail to new@example.test: 451 greylisted", False, 0),
        ("starttls", {"subject": "lottery"}, "rejected the message: 550 looks like spam", True, REFUSED_RETRY_S),
    ]:
        error = await failure(exim, exim.address(port), **options)
        assert reason in error.reason
        assert (error.is_permanent, error.retry_after_s) == (is_permanent, delay_s)
        assert error.is_about_login == ("the login" in reason)
    assert exim.messages() == []
    error = await failure(exim, exim.address(), to=["ops", "unknown"])
    assert error.reason == "the mail server rejected the mail to unknown@example.test: 550 no such user"
    assert len(exim.messages()) == 1


async def test_an_alert_outlasts_an_outage_and_greylisting(exim):
    async with Cluster() as cluster:
        node = cluster.manager
        await node.cli("user", "create", "--role", "admin", "anna")  # starts the audit log
        options = ("--smtp", exim.address(), "--smtp-user", USER, "--smtp-password", "-", "--ca-file", exim.ca_file)
        recipients = ("--email", "ops@example.test,new@example.test", "--from", f"Schwärm, prod <{USER}>")
        added = await node.cli("alert", "add", *recipients, *map(str, options), stdin=f"{PASSWORD}\n".encode())
        assert added.out == "email\n"
        assert "ops@example.test, new@example.test" in (await node.cli("alert", "test", "email")).err

        async def wait_for_error(text):
            async def poll():
                return text in (await node.client.alerts.list())[0].last_error

            await until(poll, what=f"the receiver's error has {text!r}", deadline_s=120)

        await exim.stop()
        exim.greylist("new")
        await node.cli(*JOB, "--process", "sh", "-c", "echo 'größer als erlaubt' >&2; exit 3")
        await wait_for_error("connection refused")
        await exim.start()
        await wait_for_error("greylisted")
        await until(lambda: exim.messages("backup"), what="the other recipient has the alert", deadline_s=120)
        exim.greylist()
        await until(lambda: len(exim.messages("backup")) >= 2, what="both recipients have the alert", deadline_s=120)

        (test,), (first, second) = exim.messages("[TEST]"), exim.messages("backup")
        assert test["Subject"] == "[TEST] alerts from this cluster reach this address"
        assert (first["To"], second["To"]) == ("ops@example.test", "new@example.test")
        assert first["From"].addresses[0].display_name == "Schwärm, prod"
        assert first["Subject"] == "[WARNING] service backup failed in run 1"
        assert "größer als erlaubt" in first.get_content()

        async def audit_log():
            return text if "AddReceiver" in (text := (await node.cli("audit", "--format", "json")).out) else ""

        shown = await until(audit_log, what="the receiver is in the audit log", deadline_s=60)
        shown += (await node.cli("alert", "ls", "--format", "json")).out
        forms = (PASSWORD[:8], "p%40ss", base64.b64encode(PASSWORD.encode()).decode())
        assert not any(form in shown + node.log() for form in forms)


async def test_commands_of_the_manual_succeed(exim, tmp_path):
    (tmp_path / "smtp-password.txt").write_text(f"{PASSWORD}\n")
    local = {
        "smtp.example.com": [exim.address(), "--ca-file", str(exim.ca_file)],
        "alerts@example.com": [USER],
        "@smtp-password.txt": [f"@{tmp_path}/smtp-password.txt"],
    }
    async with Cluster() as cluster:
        for command in commands("docs/reference/email-alerts.md"):
            words = shlex.split(command.text)[1:]
            await cluster.manager.cli(*(part for word in words for part in local.get(word, [word])))
    assert [message["To"] for message in exim.messages("[TEST]")] == ["ops@example.com"]
