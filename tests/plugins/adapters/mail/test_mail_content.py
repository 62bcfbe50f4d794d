"""Mails of usual mail programs become messages."""

import random
from contextlib import suppress

import pytest
from esb_plugins.adapters.mail.extract import extract
from esb_plugins.adapters.mail.options import MailContent
from support.mails import mail_with, multipart

from esb import MessageError

FILES, TEXT = MailContent("attachments", ("*",)), MailContent("text", ("*",))


@pytest.mark.parametrize(
    "name",
    [
        b'filename="=?iso-8859-1?Q?Gr=F6=DFe?=\r\n =?utf-8?B?LmNzdg==?="',
        b"filename*0*=utf-8''Gr%C3%B6;\r\n filename*1*=%C3%9Fe.csv",
        'filename="Größe.csv"'.encode(),
        'filename="../../Größe.csv"'.encode(),
    ],
)
def test_a_file_name_is_read_in_each_spelling(name: bytes) -> None:
    (message,) = extract(multipart(b"Content-Disposition: attachment; " + name + b"\r\n\r\na;\xe4\r\n"), FILES)
    assert (message.about["name"], message.body) == ("Größe.csv", b"a;\xe4\r\n")


@pytest.mark.parametrize(
    ("header", "field"),
    [
        (b"Subject: Gr\xf6\xdfe", "subject"),
        (b"Subject: =?utf-8?q?Gr=F6=DFe?=", "subject"),
        (b"Subject: =?x-own?q?=B0=A1?=", "subject"),
        (b"Subject: \x1b$B@A\x1b(B", "subject"),
        (b"From: j\xf6rg@example.org", "from"),
        (b"To: \x1b$B@A,B@A\x1b(B <a@example.org>", "to"),
        (b"Message-ID: <\xe4@example.org>", "message_id"),
        (b'Content-Disposition: attachment; filename="Gr\xf6\xdfe.csv"', "name"),
        (b"Content-Disposition: attachment; filename*=utf-8''Gr%F6%DFe.csv", "name"),
    ],
)
def test_a_header_outside_of_its_charset_is_never_guessed(header: bytes, field: str) -> None:
    mail = header + b"\r\nContent-Type: text/csv\r\n\r\na;b\r\n"
    (message,) = extract(mail, FILES)
    assert field not in message.about
    assert field in message.about["unreadable"]
    (whole,) = extract(mail, MailContent("mail", ("*",)))
    assert whole.body == mail
    assert not whole.about.get(field)


def test_a_wrong_byte_in_the_name_before_an_address_does_no_harm() -> None:
    (message,) = extract(b"From: J\xf6rg <jo@example.org>\r\n\r\norder", TEXT)
    assert message.about["from"] == "jo@example.org"


def test_a_forwarded_attachment_counts_and_a_logo_does_not() -> None:
    logo = b"Content-Type: image/png; name=logo.png\r\nContent-ID: <1>\r\n\r\nx"
    html = multipart(b"Content-Type: text/html; charset=iso-8859-1\r\n\r\n<img src=cid:1>\xe4", logo, kind=b"related")
    mail = multipart(html, b"Content-Type: message/rfc822\r\n\r\n" + mail_with({"a.csv": b"1"}, text="inner"))
    assert [message.about["name"] for message in extract(mail, FILES)] == ["a.csv"]
    assert extract(html, TEXT)[0].body == "<img src=cid:1>ä".encode()
    assert extract(mail, TEXT)[0].body == "<img src=cid:1>ä".encode()


@pytest.mark.parametrize(
    ("mail", "content", "output"),
    [
        (b"Content-Type: a/b\r\nContent-Transfer-Encoding: base64\r\n\r\nQUJDR", FILES, "Base64"),
        (b"Content-Type: a/b\r\nContent-Transfer-Encoding: gzip\r\n\r\nx", FILES, "not known"),
        (b"Content-Type: application/pkcs7-mime\r\n\r\nx", FILES, "encrypted"),
        (b"Content-Type: text/plain; charset=utf-8\r\n\r\n\xe4", TEXT, "cannot be read as utf-8"),
        (multipart(*[b"\r\nx"] * 1001), FILES, "over 1000 parts"),
        (b"Content-Type: message/rfc822\r\n\r\n" * 5000, FILES, "too deep"),
    ],
    ids=range(6),
)
def test_a_damaged_mail_is_refused_with_its_cause(mail: bytes, content: MailContent, output: str) -> None:
    with pytest.raises(MessageError, match=output):
        extract(mail, content)


@pytest.mark.slow
def test_a_changed_byte_gives_messages_or_a_refusal() -> None:
    chance, mail = random.Random(1), mail_with({"ä.csv": b"1,2"})
    for _ in range(300):
        at = chance.randrange(len(mail))
        with suppress(MessageError):
            assert extract(mail[:at] + chance.randbytes(1) + mail[at + 1 :], chance.choice([FILES, TEXT]))
