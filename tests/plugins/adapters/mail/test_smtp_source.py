"""The source `smtp`, with Python's smtplib as the sender."""

import asyncio
import random
import re
import smtplib
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
import uvloop
from esb_plugins.adapters.mail import SMTP_SOURCE
from esb_plugins.adapters.mail.smtp_source import MailData
from support.bus_process import is_open
from support.certificates import Authority
from support.mails import mail_with, zip_with
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.ports import free_port
from support.waiting import until

from esb import Busy, Invalid, StoreError
from esb.network.callers import gate
from esb.testing.harness import open_harness


@asynccontextmanager
async def listening(accept: FakeAccept, services: FakeServices | None = None, **given: Any) -> AsyncIterator[int]:
    services = services or FakeServices()
    options = options_of(SMTP_SOURCE, **{"smtp": "127.0.0.1:0"} | given)
    async with SMTP_SOURCE.open(options, make_context(services)) as source, running(source, accept):
        await until(lambda: source.port)
        yield source.port
    await until(lambda: services.open_connections == 0)


async def send(
    port: int, mail: bytes, to: str = "orders@example.org", *, ca: Path | None = None, implicit: bool = False, password: str = ""
) -> str:  # fmt: skip
    """The last answer of the server."""

    def talk() -> str:
        secure = ssl.create_default_context(cafile=ca) if ca else None
        kind, more = (smtplib.SMTP_SSL, {"context": secure}) if implicit else (smtplib.SMTP, {})
        try:
            with closing(kind("127.0.0.1", port, "test", timeout=120, **more)) as client:
                if secure and not implicit:
                    client.starttls(context=secure)
                if password:
                    client.login("scanner", password)
                client.ehlo_or_helo_if_needed()
                for step in (lambda: client.mail("jo@example.org"), lambda: client.rcpt(to), lambda: client.data(mail)):
                    code, text = step()
                    if code != 250:
                        break
        except smtplib.SMTPResponseException as error:
            code, text = error.smtp_code, error.smtp_error
        except OSError:
            return "closed"
        return f"{code} {text.decode()}"

    return await asyncio.to_thread(talk)


def greet(port: int) -> None:
    with smtplib.SMTP("127.0.0.1", port, "test", timeout=120) as client:
        client.ehlo()


async def test_a_mail_is_confirmed_only_after_its_attachments_are_stored() -> None:
    accept = FakeAccept()
    accept.hold = asyncio.Event()
    async with listening(accept, match="*.csv") as port:
        sending = asyncio.create_task(send(port, mail_with({"ä.CSV": b"a\n.\n", "logo.png": b"x", "b.csv": b"\xff"})))
        await accept.arrived.wait()
        await asyncio.to_thread(greet, port)  # an early confirmation would arrive before this session ends
        assert not sending.done()
        accept.hold.set()
        assert await sending == "250 2.0.0 Stored as id-1 id-2"
    assert [(item.incoming.about["name"], item.body) for item in accept.taken] == [
        ("ä.CSV", b"a\n.\n"),
        ("b.csv", b"\xff"),
    ]
    about = accept.taken[0].incoming.about
    assert (about["from"], about["subject"], about["recipients"]) == (
        "jo@example.org",
        "Größen",
        ["orders@example.org"],
    )


async def test_only_a_mail_that_comes_again_has_the_same_source_id() -> None:
    accept, mail = FakeAccept(), mail_with(text="alarm")
    async with listening(accept, take="text") as port:
        for item in (mail, b"Received: by relay\r\n" + mail, mail.replace(b"alarm", b"other"), b"\r\nno headers"):
            await send(port, item)
    first, again, other, bare = (item.incoming.source_id for item in accept.taken)
    assert first == again != other and bare is None
    assert accept.taken[0].body == b"alarm\n"


async def test_the_sender_and_the_operator_learn_of_each_refusal() -> None:
    accept = FakeAccept([Busy("full"), StoreError("disk"), Invalid("no\r\n250 total")])
    services, mail = FakeServices(), mail_with({"a.csv": b"1"})
    async with listening(accept, services, match="*.csv", recipients=["*@example.org"], max_body="10kB") as port:
        for item, to, answer, health in (
            (mail, "a@example.org", "451 4.3.0 A301", "full"),
            (mail, "a@example.org", "451 4.3.0 S500", "disk"),
            (mail, "a@example.org", "550 5.6.0 M230 no", "total"),
            (mail, "a@example.com", "550 5.1.1", "not in recipients"),
            (
                mail_with({"a.pdf": b"1"}),
                "a@example.org",
                "550 5.6.0 M200 an attachment *.csv is expected",
                "only a.pdf",
            ),
            (mail_with({"a.csv": b"1" * 20_000}), "a@example.org", "552", "max_body"),
            (b"1" * 3_000_000, "a@example.org", ("552", "closed"), "max_body"),
        ):
            services.healths.clear()
            assert (await send(port, item, to)).startswith(answer)
            assert health in services.healths[-1][2]
        assert accept.taken == []
        assert (await send(port, mail, "A@Example.org")).startswith("250")
        assert services.healths[-1][1] == "up"


async def test_a_sender_outside_of_allow_is_refused() -> None:
    async with listening(FakeAccept(), allow=["192.0.2.0/24"]) as port:
        assert (await send(port, b"x")).startswith("421")


@pytest.mark.parametrize("implicit", [False, True])
@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.slow
def test_a_sender_needs_tls_and_the_login(implicit: bool, loop: Any, tmp_path: Path) -> None:
    authority, accept = Authority(tmp_path), FakeAccept()
    authority.issue("esb")
    options = {
        "tls": {"cert": "esb.pem", "key": "esb.key"},
        "user": "scanner",
        "password": "secret:mail",
        "take": "mail",
    }
    services, mail = FakeServices(folder=tmp_path, secrets={"mail": "right"}), mail_with({"a": b"1" * 300_000})

    async def answers() -> list[str]:
        async with listening(accept, services, smtp=f"smtp{'s' * implicit}://127.0.0.1:0", **options) as port:
            assert implicit or (await send(port, mail)).startswith("530 Must issue a STARTTLS")
            secure = {"ca": authority.cert, "implicit": implicit}
            return [(await send(port, mail, password=word, **secure))[:3] for word in ("", "wrong", "right")]

    with asyncio.Runner(loop_factory=loop) as runner:
        assert runner.run(answers()) == ["530", "535", "250"]
    assert [(item.body, item.incoming.caller) for item in accept.taken] == [(mail, "scanner")]


def test_the_content_of_a_mail_is_the_same_however_it_is_divided_on_its_way() -> None:
    chance = random.Random(1)
    for _ in range(2000):
        lines = [bytes(chance.choices(b"..\ra", k=chance.randrange(4))) + b"\r\n" for _ in range(chance.randrange(5))]
        sent = b"".join(b"." * line.startswith(b".") + line for line in lines) + b".\r\nQUIT"
        data, rest = MailData(100), None
        while rest is None:
            size = chance.randrange(1, 8)
            rest, sent = data.feed(sent[:size]), sent[size:]
        assert (data.content(), rest + sent) == (b"".join(lines), b"QUIT")


@pytest.mark.parametrize("early", [0, 5, 8, 14])
async def test_a_sender_that_does_not_wait_for_354_loses_no_byte(early: int) -> None:
    accept, content = FakeAccept(), b"A: b\r\n\r\n..c\r\n.\r\n"
    async with listening(accept, take="mail") as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"HELO x\r\n")
        for first in (early, len(content), 0):
            writer.write(b"MAIL FROM:<a@example.org>\r\nRCPT TO:<b@example.org>\r\nDATA\r\n" + content[:first])
            await reader.readuntil(b"354 ")
            writer.write(content[first:])
            await reader.readuntil(b"Stored as")
        writer.close()
    assert [item.body for item in accept.taken] == [b"A: b\r\n\r\n.c\r\n"] * 3


@pytest.mark.slow
async def test_an_attachment_of_25_mib_is_taken_without_an_option() -> None:
    accept, line = FakeAccept(), b"QUJD" * 19 + b"\r\n"
    count = 25 * 2**20 // 57 + 1
    async with listening(accept) as port:
        head = b"Content-Type: application/pdf\r\nContent-Transfer-Encoding: base64\r\n\r\n"
        assert (await send(port, head + line * count)).startswith("250")
    assert accept.taken[0].body == b"ABC" * 19 * count


async def test_match_chooses_among_the_files_of_an_archive_and_the_others_are_named() -> None:
    accept, archive = FakeAccept(), zip_with({"in/a.csv": b"1", "b.txt": b"2"})
    async with listening(accept, match="*.csv", unpack=True) as port:
        assert (await send(port, mail_with({"day.zip": archive, "c.csv": b"3"}))).startswith("250")
        assert (await send(port, mail_with({"day.zip": archive[:-9]}))).startswith("550 5.6.0 M296")
        assert (await send(port, mail_with({"day.zip": zip_with({"b.txt": b""})}))).endswith("only day.zip/b.txt")
    taken = {item.body: item.incoming.about for item in accept.taken}
    assert (taken[b"1"]["archive"], taken[b"1"]["member"], taken[b"3"]["name"]) == ("day.zip", "in/a.csv", "c.csv")
    assert [about["left_out"][-1] for about in taken.values()] == [
        "day.zip/b.txt: it does not fit *.csv (option match)"
    ] * 2


async def test_wrong_passwords_are_counted_and_after_too_many_the_right_one_must_wait(monkeypatch: Any) -> None:
    accept, services, mail = FakeAccept(), FakeServices(secrets={"login": "right"}), mail_with({"a.csv": b"a"})
    async with listening(accept, services, user="scanner", password="secret:login") as port:
        assert (await send(port, mail, password="wrong"))[:3] == "535"
        assert services.gate.refusals.total() == 2  # by PLAIN and by LOGIN
        assert (await send(port, mail, password="right"))[:3] == "250"
        monkeypatch.setattr(gate, "MAX_WAIT_S", 0.0)
        assert (await send(port, mail, password="right"))[:14] == "454 4.7.0 A611"


async def test_a_mail_whose_repeat_is_not_recognised_is_not_cut_by_the_limit() -> None:
    address = f"127.0.0.1:{(port := free_port())}"
    text = f"""esb = 2
defaults.owner = "a"
target.out.memory = "out"
route.r = {{ from = {{ smtp = "{address}", quota = "1/d" }}, to = ["out"] }}
"""
    mail = re.sub(rb"(?im)^Message-ID:.*\n", b"", mail_with({"a.csv": b"a", "b.csv": b"b"}))
    async with open_harness(text, sources=True) as bus:
        await until(lambda: is_open(port))
        assert [(await send(port, mail))[:3] for _ in range(2)] == ["250", "451"]
        await bus.settled()
        assert sorted(bus.targets["out"].bodies) == [b"a", b"b"]


async def test_a_mail_whose_unreadable_name_may_fit_match_is_quarantined_whole_with_its_cause() -> None:
    port = free_port()
    text = f"""esb = 2
defaults.owner = "a"
target.out.memory = "out"
route.r = {{ from = {{ smtp = "127.0.0.1:{port}", match = "Größe.csv" }}, to = ["out"] }}
"""
    mail = b"Message-ID: <1@example.org>\r\nContent-Type: text/csv; name=Gr\xf6\xdfe.csv\r\n\r\na;b\r\n"
    async with open_harness(text, sources=True) as bus:
        await until(lambda: is_open(port))
        assert [(await send(port, mail))[:3] for _ in range(2)] == ["250", "250"]
        await bus.settled()
        query = "SELECT state, reason, data FROM message JOIN body ON body.id = message.body"
        [(state, reason, body)] = await bus.bus.store.query(lambda db: db.execute(query).fetchall())
        assert (state, body) == ("quarantined", mail)
        assert "a file name of the mail is not in utf-8" in reason
        assert bus.targets["out"].bodies == []
