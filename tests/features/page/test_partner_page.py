"""The page of one connection has all that concerns that partner, and nothing of another."""

import re

import pytest
from support.as2_bus import HEAD, key_files, partner_text
from support.page_bus import open_page_bus
from support.partner_rows import CONFIG, FILES, ROWS
from support.users import USERS, bearer

from esb import Awaited, MaybeSent
from esb.engine.store.pause_table import read_pauses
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


async def test_a_row_without_a_connection_has_the_same_page(tmp_path):
    files = {**key_files(), "lookups/partners.csv": b"name,template,them\nbolt,as2,BOLT\nnext,as2,NEXT\n"}
    async with open_page_bus(tmp_path, HEAD.format(port=1) + WITHOUT_CONNECTION, files) as bus:
        await bus.harness.send("bolt", b"an invoice")
        await bus.harness.settled()
        listed = await bus.text("/ui/connections")
        page = await bus.text("/ui/connections/bolt")
    assert 'href="/ui/connections/bolt"' in listed
    for wanted in ('id="route-bolt"', 'id="target-bolt"', "1 of BOLT"):
        assert wanted in page
    for other in ("NEXT", 'id="target-next"', "not used since"):
        assert other not in page
    assert "/ui/connections/bolt/probe" in listed


SFTP = 'sftp = "sftp://mill@${host}/in", password = "secret:partner", host_key = "SHA256:' + "A" * 43 + '"'
HTTP = 'http = "POST https://${host}/in", id_header = "Idempotency-Key"'
AS2 = 'as2 = "https://${host}/", us = "MILL", them = "BOLT", key = "secret:as2", certificate = "certificates/bolt.pem"'
TEMPLATES = {
    "http": (f"target = {{ {HTTP} }}", ["target"]),
    "as2": (f"target = {{ {AS2} }}", ["target"]),
    "smtp": (
        'target = { smtp = "smtps://${host}", from = "a@example.org", to = "b@example.org", subject = "x" }',
        ["target"],
    ),
    "mllp": ('target = { mllp = "${host}:2575" }', ["target"]),
    "sftp": (
        f'target = {{ {SFTP} }}\nroute = {{ from = {{ {SFTP.replace("/in", "/out")} }}, to = ["erp"] }}',
        ["route", "target"],
    ),
    "connection": (f'connection = {{ {AS2} }}\ntarget = {{ connection = "${{name}}" }}', ["connection"]),
}


def open_partner(folder, template):
    lookup = '[lookup.partners]\ncsv = "partners.csv"\nkey = "name"\ntemplates = ["kind"]\n'
    others = 'secrets.partner = "file:secrets/${name}@${host}"\ntarget.erp.memory = "erp"\n'
    sender = '[route.invoices]\nfrom = { memory = "in" }\nto = ["erp"]\n'
    sender = sender.replace("erp", "bolt") if "target =" in template else sender
    text = f"{HEAD.format(port=1)}{others}{lookup}{sender}[template.kind]\n{template}\n"
    files = {"lookups/partners.csv": "name,host\nbolt,bolt.example\n", "secrets/bolt@bolt.example": "a-long-password"}
    return open_page_bus(folder, text, {**key_files(), **files})


@pytest.mark.parametrize("kind", TEMPLATES)
async def test_a_partner_of_any_protocol_has_its_address_owner_row_pause_and_probe_on_one_page(tmp_path, kind):
    template, scopes = TEMPLATES[kind]
    async with open_partner(tmp_path, template) as bus:

        async def list_paused():
            return sorted(item.scope for item in await bus.harness.bus.store.query(read_pauses))

        page = await bus.text("/ui/connections/bolt")
        assert re.search(r"<dt>Address</dt><dd>[^<]*bolt\.example.*<dt>Owner</dt><dd>a</dd>", page)
        for wanted in ("<dt>host</dt><dd>bolt.example", "/edit?rows=1#row-1", "/bolt/pause", "/bolt/probe"):
            assert wanted in page
        paused = await (
            await bus.client.post("/ui/connections/bolt/pause", data={"reason": "their stocktaking"})
        ).text()
        assert await list_paused() == scopes
        assert ("/bolt/resume" in paused, "/bolt/pause" in paused, "their stocktaking" in paused) == (True, False, True)
        await bus.client.post("/ui/connections/bolt/resume")
        assert await list_paused() == []


async def test_a_partner_that_is_only_polled_has_the_address_of_its_source(tmp_path):
    template = 'route = { from = { poll = "GET https://${host}/orders", every = "1h" }, to = ["erp"] }'
    async with open_partner(tmp_path, template) as bus:
        [partner] = (await (await bus.client.get("/status")).json())["named_connections"]
    assert (partner["address"], partner["pause_scopes"]) == ("GET https://bolt.example/orders", ["route"])


async def test_the_card_of_a_failing_partner_opens_its_page(tmp_path):
    async with open_partner(tmp_path, TEMPLATES["http"][0]) as bus:
        bus.harness.targets["bolt"].answer("401")
        await bus.harness.send("invoices", b"an invoice")
        await bus.harness.settled()
        assert re.search('href="/ui/connections/bolt"[^>]*>Open the partner', await bus.text("/"))


async def test_a_viewer_gets_no_button_on_the_page_of_a_partner(tmp_path):
    async with open_page_bus(tmp_path, CONFIG, FILES) as bus:
        page = await (await bus.client.get("/ui/connections/bolt", headers=bearer("vera"))).text()
    assert "https://bolt.example/in" in page
    for other in ("/bolt/pause", "/bolt/probe", "Edit the row", "acme.example"):
        assert other not in page
