"""Routes, mails and servers for the mail of large_bodies.py. The size of a mail is that of its attachment; Base64 adds
a third to it. IMAP needs Dovecot."""

import base64
import imaplib
import random
import smtplib
import socketserver
import sys
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from support.servers.dovecot import PASSWORD, dovecot

SMTP_SOURCE = 'from = { smtp = "127.0.0.1:PORT" }'
IMAP_SOURCE = """from = { imap = "imap://127.0.0.1:PORT", user = "u0", password = "secret:mail", every = "1s" }
[secrets]
mail = "file:password"
"""
SMTP_TARGET = """smtp = "smtp://127.0.0.1:PORT"
from = "a@example.org"
to = "b@example.org"
subject = "Scan"
attachment = "scan.pdf"
timeout = "2m"
"""


def with_attachment(size: int, number: int) -> bytes:
    head = b"Content-Type: multipart/mixed; boundary=b\n\n--b\n\nThe scan\n.\n--b\n"
    part = b"Content-Type: application/pdf; name=%d.pdf\nContent-Transfer-Encoding: base64\n\n" % number
    content = base64.encodebytes(random.Random(number).randbytes(size))
    return b"".join([head, part, content, b"--b--\n"]).replace(b"\n", b"\r\n")


def send(port: int, mail: bytes) -> None:
    with smtplib.SMTP("127.0.0.1", port, "bench", timeout=300) as client:
        client.sendmail("a@example.org", ["b@example.org"], mail)


def append(port: int, mail: bytes) -> None:
    with imaplib.IMAP4("127.0.0.1", port, timeout=300) as client:
        client.authenticate("PLAIN", lambda _: f"\0u0\0{PASSWORD}".encode())
        client.append("INBOX", "", "", mail)


@contextmanager
def imap_server(folder: Path) -> Iterator[int]:
    (folder / "password").write_text(PASSWORD, "utf-8")
    (folder / "password").chmod(0o600)
    with dovecot() as server:
        yield server.port


@contextmanager
def smtp_server(folder: Path) -> Iterator[int]:
    """Leaves an empty file in `out` for each mail."""

    class Session(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(b"220 bench\r\n")
            for line in self.rfile:
                if line == b"DATA\r\n":
                    self.wfile.write(b"354 Go on\r\n")
                    if b".\r\n" in self.rfile:
                        (folder / "out" / uuid.uuid4().hex).touch()
                self.wfile.write(b"221 Bye\r\n" if line == b"QUIT\r\n" else b"250 OK\r\n")

    (folder / "out").mkdir()
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Session) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
