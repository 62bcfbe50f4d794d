"""Mail against aiosmtplib, aiosmtpd and imaplib. Each mail has one attachment, and the bare programs make and read it
with Python's package `email`."""

import asyncio
import time
from collections.abc import Callable
from email import message_from_bytes
from email.mime.application import MIMEApplication
from email.mime.multipart import MIMEMultipart
from functools import partial
from itertools import batched
from typing import Any

import aiosmtplib
from adapter_cases._rates import rate
from aiosmtpd.smtp import SMTP
from esb_plugins.adapters.mail import IMAP_SOURCE, SMTP_SOURCE, SMTP_TARGET
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.servers.dovecot import PASSWORD, Dovecot, dovecot
from support.smtp_server import smtp_server
from support.waiting import until

from esb import Delivery, Incoming

BODY = b"4711;Bolt;12\n" * 100
VALUES = {"from_": "esb@example.org", "to": "erp@example.org", "subject": "Order", "attachment": "order.csv"}
BATCH = 50


def bare_mail() -> bytes:
    mail = MIMEMultipart(_subparts=[MIMEApplication(BODY, name="order.csv")])
    mail["From"], mail["To"], mail["Subject"], mail["Message-ID"] = VALUES["from_"], VALUES["to"], "Order", "<1@esb>"
    return mail.as_bytes()


def attachments(raw: bytes) -> list[Incoming]:
    return [
        Incoming(body=part.get_payload(decode=True)) for part in message_from_bytes(raw).walk() if part.get_filename()
    ]


async def bare_sender(count: int, port: int, make: Callable[[], bytes]) -> float:
    async with aiosmtplib.SMTP(hostname="127.0.0.1", port=port, local_hostname="bench") as client:
        return await rate(count, lambda: client.sendmail(VALUES["from_"], [VALUES["to"]], make()))


class BareHandler:
    def __init__(self) -> None:
        self.accept = FakeAccept()

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        for message in attachments(envelope.content):
            await self.accept(message)
        return "250 OK"


async def send(count: int) -> tuple[float, float]:
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=BODY, values=VALUES)
    given = {name.rstrip("_"): text for name, text in VALUES.items()}
    async with smtp_server() as box:
        options = options_of(SMTP_TARGET, smtp=f"smtp://127.0.0.1:{box.port}", **given)
        async with SMTP_TARGET.open(options, make_context(FakeServices())) as target:
            return await rate(count, partial(target.deliver, delivery)), await bare_sender(count, box.port, bare_mail)


async def receive(count: int) -> tuple[float, float]:
    ready, options = partial(bytes, bare_mail()), options_of(SMTP_SOURCE, smtp="127.0.0.1:0")
    async with SMTP_SOURCE.open(options, make_context(FakeServices())) as source, running(source, FakeAccept()):
        await until(lambda: source.port)
        ours = await bare_sender(count, source.port, ready)
    loop = asyncio.get_running_loop()
    async with await loop.create_server(lambda: SMTP(BareHandler(), hostname="bench"), "127.0.0.1", 0) as server:
        return ours, await bare_sender(count, server.sockets[0].getsockname()[1], ready)


def bare_fetch(server: Dovecot, user: str, store: Callable[[list[Incoming]], object]) -> None:
    with server.client(user) as client:
        client.create("done")
        client.select("INBOX")
        uids = client.uid("SEARCH", "UNDELETED")[1][0].decode().split()
        for batch in batched(uids, BATCH, strict=False):
            some = ",".join(batch)
            answer = client.uid("FETCH", some, "(BODY.PEEK[])")[1]
            store([message for item in answer if isinstance(item, tuple) for message in attachments(item[1])])
            client.uid("MOVE", some, "done")


async def fetch(count: int) -> tuple[float, float]:
    services, accept, loop = FakeServices(secrets={"mail": PASSWORD}), FakeAccept(), asyncio.get_running_loop()
    with dovecot() as server:
        ours, bare = server.new_user(), server.new_user()
        for user in (ours, bare):
            server.put(user, *[bare_mail()] * count)
        options = options_of(IMAP_SOURCE, imap=f"imap://127.0.0.1:{server.port}", user=ours, password="secret:mail")
        async with IMAP_SOURCE.open(options, make_context(services)) as source, running(source, accept):
            begun = time.perf_counter()
            await until(lambda: services.healths)
            middle = time.perf_counter()
        await asyncio.to_thread(
            bare_fetch, server, bare, lambda batch: asyncio.run_coroutine_threadsafe(accept.many(batch), loop).result()
        )
        assert len(accept.taken) == 2 * count
        return count / (middle - begun), count / (time.perf_counter() - middle)


async def measure(count: int) -> dict[str, tuple[float, float]]:
    return {"send": await send(count), "receive": await receive(count), "fetch": await fetch(count)}
