"""A mail that has reached only some of its recipients goes to the others alone, also after a restart."""

from pathlib import Path

import pytest
from esb_plugins.adapters.mail.partly_sent import PartlySent
from support.plugin_context import FakeServices, make_context
from support.smtp_server import smtp_server
from support.waiting import until

from esb import Delivery
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

RECIPIENTS = [f"r{number}@example.org" for number in range(5)]
CONFIG = """esb = 2
defaults.owner = "tests@example.org"
[target.mail]
smtp = "smtp://127.0.0.1:PORT"
from = "shop@example.org"
to = "RECIPIENTS"
subject = "News"
[route.news]
from = { memory = "in" }
to = ["mail"]
"""


@pytest.mark.slow
async def test_a_restart_does_not_send_a_mail_again_to_the_recipients_that_have_it(tmp_path: Path) -> None:
    async with smtp_server() as box:
        box.most_recipients = 2
        box.answers = ["250 Queued", "451 Later"]
        text = CONFIG.replace("PORT", str(box.port)).replace("RECIPIENTS", ", ".join(RECIPIENTS))
        registry = load_plugins()
        config = load(write_config(tmp_path, text, {}), registry)
        async with open_config_harness(config, registry, tmp_path, real=["mail"]) as bus:
            await bus.send("news", "hello")
            await until(lambda: not box.answers)
        async with open_config_harness(config, registry, tmp_path, real=["mail"]) as bus:
            await bus.advance(600)
            await bus.settled()
            assert await bus.bus.services.checkpoint("target.mail", "") == b"{}"
    assert [recipient for envelope in box.envelopes for recipient in envelope.rcpt_tos] == RECIPIENTS


async def test_no_recipient_is_left_out_of_another_mail_or_of_a_changed_list() -> None:
    context = make_context(FakeServices())
    delivery = Delivery(id="d-1", message_id="m", route="r", target="t", maybe_sent=True)
    other = Delivery(id="d-2", message_id="m", route="r", target="t", maybe_sent=True)
    await PartlySent(context).record(delivery, RECIPIENTS[:2])
    restarted = PartlySent(context)
    await restarted.load(delivery)
    await restarted.load(other)
    assert restarted.count_reached(delivery, RECIPIENTS) == 2
    assert restarted.count_reached(delivery, RECIPIENTS[1:]) == 0
    assert restarted.count_reached(other, RECIPIENTS) == 0
    assert b"example.org" not in await context.checkpoint()
