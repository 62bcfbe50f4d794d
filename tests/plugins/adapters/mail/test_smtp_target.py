"""The target `smtp` against aiosmtpd; Python's own mail parser reads what arrives."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.mail import SMTP_TARGET
from esb_plugins.adapters.mail.smtp_target import MailSender
from support.certificates import Authority
from support.plugin_context import FakeServices, make_context, options_of
from support.smtp_server import smtp_server
from support.waiting import until

from esb import Delivery, MaybeSent, OptionError, Rejected, Throttled, Unauthorized, Unavailable
from esb.plugin.option_types import iter_templates
from esb.testing.harness import open_harness

BASE = {"from": "esb@example.org", "to": "ann@example.org", "subject": "Order"}


@asynccontextmanager
async def sending(url: str, folder: Path = Path(), secret: str = "right", **given: Any) -> AsyncIterator[Any]:
    """Yields a function that delivers a body; its keywords are the filled templates."""
    options = options_of(SMTP_TARGET, smtp=url, **BASE | given)
    services = FakeServices(folder=folder, secrets={"mail": secret})
    async with SMTP_TARGET.open(options, make_context(services)) as target:

        async def send(body: bytes = b"hello", *, maybe_sent: bool = False, **values: str) -> Any:
            values = dict(iter_templates(options)) | values
            delivery = Delivery(
                id="d-1", message_id="m", route="r", target="t", content=body, values=values, maybe_sent=maybe_sent
            )
            return await target.deliver(delivery)

        yield send
    assert services.open_connections == 0


async def test_a_route_sends_text_html_and_its_body_as_an_attachment() -> None:
    async with smtp_server() as box:
        config = f"""esb = 2
[defaults]
owner = "a@example.org"
[target.customer]
smtp = "smtp://127.0.0.1:{box.port}"
from = "Shop <shop@example.org>"
to = "{{body.name}} <{{body.email}}>"
bcc = "archive@example.org"
subject = "Bestellung {{body.id}} für {{body.name}}"
text = "Dear {{body.name}},\\n.\\nthanks"
html = "<p>Dear {{body.name}}</p>"
attachment = "größe-{{body.id}}.json"
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}]
to = ["customer"]
"""
        body = '{"id": 7, "name": "Müller, <b>Jo</b>", "email": "jo@bücher.example"}'.encode()
        async with open_harness(config, real=["customer"]) as bus:
            await bus.send("orders", body)
            await bus.settled()
    mail = box.mail()
    assert box.envelopes[0].rcpt_tos == ["jo@xn--bcher-kva.example", "archive@example.org"]
    assert b"archive" not in box.envelopes[0].content
    assert [item.display_name for item in mail["to"].addresses] == ["Müller, <b>Jo</b>"]
    assert mail["subject"] == "Bestellung 7 für Müller, <b>Jo</b>"
    assert mail.get_body(["plain"]).get_content() == "Dear Müller, <b>Jo</b>,\r\n.\r\nthanks"
    assert mail.get_body(["html"]).get_content() == "<p>Dear Müller, &lt;b&gt;Jo&lt;/b&gt;</p>"
    assert [(file.get_filename(), file.get_content()) for file in mail.iter_attachments()] == [("größe-7.json", body)]


@pytest.mark.parametrize(
    "subject",
    ["=?utf-8?q?a=0D=0ABcc:_x@example.org?=", "a\r\nBcc: x@example.org", "a\u2028b\x0bc", "long " * 400 + "."],
)
async def test_a_value_stays_the_text_of_its_header(subject: str) -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}") as send:
        await send(subject=subject)
    assert (box.mail()["subject"], box.mail()["bcc"]) == (subject, None)
    assert (box.mail()["message-id"], box.mail().get_content()) == ("<d-1@example.org>", "hello")


async def test_a_value_adds_recipients_only_with_address_lists() -> None:
    async with smtp_server() as box:
        async with sending(f"smtp://127.0.0.1:{box.port}", to="{body.to}") as send:
            for to in ("a@x.org, b@x.org", "a@x.org, B <b@x.org>", "a@x.org> NOTIFY=NEVER", "", "a@straße.de", "ann"):
                with pytest.raises(Rejected, match="to"):
                    await send(to=to)
        async with sending(f"smtp://127.0.0.1:{box.port}", to="{body.to}", address_lists=True) as send:
            await send(to='a@x.org; "Lee, B" <b@x.org>,')
    assert [envelope.rcpt_tos for envelope in box.envelopes] == [["a@x.org", "b@x.org"]]


async def test_answers_are_classified_and_a_refused_recipient_stops_the_whole_mail() -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", cc="bob@example.org") as send:
        for answer, kind in (("550 Unknown", Rejected), ("450 Greylisted", Unavailable), ("530 Log in", Unauthorized)):
            box.refusals = {"bob@example.org": answer}
            with pytest.raises(
                kind,
                match=f'no recipient got the mail in this attempt, with .*; its reason is "bob@example.org: {answer}',
            ):
                await send()
        box.refusals = {}
        for answer, kind in (
            ("554 Spam", Rejected),
            ("451 Later", Unavailable),
            ("close", MaybeSent),
            ("?", MaybeSent),
        ):
            box.answers = [answer]
            with pytest.raises(kind):
                await send()
        assert box.envelopes == []
        assert (await send()).note == "250 Queued"


async def test_a_connection_is_used_again_and_replaced_when_the_server_has_closed_it() -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}") as send:
        await send()
        await send()
        box.hang_up()
        await send()
    assert (len(box.envelopes), len(box.sessions)) == (3, 2)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["smtp", "smtps"])
async def test_the_login_goes_over_tls_to_a_trusted_server_only(scheme: str, tmp_path: Path) -> None:
    secure = Authority(tmp_path).issue("server", "mail.test").server()
    login = {"user": "esb", "password": "secret:mail", "tls": {"ca": "ca.pem", "server_name": "mail.test"}}
    async with smtp_server(password="right", **{"starttls" if scheme == "smtp" else "tls": secure}) as box:
        url = f"{scheme}://127.0.0.1:{box.port}"
        async with sending(url, tmp_path, **login) as send:
            await send()
        async with sending(url, tmp_path, secret="wrong", **login) as send:
            with pytest.raises(Unauthorized, match="refused the login of esb: 535"):
                await send()
        async with sending(url, tmp_path, **login | {"tls": {"ca": "ca.pem"}}) as send:
            with pytest.raises(Unavailable, match="is not trusted"):
                await send()
    assert [envelope.has_login for envelope in box.envelopes] == [True]


async def test_nothing_is_sent_to_a_server_without_the_required_starttls() -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", starttls=True) as send:
        with pytest.raises(Unavailable, match="offers no STARTTLS"):
            await send()
    assert options_of(SMTP_TARGET, smtp="smtp://mail.example.org", **BASE).server().security == "starttls"


@pytest.mark.parametrize(
    ("given", "output"),
    [
        ({"smtp": "smtp://me:pw@host"}, "the URL has a login"),
        ({"smtp": "host:25"}, "not the URL of a mail server"),
        ({"to": "ann(at)example.org"}, "not one mail address"),
        ({"from": "Lee, Ann <ann@example.org>"}, "double quotes"),
        ({"headers": {"Bcc": "x"}}, "not a header"),
        ({"user": "esb"}, "go together"),
    ],
)
def test_wrong_options_are_named(given: dict[str, Any], output: str) -> None:
    with pytest.raises(OptionError, match=output):
        options = options_of(SMTP_TARGET, **{"smtp": "smtp://host"} | BASE | given)
        options.check()
        options.check_login(make_context(FakeServices()))


async def test_a_large_mail_arrives_whole_and_its_refusal_is_a_refusal() -> None:
    body, text = bytes(range(256)) * 1000, "a\n.\n..b\n"
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", attachment="a.bin", text=text) as send:
        await send(body)
        box.answers.append("554 No")
        with pytest.raises(Rejected, match="554 No"):
            await send(body)
    assert box.mail().get_body().get_content().replace("\r\n", "\n") == text
    assert [file.get_content() for file in box.mail().iter_attachments()] == [body]


async def test_a_used_up_quota_of_the_account_makes_no_dead_letter() -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}") as send:
        for answer in (
            "554 5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException; Failed to process message",
            "554 5.2.2 mailbox full",
            "550 5.4.5 Daily user sending limit exceeded",
        ):
            box.answers = [answer]
            with pytest.raises(Throttled):
                await send()
        box.refusals = {"ann@example.org": "554 5.2.2 mailbox full"}
        with pytest.raises(Rejected):
            await send()


async def test_a_route_sends_a_logo_in_the_text_and_a_pdf_with_its_xml() -> None:
    async with smtp_server() as box:
        config = f"""esb = 2
[defaults]
owner = "a@example.org"
[target.customer]
smtp = "smtp://127.0.0.1:{box.port}"
from = "shop@example.org"
to = "ann@example.org"
subject = "Invoice"
text = "Hello"
html = '<img src="cid:Köln logo.png">'
attachments = [
  {{ file = "art/Köln logo.png" }},
  {{ name = "{{body.id}}.pdf", base64 = "{{body.pdf}}" }},
  {{ name = "{{body.id}}.xml", text = "{{body.xml}}" }},
]
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}]
to = ["customer"]
"""
        xml = "<?xml version='1.0' encoding='ISO-8859-1'?>\n<a>ü</a>"
        async with open_harness(config, real=["customer"], files={"art/Köln logo.png": "PNG"}) as bus:
            await bus.send("orders", json.dumps({"id": 7, "pdf": "JVBERv8=", "xml": xml}).encode())
            await bus.settled()
    mail = box.mail()
    html, logo = mail.get_body(["related"]).iter_parts()
    assert html.get_content() == f'<img src="cid:{logo["content-id"][1:-1]}">'
    assert (logo.get_content_type(), logo.get_content_disposition(), logo.get_content()) == (
        "image/png",
        "inline",
        b"PNG",
    )
    found = {file.get_filename(): file.get_payload(decode=True) for file in mail.iter_attachments()}
    assert found == {"7.pdf": b"%PDF\xff", "7.xml": xml.replace("ISO-8859-1", "UTF-8").encode()}


async def test_the_body_can_be_the_picture_and_a_missing_one_is_named() -> None:
    given = {"html": '<img src="cid:chart.png"><img src=cid:logo.png>', "attachment": "chart.png"}
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", **given) as send:
        assert (await send(b"PNG")).note.endswith("no attachment for cid:logo.png")
    assert [part["content-id"] for part in box.mail().iter_parts()] == [None, "<chart.png>"]
    [warning] = SMTP_TARGET.warnings(options_of(SMTP_TARGET, smtp="smtp://localhost", **BASE | given))
    assert warning.problems[0].code == "W591" and "logo.png" in str(warning)


@pytest.mark.parametrize("content", [{"base64": "%PDF"}, {"base64": ""}, {"text": ""}, {"text": "x" * 2000}])
async def test_an_attachment_that_is_damaged_empty_or_too_large_makes_a_dead_letter(content: dict[str, str]) -> None:
    given = {"attachments": [{"name": "a.pdf", **content}], "max_body": "1kB"}
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", **given) as send:
        with pytest.raises(Rejected, match="the attachment"):
            await send()


def many_targets(port: int, pool_size: int) -> str:
    names = [f"t{number}" for number in range(6)]
    return f"""esb = 2
defaults.owner = "a@example.org"
route.orders = {{ from.memory = "in", to = {names} }}
[connection.mail]
smtp = "smtp://127.0.0.1:{port}"
pool_size = {pool_size}
from = "shop@example.org"
to = "ann@example.org"
subject = "Order"
""" + "".join(f'[target.{name}]\nconnection = "mail"\n' for name in names)


async def test_targets_share_a_pool_whose_size_follows_a_reload() -> None:
    names = [f"t{number}" for number in range(6)]
    async with smtp_server() as box, open_harness(many_targets(box.port, 1), real=names) as harness:
        await harness.send("orders", b"hello")
        await harness.settled()
        assert len(box.envelopes) == 6
        await harness.apply_config(many_targets(box.port, 7))
        (pool,) = harness.bus.services.pools.figures()
        assert (pool.open, pool.limit, len(pool.uses)) == (1, 7, 6)


async def test_a_target_that_closes_ends_its_wait_for_the_pool_without_an_attempt() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with open_harness(many_targets(silent.getsockname()[1], 1), real=["t0", "t1"]) as harness:
            bus = harness.bus
            await harness.send("orders", b"hello")
            await until(lambda: any(pool.waiting for pool in bus.services.pools.figures()))
            name = bus.services.pools.figures()[0].waiting_uses[0].removeprefix("target.")
            await bus.outbound.lanes[name].drain()
            query = "SELECT state, attempts FROM delivery WHERE target = ?"
            assert await bus.store.read(lambda db: tuple(db.execute(query, [name]).fetchone())) == ("due", 0)
            silent.close()


@pytest.mark.slow
async def test_a_raised_concurrency_sends_so_many_mails_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    may_send = asyncio.Event()
    send_content = MailSender._send_content

    async def send_later(*arguments: Any) -> Any:
        await may_send.wait()
        return await send_content(*arguments)

    monkeypatch.setattr(MailSender, "_send_content", send_later)
    async with smtp_server() as box:
        config = many_targets(box.port, 1).replace("pool_size = 1", "") + "concurrency = 24"
        async with open_harness(config, real=["t5"]) as harness:
            for _ in range(24):
                await harness.send("orders", b"hello")
            await until(lambda: [pool.in_use for pool in harness.bus.services.pools.figures()] == [24])
            may_send.set()
            await harness.settled()
    assert len(box.envelopes) == 24


MANY = [f"r{number}@example.org" for number in range(5)]


@pytest.mark.parametrize("too_many", ["452 4.5.3 Too many recipients", "552 Too many recipients"])
async def test_each_recipient_gets_the_mail_once_from_a_server_that_takes_few_at_once(too_many: str) -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", to=", ".join(MANY)) as send:
        box.most_recipients = 2
        box.too_many = too_many
        await send()
    assert [envelope.rcpt_tos for envelope in box.envelopes] == [MANY[:2], MANY[2:4], MANY[4:]]
    assert len({envelope.content for envelope in box.envelopes}) == 1


@pytest.mark.parametrize(
    ("answer", "kind"), [("550 Unknown", Rejected), ("552 Mailbox full", Rejected), ("452 Over quota", Unavailable)]
)
async def test_a_refused_recipient_of_a_later_transaction_stops_the_whole_mail(answer: str, kind: Any) -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", to=", ".join(MANY)) as send:
        box.most_recipients = 2
        box.refusals = {MANY[3]: answer}
        with pytest.raises(kind, match=f"so that no recipient got the mail.*{MANY[3]}"):
            await send()
    assert box.envelopes == []


async def test_a_mail_that_reached_only_some_recipients_says_so_and_its_retry_goes_to_the_others() -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", to=", ".join(MANY)) as send:
        box.most_recipients = 2
        box.answers = ["250 Queued", "451 Later"]
        with pytest.raises(MaybeSent, match=r"only 2 of the 5 recipients have got the mail.*451 Later"):
            await send()
        await send()
    assert [recipient for envelope in box.envelopes for recipient in envelope.rcpt_tos] == MANY


async def test_after_a_restart_a_retry_does_not_hide_that_some_recipients_may_have_the_mail() -> None:
    async with smtp_server() as box, sending(f"smtp://127.0.0.1:{box.port}", to=", ".join(MANY)) as send:
        box.most_recipients = 2
        assert "twice" not in (await send()).note
        assert "some recipients may have it twice" in (await send(maybe_sent=True)).note
        box.refusals = {MANY[3]: "550 Unknown"}
        with pytest.raises(Rejected) as refusal:
            await send(maybe_sent=True)
    assert "no recipient got the mail in this attempt" in str(refusal.value)
