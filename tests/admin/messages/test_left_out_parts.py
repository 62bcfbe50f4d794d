"""The parts that a source has left out stand in the journey of a message."""

import json
from pathlib import Path

import pytest
from esb_plugins.adapters.mail.extract import extract
from esb_plugins.adapters.mail.options import MailContent
from support.mails import mail_with
from support.page_bus import open_page_bus

from esb.admin.messages.message_words import left_out_parts
from esb.cli.monitoring import messages
from esb.redaction import HIDDEN

CONFIG = """
esb = 2
[defaults]
owner = "a@example.org"
[target.out]
memory = "out"
[route.mail]
from = { memory = "mail" }
to = ["out"]
"""


@pytest.mark.slow
async def test_the_commands_and_the_page_name_each_part_with_its_reason(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (incoming,) = extract(mail_with({"a.pdf": b"1", "terms.doc": b"2"}), MailContent("attachments", ("*.pdf",)))
    line = "terms.doc: it does not fit *.pdf (option match)"
    async with open_page_bus(tmp_path, CONFIG) as bus:
        accepted = await bus.harness.bus.inbound.inject("mail", incoming)
        await bus.harness.settled()
        page = await bus.text(f"/ui/messages/{accepted.id}")
        (journey,) = json.loads(await bus.text(f"/trace/{accepted.id}"))["journeys"]
    assert line in page.partition("Left out")[2].partition("</ol>")[0]
    for print_journey in (messages._print_journey, messages.print_message):
        print_journey(journey)
        assert f"left out: {line}" in capsys.readouterr().out


def test_a_masked_list_is_one_line_and_a_part_of_a_split_repeats_none() -> None:
    assert left_out_parts({"made": "source", "source": {"left_out": HIDDEN}}) == [HIDDEN]
    assert left_out_parts({"made": "part", "source": {"left_out": ["a: b"]}}) == []
