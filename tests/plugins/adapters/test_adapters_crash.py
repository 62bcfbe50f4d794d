"""A bus between MLLP, SFTP, SMB, SQL and mail is killed many times: every acknowledged message arrives, and one that
comes twice has the same id. The files on the share are workbooks, encrypted and signed with OpenPGP."""

import asyncio
import itertools
import random
import re
import smtplib
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from email.message import EmailMessage

import pytest
from hl7.mllp import open_hl7_connection, start_hl7_server
from support.bus_process import BusProcess, Peer, release_until
from support.encryption import encrypting
from support.ports import free_port
from support.servers import databases, dovecot
from support.servers.file_server import ACCOUNT
from support.servers.gnupg import PASSPHRASE, gnupg
from support.servers.samba import PASSWORD, running_samba
from support.servers.sshd import running_sshd
from support.smtp_server import smtp_server
from support.waiting import delay_fault, pace
from support.workbooks import read_rows, workbook

pytestmark = [pytest.mark.dovecot, pytest.mark.gnupg, pytest.mark.postgres, pytest.mark.samba, pytest.mark.sshd]

SOURCES = ("mllp", "sftp", "smb", "sql", "imap", "smtp")
PAUSES_S = {"mllp": 0.1, "smtp": 0.1, "smb": 2.0}
POOLED = [f"copies{number}" for number in range(12)]
"""Further tables, whose targets share four connections with the other uses of the database."""
MARK = re.compile(rb"mark-[a-z]+-\d+")
CONFIG = """esb = 2
[bus]
drain = "2s"
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[secrets]
key = "file:{sshd.key}"
sql = "env:SQL_PASSWORD"
imap = "env:IMAP_PASSWORD"
smb = "env:SMB_PASSWORD"
ours = "env:OUR_KEY"
phrase = "env:OUR_PHRASE"
bank = "env:BANK_KEY"
[retry.patient]
transient = {{ first = "50ms", factor = 2, cap = "400ms" }}

[target.all]
http = "POST {witness}/in"
id_header = "Idempotency-Key"
[target.lab]
mllp = "127.0.0.1:{lab}"
control_id = "delivery"
order_by = "none"
[target.partner]
sftp = "{outgoing}"
host_key = "{sshd.host_key}"
key = "secret:key"
name = "{{message.id}}.txt"
[target.share]
smb = "{share_out}"
user = "{account}"
password = "secret:smb"
name = "{{message.id}}.xlsx.pgp"
do = [{{ write = "xlsx" }}, {{ pgp_encrypt = "secret:bank", sign = "secret:ours", passphrase = "secret:phrase" }}]
[connection.erp]
sql = "{database.url}"
password = "secret:sql"
pool_size = 4
[target.reports]
connection = "erp"
table = "copies"
id_column = "delivery"
[target.office]
smtp = "smtp://127.0.0.1:{postbox}"
from = "esb@example.org"
to = "office@example.org"
subject = "A copy"

[route.mllp]
from = {{ mllp = "127.0.0.1:{mllp}" }}
to = ["all", "lab"]
[route.sftp]
from = {{ sftp = "{incoming}", host_key = "{sshd.host_key}", key = "secret:key", every = "100ms", settled = "100ms" }}
to = ["all", "partner"]
[route.smb]
once_for = "12h"
from = {{ smb = "{share_in}", user = "{account}", password = "secret:smb", every = "200ms", settled = "100ms" }}
do = [
  {{ pgp_decrypt = "secret:ours", passphrase = "secret:phrase", signed_by = "secret:bank" }},
  {{ read = "xlsx" }},
  {{ split = "rows" }},
]
to = [{{ target = "all", do = [{{ write = "json" }}] }}, "share"]
[route.sql]
from = {{ sql = "{database.url}", password = "secret:sql", table = "outbox", delete = true, every = "100ms" }}
to = ["all", "reports", {pooled}]
[route.imap]
from = {{ imap = "imap://127.0.0.1:{imap}", user = "{user}", password = "secret:imap", take = "text", every = "100ms" }}
to = ["all", "office"]
[route.smtp]
from = {{ smtp = "127.0.0.1:{smtp}", recipients = ["in@example.org"], take = "text" }}
to = ["all", "office"]
"""


def mail(mark):
    message = EmailMessage()
    message["From"], message["To"], message["Message-ID"] = "a@example.org", "in@example.org", f"<{mark}@example.org>"
    message.set_content(mark)
    return message


class Systems:
    """The systems around the bus. A sender repeats its message until it is acknowledged."""

    def __init__(self, stack):
        self.sshd = stack.enter_context(running_sshd())
        self.database = stack.enter_context(databases.postgresql_server())
        self.imap = stack.enter_context(dovecot.dovecot())
        self.user = self.imap.new_user()
        self.incoming, self.outgoing = self.sshd.folder(), self.sshd.folder()
        self.samba, self.bank = stack.enter_context(running_samba()), stack.enter_context(gnupg())
        self.share_in, self.share_out = self.samba.folder(), self.samba.folder()
        self.database.run(
            "CREATE TABLE outbox (id serial PRIMARY KEY, mark text);"
            "CREATE TABLE copies (id int, mark text, delivery text UNIQUE);"
        )
        self.database.run("".join(f"CREATE TABLE {name} (LIKE copies INCLUDING ALL);" for name in POOLED))
        self.ports = {name: free_port() for name in ("mllp", "smtp", "lab")}
        self.witness = Peer(0.05)
        self.at_lab = []
        self.acknowledged = set()
        self.is_over = False

    def config(self, postbox):
        urls = {name: self.sshd.url(getattr(self, name)) for name in ("incoming", "outgoing")}
        urls |= {name: self.samba.url(getattr(self, name)) for name in ("share_in", "share_out")}
        targets = [
            f'[target.{name}]\nconnection = "erp"\ntable = "{name}"\nid_column = "delivery"\n' for name in POOLED
        ]
        return "".join([CONFIG, *targets]).format(
            sshd=self.sshd, database=self.database, witness=self.witness.address, imap=self.imap.port, user=self.user,
            postbox=postbox.port, account=ACCOUNT.pw_name, pooled=", ".join(map(repr, POOLED)), **self.ports, **urls,
        )  # fmt: skip

    def secrets(self):
        keys = {"OUR_KEY": self.bank.private("esb"), "OUR_PHRASE": PASSPHRASE, "BANK_KEY": self.bank.public("bank")}
        return {"SQL_PASSWORD": databases.PASSWORD, "IMAP_PASSWORD": dovecot.PASSWORD, "SMB_PASSWORD": PASSWORD, **keys}

    async def keep_sending(self, source):
        for number in itertools.count():
            mark = f"mark-{source}-{number}"
            while not await self.send(source, mark):
                await pace(0.05)
            self.acknowledged.add(mark.encode())
            if self.is_over:
                return
            await pace(PAUSES_S.get(source, 0.5))

    async def send(self, source, mark):
        if source == "mllp":
            return await self.send_hl7(mark)
        send = {
            "sftp": lambda: self.send_files(mark),
            "smb": lambda: self.send_workbook(mark),
            "sql": lambda: self.database.run(f"INSERT INTO outbox (mark) VALUES ('{mark}')"),
            "imap": lambda: self.imap.put(self.user, bytes(mail(mark))),
            "smtp": lambda: self.send_mail(mark),
        }[source]
        return await asyncio.to_thread(send) is not False

    def send_files(self, mark):
        """Several at once, so that their downloads, moves and uploads overlap."""
        for name in (mark, *(mark.replace("sftp", f"sftp{letter}") for letter in "abc")):
            self.sshd.put(self.incoming / f"{name}.txt", name.encode())
            self.acknowledged.add(name.encode())

    def send_workbook(self, mark):
        second = mark.replace("smb", "row")
        self.samba.put(self.share_in / f"{mark}.xlsx.pgp", self.bank.wrap(workbook([["mark"], [mark], [second]])))
        self.acknowledged.add(second.encode())

    def read_workbook(self, file):
        content, signers = self.bank.unwrap(file.read_bytes())
        (row,) = read_rows(content)
        assert signers == ["esb"]
        return row["mark"].encode()

    def send_mail(self, mark):
        with suppress(OSError), closing(smtplib.SMTP(local_hostname="test", timeout=120)) as client:
            client.connect("127.0.0.1", self.ports["smtp"])
            client.send_message(mail(mark))
            return True
        return False

    async def send_hl7(self, mark):
        with suppress(OSError, asyncio.IncompleteReadError):
            reader, writer = await open_hl7_connection("127.0.0.1", self.ports["mllp"])
            with closing(writer):
                writer.writeblock(f"MSH|^~\\&|A|B|C|D|20260301||ADT^A01|1|P|2.5\rPID|1||{mark}\r".encode())
                return b"MSA|AA" in await reader.readblock()
        return False

    async def be_lab(self, reader, writer):
        with suppress(OSError, asyncio.IncompleteReadError), closing(writer):
            while True:
                message = await reader.readmessage()
                self.at_lab.append((str(message.segment("MSH")[10]), str(message).encode()))
                writer.writemessage(message.create_ack())

    def at_witness(self):
        return [(name, body) for name, bodies in self.witness.bodies.items() for body in bodies]

    def at_own_targets(self, postbox):
        """Each id with its body, as the target of its own protocol has it."""
        files = [(file.name, file.read_bytes()) for file in self.outgoing.glob("*.txt")]
        files += [(file.name, self.read_workbook(file)) for file in self.share_out.glob("*.pgp")]
        rows = [(row, row.encode()) for row in self.database.run("SELECT delivery, mark FROM copies")]
        mails = [postbox.mail(number) for number in range(len(postbox.envelopes))]
        return [*self.at_lab, *files, *rows, *((item["Message-ID"], item.get_content().encode()) for item in mails)]


def ids_by_mark(arrived):
    found = defaultdict(set)
    for name, body in arrived:
        found[MARK.search(body)[0]].add(name)
    return found


async def kill_at_random(running_bus, systems, kills):
    """Each kill comes shortly after a message of one source, so that it meets that source at work."""
    chance = random.Random(17)
    for source in itertools.islice(itertools.cycle(SOURCES), kills):
        await running_bus.ready()
        known = len(systems.witness.bodies)

        async def has_arrived(source=source, known=known):
            return any(
                f"mark-{source}".encode() in bodies[0] for bodies in list(systems.witness.bodies.values())[known:]
            )

        await release_until(running_bus, has_arrived)
        await delay_fault(chance.uniform(0, 0.4))
        running_bus.kill()
        running_bus.start()
    await running_bus.ready()


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kills", [6, pytest.param(20, marks=pytest.mark.soak)])
async def test_kills_lose_nothing_between_mllp_sftp_smb_sql_and_mail_and_keep_the_ids(tmp_path, kills):
    with ExitStack() as stack:
        systems = Systems(stack)
        running_bus = BusProcess(tmp_path, env=systems.secrets())
        lab = await start_hl7_server(systems.be_lab, "127.0.0.1", systems.ports["lab"])
        async with lab, systems.witness.serving(), smtp_server() as postbox:
            running_bus.table.write_text(encrypting(systems.config(postbox), tmp_path))
            async with running_bus.running(), asyncio.TaskGroup() as tasks:
                senders = [tasks.create_task(systems.keep_sending(source)) for source in SOURCES]
                await kill_at_random(running_bus, systems, kills)
                systems.is_over = True
                await asyncio.gather(*senders)

                async def has_all():
                    if any(book["left"] for book in (await running_bus.ask("/account"))[1]["books"]):
                        return False
                    return ids_by_mark(systems.at_witness()).keys() >= systems.acknowledged

                await release_until(running_bus, has_all, 0.1)
                await release_until(running_bus, has_all, 0.1)  # a message may have come between its two questions
                assert await running_bus.balanced()
                assert await asyncio.to_thread(running_bus.stop) == 0
            marks = [systems.database.run(f"SELECT mark FROM {name} ORDER BY mark") for name in ("copies", *POOLED)]
            assert marks[1:] == [marks[0]] * len(POOLED)
            for arrived in (systems.at_witness(), systems.at_own_targets(postbox)):
                ids = ids_by_mark(arrived)
                assert ids.keys() == systems.acknowledged
                assert {mark: names for mark, names in ids.items() if len(names) > 1} == {}
                print(f"{len(ids)} messages, {len(arrived) - len(ids)} repeats")
