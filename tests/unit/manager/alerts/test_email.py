"""Tests of email receivers: their settings, their messages, their queues, and the SMTP client's waits."""

from __future__ import annotations

import asyncio
import email
import email.policy
import itertools
import string
from contextlib import asynccontextmanager, suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from swarmpy.api.v1 import alerts_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.messages import MailMessage, alert_message
from swarmpy.manager.alerts.smtp import REFUSED_RETRY_S, alternate_families, ehlo_name, send_mail
from swarmpy.manager.alerts.transport import DeliveryError, Endpoint
from swarmpy.manager.store.tables import ALERTS, CLUSTERS
from swarmpy.model import features
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.alerts.mail import MAX_RECIPIENTS, parse_mail_server
from swarmpy.model.alerts.receivers import Alert, AlertReceiver, ReceiverKind
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.workload.task import sanitize_text
from tests.support.ports import free_port
from tests.support.store import FakeProposer, put, running_store
from tests.unit.manager.alerts.test_alerts import DOWN, UP, Rig

SERVER = "smtp://alerts%40example.test:hunter2@mail.example.test:587"
ANNA, BEN = "anna@example.test", "ben@example.test"
MESSAGE = MailMessage("m1", b"Subject: hello\r\n\r\n", ANNA, (BEN,))


class MailRig(Rig):
    """Also takes emails. `refusals` has the error for each recipient that the server does not accept."""

    def __init__(self, store, log):
        super().__init__(store, log)
        self.refusals, self.tries, self.inbox = {}, [], []

    async def send(self, endpoint, message):
        if not isinstance(message, MailMessage):
            return await super().send(endpoint, message)
        for recipient in message.recipients:
            self.tries.append(self.clock.monotonic())
            if recipient in self.refusals:
                raise self.refusals[recipient]
            self.inbox.append((recipient, parse(message)))
        return "a confirmation"

    def subjects(self, recipient):
        return [message["Subject"] for to, message in self.inbox if to == recipient]

    def undelivered(self):
        return [issue for issue in self.loop.list_issues() if issue.condition == "alerts_undelivered"]

    async def add_email(self, url=SERVER, recipients=(ANNA,), **options):
        return await self.add(url, "email", recipients=recipients, **options)


def parse(message):
    return email.message_from_bytes(message.body, policy=email.policy.strict)


@pytest.fixture
async def rig():
    log = FakeProposer()
    async with running_store(log) as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        yield MailRig(store, log)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("Mail.example.test.", "smtp://mail.example.test:587"),
        ("mail:465", "smtps://mail:465"),
        ("smtp://mail:465/", "smtps://mail:465"),
        ("mail:2465", "smtps://mail:2465"),
        ("smtp://mail:2465", "smtp://mail:2465"),
        ("mail:2587", "smtp://mail:2587"),
        ("smtps://mail", "smtps://mail:465"),
        ("[::1]:2525", "smtp://[::1]:2525"),
        ("smtp+plain://10.0.0.1", "smtp+plain://10.0.0.1:25"),
        ("smtp://a@b.test:p%2F@mail", "smtp://a%40b.test:p%2F@mail:587"),
    ],
)
def test_the_port_and_the_kind_of_tls_follow_from_each_other(text, url):
    assert parse_mail_server(text).url == url


@given(*[st.text(f"{string.punctuation} a41ß€", min_size=1, max_size=30)] * 2)
def test_any_login_survives_the_stored_url(username, password):
    stored = parse_mail_server(parse_mail_server("mail", username, password).url)
    assert (stored.username, stored.password, stored.host) == (username, password, "mail")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"url": "smtp://user:hunter2/x@mail"}, "--smtp-password"),
        ({"url": "https://user:hunter2@mail"}, "mail server is not valid"),
        ({"url": "a..b"}, "mail server is not valid"),
        ({"url": "mail:0"}, "mail server is not valid"),
        ({"url": "smtp+plain://a%40b:hunter2@mail"}, "never sent without TLS"),
        ({"url": "smtp://:hunter2@mail"}, "both a user and a password"),
        ({"url": "smtp://a%40b:hunter2%00@mail"}, "one line"),
        ({"url": "smtp://a%40b:hunter2%C2%A0x@mail"}, "no-break space"),
        ({"url": "smtp://apikey:hunter2@mail"}, "--from"),
        ({"url": "smtp+plain://mail", "sender": ANNA, "ca_pem": "x"}, "no effect without TLS"),
        ({"sender": f"a\r\nBcc: {BEN} <{ANNA}>"}, "sender"),
        ({"sender": f"=?utf-8?q?=0A?= <{ANNA}>"}, "sender"),
        ({"recipients": [f"{ANNA}\n"]}, "recipient"),
        ({"recipients": [f"{ANNA}> NOTIFY=NEVER"]}, "recipient"),
        ({"recipients": []}, "1 to 10 recipients"),
        ({"recipients": [f"a{number}@b" for number in range(11)]}, "1 to 10 recipients"),
        ({"headers": {"Bcc": BEN}}, "only to webhooks"),
    ],
)
async def test_bad_settings_are_rejected_without_quoting_the_password(rig, options, message):
    with pytest.raises(SwarmError, match=message) as caught:
        await rig.add_email(**options)
    assert caught.value.code is Code.INVALID_ARGUMENT
    assert "hunter2" not in caught.value.message


async def test_the_mail_password_is_encrypted(rig):
    await rig.add_email()
    assert b"hunter2" not in b"".join([*rig.store.snapshot(), *rig.log.log, (await rig.status()).SerializeToString()])
    await rig.api.TestReceiver(pb.TestReceiverRequest(ref="email"), None)
    ((_, message),) = rig.inbox
    assert message["From"] == "alerts@example.test"


@given(*[st.text('ab =?:<"\\\t\r\n\0\x85\N{LINE SEPARATOR}ö€', max_size=300)] * 2)
@example("web\r\nBcc: ben@example.test\r\n\r\nbody", "\r\n.\r\nMAIL FROM:<ben@example.test>")
@example("=?utf-8?q?=0D=0ABcc:_ben@example.test?=", "x" * 2000)
@example("größe " * 40, "")
@example("x" * 2000, "")
def test_any_name_stays_text_in_the_subject(name, cause):
    receiver = AlertReceiver("r", "email", ReceiverKind.EMAIL, b"", recipients=(ANNA,), sender=f'"A, b" <{BEN}>')
    issue = ClusterIssue("key", "warning", "node", "n1", name, f"node {name} is down", cause)
    message = alert_message(Alert("a1", "r", issue, recipient=ANNA), receiver, Cluster(id="c"))
    mail = parse(message)
    assert set(mail) == {"From", "To", "Subject", "Date", "Message-ID", "Auto-Submitted", "MIME-Version"} | {
        "Content-Type",
        "Content-Transfer-Encoding",
    }
    assert mail["Subject"].split() == sanitize_text(f"[WARNING] {issue.summary}").split()
    assert (mail["From"].addresses[0].display_name, mail["Message-ID"]) == ("A, b", "<a1-firing@example.test>")
    assert all(word in mail.get_content() for word in cause.split())
    assert message.body.isascii()
    assert all(len(line) <= 998 and b"\n" not in line and b"\r" not in line for line in message.body.split(b"\r\n"))


async def test_a_greylisted_recipient_delays_no_other_and_no_one_gets_a_message_twice_across_leaders(rig):
    await rig.add_email(recipients=[ANNA, BEN, ANNA])
    rig.refusals[BEN] = DeliveryError("451 greylisted")
    async with rig.leading():
        await rig.set_node(DOWN, for_s=10)
        await rig.set_node(UP, for_s=10)
        assert rig.subjects(ANNA) == ["[CRITICAL] node node1 is down", "[RESOLVED] node node1 is down"]
        assert ((await rig.status()).queued, (await rig.status()).last_error) == (2, "451 greylisted")
    async with rig.leading():
        await rig.clock.advance(880)
        rig.refusals.clear()
        await rig.clock.advance(61)
        assert (await rig.status()).last_error == ""
    assert rig.subjects(BEN) == rig.subjects(ANNA) == ["[CRITICAL] node node1 is down", "[RESOLVED] node node1 is down"]
    (_, firing), (_, resolved) = rig.inbox[2:]
    assert resolved["In-Reply-To"] == firing["Message-ID"] != resolved["Message-ID"]
    assert (resolved["Date"].datetime - firing["Date"].datetime).seconds in range(10, 20)
    assert not rig.store.view().all(ALERTS)


async def test_a_rejected_login_is_an_issue_that_other_receivers_get_and_that_outlasts_a_leader(rig):
    await rig.add_email()
    await rig.add()
    rig.refusals[ANNA] = DeliveryError("535 wrong password", retry_after_s=REFUSED_RETRY_S)
    async with rig.leading():
        await rig.set_node(DOWN, for_s=50)
        assert rig.undelivered() == []
        await rig.clock.advance(20)
        assert [(issue.name, issue.cause) for issue in rig.undelivered()] == [("email", "535 wrong password")]
        await rig.clock.advance(1200)
    assert {later - at for at, later in itertools.pairwise(rig.tries)} == {REFUSED_RETRY_S}
    assert rig.sent("summary") == ["node node1 is down", "alert receiver email does not get its messages"]
    async with rig.leading():
        await rig.clock.advance(20)
        assert rig.sent() == ["firing", "firing"]
        rig.refusals.clear()
        await rig.clock.advance(REFUSED_RETRY_S)
        assert (rig.undelivered(), rig.sent()) == ([], ["firing", "firing", "resolved"])
    assert rig.subjects(ANNA)[0] == "[CRITICAL] node node1 is down"


async def test_a_rejected_login_is_not_repeated_for_each_recipient(rig):
    recipients = [f"user{number}@example.test" for number in range(MAX_RECIPIENTS)]
    await rig.add_email(recipients=recipients)
    refusal = DeliveryError("535 wrong password", retry_after_s=REFUSED_RETRY_S, is_about_login=True)
    rig.refusals = dict.fromkeys(recipients, refusal)
    async with rig.leading():
        await rig.set_node(DOWN, for_s=2 * REFUSED_RETRY_S + 50)
        assert [later - at for at, later in itertools.pairwise(rig.tries)] == [REFUSED_RETRY_S] * 2
        rig.refusals.clear()
        await rig.clock.advance(REFUSED_RETRY_S)
    assert sorted(recipient for recipient, _ in rig.inbox) == recipients


async def test_a_dropped_message_is_an_issue_until_a_later_message_is_accepted(rig):
    await rig.add_email()
    await rig.add()
    rig.refusals[ANNA] = DeliveryError("554 the sender is not verified", is_permanent=True)
    async with rig.leading():
        await rig.set_node(DOWN, for_s=70)
        (issue,) = rig.undelivered()
        assert issue.cause.startswith("554 the sender is not verified")
        await rig.clock.advance(1500)
        assert rig.sent("summary") == ["node node1 is down", "alert receiver email does not get its messages"]
        rig.refusals.clear()
        await rig.set_node(UP, for_s=10)
        assert rig.undelivered() == []


async def test_dropping_the_message_about_a_dropped_message_is_no_new_issue(rig):
    await rig.add_email()
    accept = rig.send

    async def reject_resolved(endpoint, message):
        if message.id.endswith("resolved"):
            raise DeliveryError("550 looks like spam", is_permanent=True)
        return await accept(endpoint, message)

    rig.send = reject_resolved
    async with rig.leading():
        await rig.set_node(DOWN, for_s=10)
        await rig.set_node(UP, for_s=1400)
        assert rig.undelivered() == []
    assert rig.subjects(ANNA)[1:] == ["[WARNING] alert receiver email does not get its messages"]


async def test_a_mute_covers_emails(rig):
    await rig.add_email()
    await rig.api.Mute(pb.MuteRequest(request_id="r", kind="cluster", duration_s=60), None)
    async with rig.leading():
        await rig.set_node(DOWN, for_s=50)
        assert rig.inbox == []
        await rig.clock.advance(20)
    assert len(rig.inbox) == 1


@pytest.mark.parametrize(
    ("hostname", "address", "name"),
    [
        ("node1.example.test", "10.0.0.1", "node1.example.test"),
        ("node1", "10.0.0.1", "[10.0.0.1]"),
        ("localhost.localdomain", "fd00::1", "[IPv6:fd00::1]"),
        ("büro.example.test", "10.0.0.1", "[10.0.0.1]"),
    ],
)
def test_a_node_greets_with_a_qualified_name_or_its_address(hostname, address, name):
    assert ehlo_name(hostname, address) == name


def test_ipv4_is_tried_second_however_many_ipv6_addresses_a_server_has():
    addresses = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "192.0.2.1", "192.0.2.2"]
    assert alternate_families(addresses) == ["2001:db8::1", "192.0.2.1", "2001:db8::2", "192.0.2.2", "2001:db8::3"]


@asynccontextmanager
async def server_that_says(greeting):
    """Yield the endpoint of a server that only greets, and then wait until the client has disconnected."""
    left = asyncio.Event()

    async def serve(reader, writer):
        writer.write(greeting)
        with suppress(ConnectionResetError):  # the client may leave without reading all of it
            await reader.read()
        writer.close()
        left.set()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield Endpoint(f"smtp://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        await left.wait()


async def test_a_timeout_names_the_blocked_ports_and_closes_the_connection():
    async with server_that_says(b"220-never ends\r\n") as endpoint:
        with pytest.raises(DeliveryError, match=r"often block ports 25 and 465.* 2525.* 2587.* smtps://"):
            await send_mail(endpoint, MESSAGE, timeout_s=0.05)


async def test_other_failures_name_their_cause():
    async with server_that_says(b"* OK IMAP is ready\r\n") as endpoint:
        with pytest.raises(DeliveryError, match="does not speak SMTP"):
            await send_mail(endpoint, MESSAGE)
    async with server_that_says(b"220-\r\n" * 1001) as endpoint:
        with pytest.raises(DeliveryError, match="closed the connection"):
            await send_mail(endpoint, MESSAGE)
    with pytest.raises(DeliveryError, match="connection refused"):
        await send_mail(Endpoint(f"smtp://127.0.0.1:{free_port()}"), MESSAGE)


async def test_a_reply_is_quoted_without_the_password():
    async with server_that_says(b"554 \x1b[1mhunter2 or aHVudGVyMg==\r\n") as endpoint:
        with pytest.raises(DeliveryError) as caught:
            await send_mail(Endpoint(endpoint.url.replace("//", "//user:hunter2@")), MESSAGE)
    assert caught.value.reason == "the mail server rejected the connection: 554 <hidden> or <hidden>"


async def test_a_server_that_takes_no_passwords_is_explained():
    async with server_that_says(b"550 5.7.30 Basic authentication is not supported\r\n") as endpoint:
        with pytest.raises(DeliveryError, match="requires OAuth"):
            await send_mail(endpoint, MESSAGE)
