"""Mails for the tests of the sources, made by Python's own library."""

import base64
import io
import zipfile
from collections.abc import Mapping
from email import policy
from email.message import EmailMessage
from email.utils import make_msgid


def mail_with(files: Mapping[str, bytes] = {}, *, text: str = "See the files.", subject: str = "Größen") -> bytes:
    mail = EmailMessage(policy.SMTP)
    mail["From"], mail["To"], mail["Subject"] = "Jörg <jo@example.org>", "orders@example.org", subject
    mail["Message-ID"] = make_msgid(domain="example.org")
    mail.set_content(text)
    for name, content in files.items():
        mail.add_attachment(content, "application", "octet-stream", filename=name)
    return mail.as_bytes()


def multipart(*parts: bytes, kind: bytes = b"mixed") -> bytes:
    line = b"\r\n--" + kind
    return b"Content-Type: multipart/%s; boundary=%s\r\n" % (kind, kind) + b"".join(line + b"\r\n" + part for part in parts) + line + b"--\r\n"  # fmt: skip


def attachment(name: bytes, content: bytes, kind: bytes = b"application/octet-stream") -> bytes:
    head = b'Content-Type: %s; name="%s"\r\nContent-Transfer-Encoding: base64\r\n\r\n' % (kind, name)
    return head + base64.encodebytes(content)


def zip_with(files: Mapping[str, bytes]) -> bytes:
    with zipfile.ZipFile(packed := io.BytesIO(), "w") as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return packed.getvalue()
