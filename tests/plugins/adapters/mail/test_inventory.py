"""Every part of a mail is delivered, or named with the reason why it is left out."""

import base64
import binascii
import random
import struct
import tracemalloc
from contextlib import suppress

import pytest
from esb_plugins.adapters.mail.extract import extract
from esb_plugins.adapters.mail.options import MailContent
from support.mails import attachment, mail_with, multipart

from esb import MessageError

PDF = attachment(b"a.pdf", b"%PDF")
PLAIN, HTML = b"Content-Type: text/plain\r\n\r\n", b"Content-Type: text/html\r\n\r\n"
BASE64 = b"Content-Transfer-Encoding: base64\r\n\r\n"
PKCS7 = b"application/pkcs7-mime"
UNVERIFIED = "it is a signature, which esb does not verify"


def files(mail: bytes, *patterns: str) -> tuple[dict[str, bytes], list[str]]:
    messages = extract(mail, MailContent("attachments", patterns or ("*",)))
    return {message.about.get("name"): message.body for message in messages}, messages[0].about["left_out"]


def text(mail: bytes) -> tuple[str, list[str]]:
    (message,) = extract(mail, MailContent("text", ("*",)))
    return message.body.decode(), message.about["left_out"]


def picture(name: bytes, more: bytes = b"") -> bytes:
    return b"Content-Type: image/png; name=%s\r\nContent-ID: <%s@x>\r\n%s\r\nPNG" % (name, name, more)


def attribute(name: int, value: bytes, level: int = 2) -> bytes:
    return struct.pack("<BHHI", level, name, 6, len(value)) + value + struct.pack("<H", sum(value) & 0xFFFF)


def properties(*values: tuple[int, int, bytes]) -> bytes:
    named = struct.pack("<HH16sIII", 3, 0x8001, b"", 0, 1, 7)
    listed = (
        struct.pack("<HHII", kind, name, 1, len(data)) + data + bytes(-len(data) % 4) for kind, name, data in values
    )
    return attribute(0x9005, struct.pack("<I", len(values) + 1) + named + b"".join(listed))


def winmail(*attachments: bytes) -> bytes:
    head = b"\x78\x9f\x3e\x22\1\0" + attribute(0x9007, struct.pack("<II", 950, 0), level=1)
    return head + b"".join(attribute(0x9002, bytes(14)) + item for item in attachments)


def signed(content: bytes, *, streamed: bool = False) -> bytes:
    """Signed data without a signer."""

    def value(tag: int, data: bytes) -> bytes:
        return (
            bytes([tag, 0x80]) + data + b"\0\0"
            if streamed and tag & 0x20
            else bytes([tag, 0x82]) + len(data).to_bytes(2) + data
        )

    octets = value(0x24, value(4, content[:7]) + value(4, content[7:])) if streamed else value(4, content)
    inner = value(0x30, bytes.fromhex("06092a864886f70d010701") + value(0xA0, octets))
    data = value(0x30, b"\2\1\1" + value(0x31, value(0x30, b"\5\0")) + inner + value(0x31, b""))
    return value(0x30, bytes.fromhex("06092a864886f70d010702") + value(0xA0, data))


WINMAIL = winmail(
    attribute(0x8010, b"INVOIC~1.PDF\0")
    + attribute(0x800F, b"%PDF")
    + properties((0x1F, 0x3707, "Invoice für May.pdf\0".encode("utf-16-le"))),
    attribute(0x800F, b"1") + attribute(0x8010, "測試.pdf\0".encode("big5")),
    properties((0x0D, 0x3701, bytes(16) + winmail(attribute(0x8010, b"inner.pdf\0") + attribute(0x800F, b"2")))),
    attribute(0x8010, b"link.pdf\0"),
)


def test_each_part_that_is_not_taken_is_named_with_its_reason() -> None:
    double = multipart(
        attachment(b"b.pdf", b"fork", b"application/applefile"), attachment(b"b.pdf", b"B"), kind=b"appledouble"
    )
    report, link = b"Content-Type: message/delivery-status\r\n\r\nx", b"Content-Type: message/external-body\r\n\r\nx"
    mail = multipart(PLAIN + b"Hello", PDF, attachment(b"c.doc", b""), double, report, link) + b"footer"
    assert files(mail, "*.pdf") == (
        {"a.pdf": b"%PDF", "b.pdf": b"B"},
        [
            "text/plain: it is the text of the mail",
            "c.doc: it does not fit *.pdf (option match)",
            "b.pdf: it holds only the Mac's attributes of the file",
            "message/delivery-status: it is a report of a mail server",
            "message/external-body: it is only a link to a file",
            "text: it comes after the last part, where mail programs do not show it",
        ],
    )
    assert text(mail)[1][0] == "a.pdf: it is an attachment, and the source takes the text"


def test_a_picture_is_left_out_only_when_the_html_shows_it_and_it_is_no_attachment() -> None:
    html = multipart(
        PLAIN, HTML + b'<img src="cid:logo%40x"><img src=cid:fax@x><img src=cid:photo@x2>', kind=b"alternative"
    )
    fax = picture(b"fax", b"Content-Disposition: attachment\r\n")
    taken, left_out = files(multipart(html, picture(b"logo"), picture(b"photo"), fax, kind=b"related"))
    assert list(taken) == ["photo", "fax"] and left_out[-1] == "logo: it is a picture that the HTML text shows"


@pytest.mark.parametrize(
    "forwarded",
    [
        attachment(b"", mail_with({"b.pdf": b"B"}), b"message/rfc822"),
        attachment(b"saved.eml", mail_with({"b.pdf": b"B"})),
        b"Content-Type: message/rfc822\r\n" + BASE64 + mail_with({"b.pdf": b"B"}),
        b"Content-Type: message/global\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n"
        + binascii.b2a_qp(mail_with({"b.pdf": b"B"})),
        multipart(b"\r\n" + mail_with({"b.pdf": b"B"}), kind=b"digest"),
    ],
    ids=["base64", "saved", "only declared", "quoted-printable", "digest"],
)
def test_an_attachment_is_found_in_each_form_of_a_forwarded_mail(forwarded: bytes) -> None:
    taken, left_out = files(multipart(PDF, forwarded), "*.pdf")
    assert (
        taken == {"a.pdf": b"%PDF", "b.pdf": b"B"} and left_out[-1] == "text/plain: it is the text of a forwarded mail"
    )


def test_a_container_is_taken_as_it_is_when_match_names_its_ending() -> None:
    inner = mail_with({"b.pdf": b"B"})
    mail = multipart(b"Content-Type: message/rfc822\r\n\r\n" + inner, attachment(b"winmail.dat", WINMAIL))
    assert files(mail, "*.eml", "winmail.dat") == ({"mail.eml": inner, "winmail.dat": WINMAIL}, [])
    assert list(files(mail, "*.eml", "b.pdf")[0]) == ["mail.eml", "b.pdf"]
    assert files(attachment(b"saved.eml", inner))[0] == {"saved.eml": inner}


def test_the_parts_of_a_text_follow_each_other_and_only_its_forms_replace_each_other() -> None:
    assert text(multipart(HTML + b"<p>order</p>", PLAIN + b"a < b")) == ("<p>order</p>\n<pre>a &lt; b</pre>", [])
    other = ["text/html: it is another form of the text"]
    forms = multipart(HTML + b"<p>order</p>", PLAIN + b"order", kind=b"alternative")
    assert text(multipart(forms, PLAIN + b"footer")) == ("order\nfooter", other)


def test_an_empty_plain_form_gives_way_to_all_pieces_of_the_html_and_its_attachments_count() -> None:
    mail = multipart(PLAIN + b" \r\n", multipart(HTML + b"<p>1", PDF, HTML + b"<p>2"), kind=b"alternative")
    assert text(mail)[0] == "<p>1\n<p>2" and list(files(mail)[0]) == ["a.pdf"]


@pytest.mark.parametrize(
    ("parameters", "body", "expected"),
    [
        (
            b"format=flowed",
            b"one \r\ntwo\r\n From\r\n> a \r\n> b \r\nc\r\n-- \r\nJo",
            "one two\nFrom\n> a b \nc\n-- \nJo",
        ),
        (b"format=flowed; delsp=yes", b"47 \r\n11\r\n", "4711\n"),
        (b"charset=us-ascii (Plain text)", b"order", "order"),
        (b"charset=gb2312", "發票".encode("gbk"), "發票"),
        (b"charset=windows-874", "ใบ".encode("cp874"), "ใบ"),
    ],
)
def test_a_text_is_read_as_its_sender_wrote_it(parameters: bytes, body: bytes, expected: str) -> None:
    assert text(b"Content-Type: text/plain; %s\r\n\r\n%s" % (parameters, body))[0] == expected


def test_an_attachment_keeps_its_charset_under_a_name_that_readers_know() -> None:
    mail = multipart(*(attachment(b"a.csv", b"1", b"text/csv; charset=" + label) for label in (b"gb2312", b"x-sjis")))
    messages = extract(mail, MailContent("attachments", ("*",)))
    assert [message.media_type for message in messages] == ["text/csv; charset=gb2312", "text/csv; charset=cp932"]


@pytest.mark.parametrize(
    "rest",
    [
        BASE64 + b"QUJD \r\nREU=\t\r\n",
        BASE64 + b"QQ==\r\nQkM=\r\nREU",
        b"folded wrongly\r\n" + BASE64 + b"QUJDREU=",
        b"Content-Transfer-Encoding: Quoted-Printable\r\n\r\nABC= \r\n=44E",
        b"Content-Transfer-Encoding: x-uuencode\r\n\r\nbegin 644 a\r\n" + binascii.b2a_uu(b"ABCDE") + b"`\r\nend\r\n",
    ],
)
def test_a_sound_attachment_is_read_in_each_transfer_encoding(rest: bytes) -> None:
    assert files(multipart(b"Content-Type: a/b; name=a\r\n" + rest))[0] == {"a": b"ABCDE"}


@pytest.mark.parametrize("kind", [b"application/ms-tnef", b"application/octet-stream"])
def test_the_attachments_in_winmail_dat_are_taken_under_their_long_names(kind: bytes) -> None:
    taken, left_out = files(attachment(b"winmail.dat", WINMAIL + b"\r\n", kind))
    assert taken == {"Invoice für May.pdf": b"%PDF", "測試.pdf": b"1", "inner.pdf": b"2"}
    assert "link.pdf: it is only a link to a file" in left_out and left_out[-1].startswith("winmail.dat: ")


@pytest.mark.parametrize("streamed", [False, True])
@pytest.mark.parametrize("kind", [PKCS7, b"application/x-pkcs7-mime", b"application/octet-stream"])
def test_opaque_signed_content_is_taken_and_its_signature_is_named_as_not_verified(kind: bytes, streamed: bool) -> None:
    mail = attachment(b"smime.p7m", signed(multipart(PDF), streamed=streamed), kind)
    assert files(mail) == files(multipart(mail)) == ({"a.pdf": b"%PDF"}, [f"smime.p7m: {UNVERIFIED}"])


def test_a_clear_signature_is_named_as_not_verified_and_signed_files_are_ordinary_attachments() -> None:
    invoice, kind = signed(b"<Invoice/>"), b"application/pkcs7-signature"
    content = multipart(attachment(b"a.xml.p7m", invoice, PKCS7), attachment(b"b.p7s", b"S", kind))
    mail = multipart(content, attachment(b"smime.p7s", b"", kind), kind=b"signed")
    assert files(mail) == ({"a.xml.p7m": invoice, "b.p7s": b"S"}, [f"smime.p7s: {UNVERIFIED}"])
    assert files(attachment(b"a.xml.p7m", invoice, PKCS7)) == ({"a.xml.p7m": invoice}, [])


@pytest.mark.parametrize(
    ("part", "cause"),
    [
        (b"Content-Type: message/partial; id=1; number=1; total=2\r\n\r\n" + PDF, "one fragment"),
        (attachment(b"winmail.dat", WINMAIL[:-5]), "winmail.dat is damaged: it breaks off"),
        (attachment(b"winmail.dat", WINMAIL.replace(b"%PDF", b"%PDG")), "checksum"),
        (attachment(b"smime.p7m", signed(PDF)[:-30], PKCS7), "signed content .* is damaged"),
        (attachment(b"smime.p7m", signed(PDF, streamed=True)[:-30], PKCS7), "signed content .* is damaged"),
        (attachment(b"smime.p7m", signed(PDF).replace(b"\1\7\2", b"\1\7\3"), PKCS7), "encrypted"),
        (b"Content-Type: a/b\r\nContent-Transfer-Encoding: uuencode\r\n\r\nbegin 644 a\r\n#04)#", "is damaged"),
        (b"Content-Type: a/b\r\n" + BASE64 + b"QU*JD", "is damaged"),
        (b"Content-Type: a/b\r\n" + BASE64 + b"QUJDREU=\r\n\r\nChecked for a virus", "is damaged"),
    ],
    ids=range(9),
)
def test_a_part_that_is_not_whole_refuses_its_mail(part: bytes, cause: str) -> None:
    with pytest.raises(MessageError, match=cause):
        files(multipart(PDF, part))


@pytest.mark.slow
def test_a_changed_byte_in_a_container_gives_messages_or_a_refusal() -> None:
    chance = random.Random(1)
    for name, data in [(b"winmail.dat", WINMAIL), (b"smime.p7m", signed(multipart(PDF), streamed=True))] * 300:
        at = chance.randrange(len(data))
        with suppress(MessageError):
            assert files(attachment(name, data[:at] + chance.randbytes(1) + data[at + 1 :]))[0]


@pytest.mark.slow
def test_reading_a_mail_takes_little_more_memory_than_its_attachment() -> None:
    content = random.Random(1).randbytes(4_000_000)
    mail = multipart(b"Content-Type: a/b\r\n" + BASE64 + base64.encodebytes(content))
    tracemalloc.start()
    try:
        taken, peak = files(mail)[0], tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert taken == {"attachment": content} and peak < 1.5 * len(content)


def test_a_pattern_for_data_files_takes_those_within_winmail_dat() -> None:
    packed = winmail(attribute(0x8010, b"ORDERS.DAT\0") + attribute(0x800F, b"1"))
    assert files(attachment(b"winmail.dat", packed), "*.dat")[0] == {"ORDERS.DAT": b"1"}


def test_an_empty_property_in_winmail_dat_does_not_replace_the_content() -> None:
    packed = winmail(attribute(0x8010, b"a.csv\0") + attribute(0x800F, b"1") + properties((0x102, 0x3701, b"")))
    assert files(attachment(b"winmail.dat", packed))[0] == {"a.csv": b"1"}


@pytest.mark.parametrize(
    "head",
    [
        b'Content-Type: text/csv\r\nContent-Disposition: attachment;\r\nfilename="a.csv"',
        b"Content-Type: text/csv; \r\ncharset=utf-8;\r\nname=a.csv\r\nContent-Disposition: attachment",
        b"Content-Type: text/csv\r\nContent-Disposition : attachment; filename=a.csv",
    ],
)
def test_a_header_that_a_script_wrote_carelessly_is_no_part_of_the_content(head: bytes) -> None:
    assert files(multipart(head + b"\r\n\r\nid;\r\nn=1"))[0] == {"a.csv": b"id;\r\nn=1"}


def test_a_file_that_is_only_declared_as_a_mail_is_an_attachment() -> None:
    mail = multipart(PDF, attachment(b"order.msg", b"\xd0\xcf\x11\xe0", b"message/rfc822"))
    assert files(mail) == ({"a.pdf": b"%PDF", "order.msg": b"\xd0\xcf\x11\xe0"}, [])


def test_a_part_before_the_first_boundary_refuses_its_mail() -> None:
    mail = b"Content-Type: multipart/mixed; boundary=b\r\n\r\nThis is MIME.%s--b\r\n%s\r\n--b\r\n%s\r\n--b--"
    assert list(files(mail % (b"\r\n", attachment(b"b.pdf", b"B"), PDF))[0]) == ["b.pdf", "a.pdf"]
    with pytest.raises(MessageError, match="boundary"):
        files(mail % (b"", attachment(b"b.pdf", b"B"), PDF))


def test_a_boundary_within_a_line_of_an_attachment_refuses_its_mail() -> None:
    first = b"Content-Type: text/csv; name=a.csv\r\n\r\n1,2"
    with pytest.raises(MessageError, match="boundary"):
        files(b"Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n%s--b\r\n%s\r\n--b--" % (first, PDF))


def test_a_boundary_may_be_the_end_of_an_inner_one_and_may_be_quoted() -> None:
    form = b'Content-Type: multipart/mixed; boundary="%b"\r\n\r\n--%b\r\n%b\r\n--%b--'
    inner = form % (b"--b", b"--b", PLAIN + b"> --b\r\n> Content-Type: a/b", b"--b")
    assert text(form % (b"b", b"b", inner, b"b"))[0] == "> --b\n> Content-Type: a/b"


def test_an_attached_mail_of_which_no_part_is_taken_is_an_attachment() -> None:
    complaint = mail_with(text="Two pallets are missing.")
    attached = b"Content-Type: message/rfc822\r\n\r\n" + complaint
    assert files(multipart(PDF, attached)) == ({"a.pdf": b"%PDF", "mail.eml": complaint}, [])
    assert files(attachment(b"Claim", complaint, b"message/rfc822"))[0] == {"Claim.eml": complaint}
    assert list(files(multipart(PDF, attached), "*.pdf")[0]) == ["a.pdf"]
    packed = winmail(attribute(0x8010, b"Claim\0") + properties((0x0D, 0x3701, bytes(16) + winmail())))
    assert files(attachment(b"winmail.dat", packed))[0] == {"Claim.tnef": winmail()}
    with pytest.raises(MessageError, match="no attachment"):
        files(multipart(PLAIN + b"Not delivered", attached, kind=b"report"))


def test_only_the_hidden_pictures_in_winmail_dat_are_left_out() -> None:
    def file(name: bytes, hidden: int) -> bytes:
        flag = attribute(0x9005, struct.pack("<IHHI", 1, 0x0B, 0x7FFE, hidden))
        return attribute(0x8010, name + b"\0") + attribute(0x800F, b"1") + flag

    packed = winmail(file(b"image001.PNG", 1), file(b"scan.png", 0), file(b"a.pdf", 1))
    taken, left_out = files(attachment(b"winmail.dat", packed))
    assert (list(taken), left_out[0]) == (
        ["scan.png", "a.pdf"],
        "image001.PNG: it is a picture that the HTML text shows",
    )
