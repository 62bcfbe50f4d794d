"""Names, subjects and addresses as mail programs write them."""

import base64

import pytest
from esb_plugins.adapters.mail.headers import UnreadableHeader, decode_words, mailboxes
from esb_plugins.adapters.mail.mime import parse_part, text_of


def word(label: str, raw: bytes) -> str:
    return f"=?{label}?B?{base64.b64encode(raw).decode()}?="


@pytest.mark.parametrize(
    ("label", "encoding", "text"),
    [
        ("gb2312", "gbk", "發票"),
        ("ks_c_5601-1987", "cp949", "똠방"),
        ("Shift_JIS", "cp932", "①請求書"),
        ("x-sjis", "shift_jis", "請求書"),
        ("big5", "cp950", "碁€"),
        ("windows-874", "cp874", "ใบแจ้ง"),
        ("iso-8859-8-i", "iso8859-8", "חשבונית"),
        ("iso-8859-1", "cp1252", "5 €"),
        ("utf-8*de", "utf-8", "Größe"),
    ],
)
def test_a_label_is_read_as_the_charset_that_programs_mean_by_it(label: str, encoding: str, text: str) -> None:
    assert decode_words(word(label, text.encode(encoding)), "a header") == text


@pytest.mark.parametrize(
    ("header", "text"),
    [
        (word("iso-2022-jp", b"\x1b$B@A\x1b(B"), "請"),
        (word("utf-8", "汇".encode()[:1]) + " " + word("UTF-8", "汇".encode()[1:]), "汇"),
        ("a =?utf-8?b?w6Q?= =?latin1?q?_=F6?= b", "a ä ö b"),
        (word("x-own", b"a.pdf"), "a.pdf"),
    ],
)
def test_a_word_gives_its_letters(header: str, text: str) -> None:
    assert decode_words(header, "a header") == text


@pytest.mark.parametrize(
    ("parameters", "name"),
    [
        (b"filename*=gb2312''%B0l%C6%B1.pdf", "發票.pdf"),
        (b"filename*0*=ISO-2022-JP''%1B%24B%24%22%24; filename*1*=%24%1B%28B.png", "あい.png"),
        (b'filename*0*="\'\'a%2E"; filename*2=v; filename*1*="%63s"', "a.csv"),
        (b'filename="_.JPG"; filename*="koi8-r\'\'%C6%CF%D4%CF.JPG"', "фото.JPG"),
        (b'filename="a; \\"b\\".pdf"', 'a; "b".pdf'),
        (b'filename="C:\\out\\a.pdf"', "a.pdf"),
        (b"FileName = my order.pdf; size=3", "my order.pdf"),
    ],
)
def test_a_file_name_is_read_in_each_form_of_a_parameter(parameters: bytes, name: str) -> None:
    assert parse_part(b"Content-Disposition: attachment; " + parameters + b"\r\n\r\n").name == name


@pytest.mark.parametrize(
    "header",
    [
        "Lee, Ann <ann@example.org>",
        "Ann Lee [Sales] <ann@example.org>",
        "ann@example.org <ann@example.org>",
        '"boss@example.com, <x@example.com>" <ann@example.org>',
        "=?utf-8?q?Lee,_a@b?= <ann@example.org>",
        "ann@example.org (Lee, Ann <x@example.com>)",
        "Sales: ann@example.org;",
        'Ann "Lee <ann@example.org>',
        "Ann Lee ann@example.org,",
        '"ann@example.org"',
        "Ann <ann(her account)@example.org(her host)>",
        "Ann L. ann@example.org",
        "ann @ example . org",
        "<@relay.example.org:ann@example.org>",
    ],
)
def test_the_address_is_found_whatever_the_name_is(header: str) -> None:
    assert mailboxes(header) == ["ann@example.org"]


def test_all_recipients_are_found() -> None:
    mail = parse_part(b"To: Lee, Ann <a@x.org>; b@x.org,\r\nTo: Jo <c@x.org> Al <d@x.org>\r\n\r\n")
    assert mailboxes(mail.headers["to"]) == ["a@x.org", "b@x.org", "c@x.org", "d@x.org"]
    assert [mailboxes(text) for text in ("undisclosed-recipients:;", "", "root (Cron)")] == [[], [], ["root"]]


WINDOWS_SIGNS = {
    "EUC-JP": b"\xad\xa1\xc0\xc1\xfc\xe2\xf9\xf5\xad\xea.",
    "x-euc-jp": b"\xad\xa1\xc0\xc1\xfc\xe2\xf9\xf5\xad\xea.",
    "ISO-2022-JP": b"\x1b$B-!@A|byu-j\x1b(B.",
}


@pytest.mark.parametrize(("label", "raw"), WINDOWS_SIGNS.items())
def test_japanese_mail_has_the_signs_and_names_that_windows_adds(label: str, raw: bytes) -> None:
    assert decode_words(word(label, raw), "a header") == "①請髙﨑㈱."
    part = parse_part(f"Content-Type: text/plain; charset={label}\r\n\r\n".encode() + raw)
    assert text_of(part) == "①請髙﨑㈱."


@pytest.mark.parametrize(
    ("label", "raw"),
    [
        ("EUC-JP", b"\xad"),
        ("EUC-JP", b"\xad!"),
        ("EUC-JP", b"\xa9\xa1"),
        ("EUC-JP", "請求書".encode()),
        ("ISO-2022-JP", b"\xad\xa1"),
        ("ISO-2022-JP", b"\x1b$(D-!\x1b(B"),
        ("utf-8", b"\xad\xa1"),
    ],
)
def test_other_bytes_outside_a_charset_are_still_refused(label: str, raw: bytes) -> None:
    with pytest.raises(UnreadableHeader):
        decode_words(word(label, raw), "a header")
