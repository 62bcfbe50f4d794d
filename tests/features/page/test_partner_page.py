"""The page of one connection has all that concerns that partner, and nothing of another."""

import re

from support.as2_bus import HEAD, key_files, partner_text
from support.page_bus import open_page_bus
from support.partner_rows import CONFIG, FILES, ROWS
from support.users import USERS

from esb import Awaited, MaybeSent
from esb.features.counters.awaited import Sending
from esb.features.counters.owner import CounterClient
from esb.features.counters.requests import Expect


async def test_a_partner_whose_last_delivery_has_failed_is_not_called_unused(tmp_path):
    text = HEAD.format(port=1) + partner_text("BOLT", "https://as2.example.org/")
    async with open_page_bus(tmp_path, text, key_files()) as bus:
        bus.harness.targets["bolt"].answer(
            MaybeSent("the receipt has another signature", code="D803", is_answered=True)
        )
        for has_failed in (True, False):
            await bus.harness.send("to_bolt", b"an invoice")
            await bus.harness.settled()
            page = await bus.text("/ui/connections/bolt")
            assert ("the last delivery has failed" in page, "not used since" in page) == (has_failed, False)


async def test_a_partner_has_its_traffic_acknowledgements_held_items_and_certificates_on_one_page(tmp_path):
    partners = [partner_text(name, "https://as2.example.org/") for name in ("BOLT", "NEXT")]
    async with open_page_bus(tmp_path, HEAD.format(port=1) + "".join(partners), key_files()) as bus:
        bus.harness.targets["bolt"].answer("400")
        await bus.harness.send("to_bolt", b"an invoice")
        await bus.harness.settled()
        for target in ("bolt", "next"):
            part = Awaited(key=target, title=f"interchange 7 to <{target}>")
            sending = Sending(ticket=b"t", attempt="1", target=target, messages=["m1"], within_s=60, parts=[part])
            await bus.harness.bus.parts[CounterClient].ask(Expect(sending))
        page = await bus.text("/ui/connections/bolt")
        assert 'href="/ui/connections/bolt"' in await bus.text("/ui/connections")
        await bus.text("/ui/connections/none", 404)
    for wanted in ('id="route-from_bolt"', 'id="target-bolt"', "/ui/held?target=bolt", "to &lt;bolt&gt;", "1 of BOLT"):
        assert wanted in page
    for other in ("from_next", 'id="target-next"', "&lt;next&gt;", "NEXT"):
        assert other not in page


async def test_the_page_of_a_row_has_its_route_and_target_also_if_they_are_off_or_do_not_use_the_connection(tmp_path):
    files = {**FILES, "lookups/partners.csv": ROWS.replace("bolt.example,,", "bolt.example,contract ended,").encode()}
    without_users = re.sub(r"(admin|editors|approvers) = .*", "", CONFIG.partition(USERS)[0])
    async with open_page_bus(tmp_path, without_users, files) as bus:
        page = await bus.text("/ui/connections/bolt")
    assert 'id="route-bolt"' in page
    assert 'id="target-bolt"' in page


WITHOUT_CONNECTION = """[lookup.partners]
csv = "partners.csv"
key = "name"
templates = ["as2"]
[template.as2.target]
as2 = "https://as2.example.org/"
us = "MILL"
them = "${them}"
key = "secret:as2"
certificate = "certificates/${name}.pem"
[template.as2.route]
from = { memory = "${name}" }
to = ["${name}"]
"""


async def test_a_row_without_a_connection_has_a_page_that_offers_no_action_on_one(tmp_path):
    files = {**key_files(), "lookups/partners.csv": b"name,template,them\nbolt,as2,BOLT\nnext,as2,NEXT\n"}
    async with open_page_bus(tmp_path, HEAD.format(port=1) + WITHOUT_CONNECTION, files) as bus:
        await bus.harness.send("bolt", b"an invoice")
        await bus.harness.settled()
        listed = await bus.text("/ui/connections?pause=bolt")
        page = await bus.text("/ui/connections/bolt")
    assert 'href="/ui/connections/bolt"' in listed
    for wanted in ('id="route-bolt"', 'id="target-bolt"', "1 of BOLT"):
        assert wanted in page
    for other in ("NEXT", 'id="target-next"', "not used since", "connections?pause="):
        assert other not in page
    for action in ("/probe", "/pause", "#control"):
        assert action not in listed
