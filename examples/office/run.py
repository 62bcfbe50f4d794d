"""Runs the office end to end on the loopback, with stand-ins for all other systems, and checks what they get."""

import asyncio
import hmac
import json
import secrets
import smtplib
import sqlite3
import sys
import tempfile
from contextlib import closing
from email import message_from_bytes, policy
from email.message import EmailMessage
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web
from aiosmtpd.smtp import SMTP
from lxml import etree

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from loopback import LOOPBACK, connect, free_ports, report, running_bus

HERE = Path(__file__).resolve().parent
PATIENCE_S = 180
SECRETS = {"PROVIDER_KEY": secrets.token_hex(16), "PROVIDER_HOOK": secrets.token_hex(16)}
TABLES = """
CREATE TABLE invoices (
  id INTEGER PRIMARY KEY, number TEXT, deal TEXT, customer TEXT, email TEXT, total TEXT, sent_at TEXT
);
CREATE TABLE payments (invoice TEXT, amount TEXT, delivery_id TEXT UNIQUE);
CREATE TABLE bills (supplier TEXT, number TEXT, total TEXT, delivery_id TEXT UNIQUE);
"""
ORDER_RESPONSE = (
    '<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>'
    '<OrderNumber xmlns="urn:example:erp">1001</OrderNumber></s:Body></s:Envelope>'
)
EXPECTED: dict[str, list[Any]] = {
    "answers": [202, 202, 202, 202, 250, 550],
    "orders": [("D-17", "Müller & Söhne", "1190.50")],
    "charges": [{"amount": "1190.50", "currency": "EUR", "reference[invoice]": "R-1001", "reference[deal]": "D-17"}],
    "mails": [("buy@mueller.example", "R-1001.csv", "R-1001,Müller & Söhne,buy@mueller.example,1190.50")],
    "payments": [("R-1001", "1190.50")],
    "crm": ["PUT /crm/deals/D-17/payment"],
    "bills": [("P-88", "42.10"), ("P-89", "7.00")],
}


class StandIns:
    """The CRM, the ERP, the payment provider and the mail server."""

    def __init__(self, database: Path) -> None:
        self.database = database
        self.got: dict[str, list[Any]] = {"charges": [], "mails": [], "crm": []}
        with closing(sqlite3.connect(database)) as db:
            db.executescript(TABLES)

    def sql(self, statement: str, *values: str) -> list[Any]:
        with closing(sqlite3.connect(self.database, timeout=PATIENCE_S)) as db, db:
            return db.execute(statement, values).fetchall()

    async def serve(self, request: web.BaseRequest) -> web.Response:
        if request.path == "/erp/orders":  # this ERP writes the invoice at once
            order = [field.text for field in etree.fromstring(await request.read()).find(".//{*}CreateOrder")]
            self.sql(
                "INSERT INTO invoices (number, deal, customer, email, total) VALUES ('R-1001', ?, ?, ?, ?)", *order
            )
            return web.Response(text=ORDER_RESPONSE, content_type="text/xml")
        if request.path != "/provider/charges":
            self.got["crm"].append(f"{request.method} {request.path}")
        elif request.headers.get("Authorization") == f"Bearer {SECRETS['PROVIDER_KEY']}":
            self.got["charges"].append(dict(await request.post()))
        else:
            return web.Response(status=401)
        return web.Response()

    async def handle_DATA(self, server: SMTP, session: Any, envelope: Any) -> str:
        (file,) = message_from_bytes(envelope.content, policy=policy.default).iter_attachments()
        last_row = file.get_payload(decode=True).decode().splitlines()[-1]
        self.got["mails"].append((*envelope.rcpt_tos, file.get_filename(), last_row))
        return "250 OK"

    def summary(self) -> dict[str, list[Any]]:
        return self.got | {
            "orders": self.sql("SELECT deal, customer, total FROM invoices WHERE sent_at IS NOT NULL"),
            "payments": self.sql("SELECT invoice, amount FROM payments"),
            "bills": self.sql("SELECT number, total FROM bills ORDER BY number"),
        }

    async def wait_for(self, *names: str) -> None:
        for name in names:
            while len(self.summary()[name]) < len(EXPECTED[name]):  # noqa: ASYNC110 - a database sets no event
                await asyncio.sleep(0.1)


async def post_twice(url: str, body: bytes, headers: dict[str, str]) -> list[int]:
    """Senders of webhooks repeat them. Returns both statuses."""
    async with aiohttp.ClientSession(headers={"Content-Type": "application/json", **headers}) as session:
        return [(await session.post(url, data=body)).status for _ in range(2)]


def signed_payment(charge: dict[str, str]) -> tuple[bytes, dict[str, str]]:
    reference = {name: charge[f"reference[{name}]"] for name in ("invoice", "deal")}
    body = json.dumps({"id": "E-1", "type": "paid", "amount": charge["amount"], "reference": reference}).encode()
    return body, {"X-Signature": hmac.new(SECRETS["PROVIDER_HOOK"].encode(), body, "sha256").hexdigest()}


def mail_bills(port: int, file_name: str) -> int:
    """Returns the code of the answer."""
    mail = EmailMessage()
    mail["From"], mail["To"], mail["Subject"] = "billing@paper.example", "bills@example.org", "Our bills"
    mail.add_attachment((HERE / "messages" / "bills.csv").read_bytes(), "text", "csv", filename=file_name)
    with smtplib.SMTP(LOOPBACK, port, "paper.example") as client:
        try:
            client.send_message(mail)
        except smtplib.SMTPDataError as error:
            return error.smtp_code
    return 250


async def play(folder: Path) -> dict[str, list[Any]]:
    others, loop = StandIns(folder / "erp.db"), asyncio.get_running_loop()
    services = await loop.create_server(web.Server(others.serve), LOOPBACK, 0)
    mail = await loop.create_server(lambda: SMTP(others, hostname="mail.example.org"), LOOPBACK, 0)
    http, smtp = free_ports(2)
    ports = {8080: http, 2525: smtp, 8081: services.sockets[0].getsockname()[1], 2526: mail.sockets[0].getsockname()[1]}
    async with services, mail, running_bus(HERE, folder, ports, SECRETS) as bus, asyncio.timeout(PATIENCE_S):
        for port in (http, smtp):
            (await connect(port, bus))[1].close()
        url = f"http://{LOOPBACK}:{http}"
        answers = await post_twice(f"{url}/crm/deals", (HERE / "messages" / "deal.json").read_bytes(), {})
        await others.wait_for("charges")
        answers += await post_twice(f"{url}/provider/events", *signed_payment(others.got["charges"][0]))
        answers += [await asyncio.to_thread(mail_bills, smtp, name) for name in ("bills.csv", "bills.doc")]
        await others.wait_for(*others.summary())
    return {"answers": answers, **others.summary()}


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        return report(asyncio.run(play(Path(folder))), EXPECTED)


if __name__ == "__main__":
    sys.exit(main())
