"""A header or a file name outside of its charset holds only a route that reads it."""

import pytest
from esb_plugins.adapters.mail.extract import extract
from esb_plugins.adapters.mail.options import MailContent
from support.mails import multipart

from esb import MessageError
from esb.testing.harness import open_harness

NAMES = [b'filename="Gr\xf6\xdfe.%b"', b"filename*=utf-8''Gr%%F6%%DFe.%b", b'filename="=?x-own?q?Gr=F6e.%b?="']
ROUGH = "(has(source.unreadable.subject) ? source.unreadable.subject : source.subject)"


def attached(name: bytes) -> bytes:
    return b"Content-Disposition: attachment; " + name + b"\r\n\r\na;b\r\n"


@pytest.mark.parametrize("name", NAMES)
def test_an_unreadable_name_matters_only_if_its_letters_decide_the_match(name: bytes) -> None:
    mail = multipart(attached(b"filename=order.csv"), attached(name % b"txt"), attached(name % b"csv"))
    named, unnamed = extract(mail, MailContent("attachments", ("*.csv",)))
    assert named.about["name"] == "order.csv"
    assert "attachments" not in named.about
    assert "name" not in unnamed.about
    assert "x-file-name" not in unnamed.headers
    with pytest.raises(MessageError, match="a file name"):
        extract(mail, MailContent("attachments", ("order.csv", "Größe.csv")))


@pytest.mark.parametrize(
    ("lines", "count"),
    [
        ('to = ["out"]', 1),
        ("""to = ["out"]\ndo = [{ keep = '!source.subject.contains("Test")', reason = "test" }]""", 0),
        ("""to = ["out"]\ndo = [{ set = { "header.x-a" = 'source.subject' } }]""", 0),
        ("""to = ["out"]\ndo = [{ set = { "header.x-a" = '"a"' }, if = 'source.subject == "März"' }]""", 0),
        ("""cases = [{ when = 'source.subject == "März"', drop = "old" }, { otherwise = true, to = ["out"] }]""", 0),
        ("""to = ["out"]\ndo = [{ keep = 'has(source.subject)', reason = "test" }]""", 0),
        (f"""to = ["out"]\ndo = [{{ keep = '{ROUGH}.startsWith("M")', reason = "test" }}]""", 1),
    ],
)
async def test_only_a_route_that_reads_an_unreadable_subject_is_held(lines: str, count: int) -> None:
    mail = b"Subject: M\xe4rz\r\n" + attached(b"filename=order.csv")
    (message,) = extract(mail, MailContent("attachments", ("*",)))
    text = f'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n[route.r]\nfrom.memory = "r"\n{lines}'
    async with open_harness(text) as bus:
        await bus.send("r", message.body, about=message.about)
        await bus.settled()
        query = "SELECT count(*) FROM message WHERE state IN ('quarantined', 'parked')"
        [(held,)] = await bus.bus.store.query(lambda db: db.execute(query).fetchall())
        assert (len(bus.targets["out"].bodies), held) == (count, 1 - count)


@pytest.mark.parametrize("condition", ['header["X-File-Name"].endsWith(".csv")', '"x-file-name" in header'])
async def test_a_condition_on_the_header_of_an_unreadable_name_holds_its_message(condition: str) -> None:
    (message,) = extract(attached(NAMES[0] % b"csv"), MailContent("attachments", ("*",)))
    lines = f"""to = ["out"]\ndo = [{{ keep = '{condition}', reason = "no table" }}]"""
    text = f'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n[route.r]\nfrom.memory = "r"\n{lines}'
    async with open_harness(text) as bus:
        await bus.send("r", message.body, about=message.about)
        await bus.settled()
        [(reason,)] = await bus.bus.store.query(lambda db: db.execute("SELECT reason FROM message").fetchall())
        assert "source.name is not in its charset" in reason
