"""No target counts a refusal inside a 2xx as a delivery, whatever uses its response."""

from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest
from support.held_items import release
from support.http_peer import Peer, answer, peer
from support.small_configs import registry
from support.soap_lab import DONE, UPLOAD, WSDL, envelope, http_response

from esb.admin.store.dead_letter_queries import Selection
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import Harness, open_config_harness, write_config

pytestmark = pytest.mark.slow

REFUSED = DONE.replace("true", "false")
TARGETS = {
    "http": ('http = "POST URL"\nsafe_to_repeat = true', answer(200, REFUSED, content_type="text/xml")),
    "soap": (
        'soap = "lab.wsdl"\noperation = "Upload"\nurl = "URL"\nsafe_to_repeat = true',
        http_response(envelope(REFUSED)),
    ),
}
"""The targets whose partner chooses the form of its response, each with a refusal."""
FIXED_CONFIRMATION = {
    "amqp",
    "any_of",
    "as2",
    "counter",
    "eventbridge",
    "file",
    "ftp",
    "kafka",
    "ldap",
    "memory",
    "mllp",
    "mqtt",
    "read_file",
    "reconcile",
    "run",
    "s3",
    "serial",
    "sftp",
    "smb",
    "smtp",
    "sql",
    "sqs",
    "stomp",
    "tcp",
}
"""The targets whose protocol defines the confirmation, or has none."""

HEAD = 'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n[route.r]\nfrom.memory = "r"\n'
ENRICH = '{ read = "xml" }, { enrich = "api", with = "{body}", into = "local.a" }'
READS = 'Success == "true"'
OK = f"\nok = 'reply.UploadResponse.{READS.replace('true', 'false')}'"
RESPONSE = 'to = [{ target = "api", response = "route:next" }]\n[route.next]\nfrom.route = true\nto = ["out"]\n'
CALL = """do = [{ read = "xml" }, { enrich = "route:next", with = "{body}", into = "local.a" }STEP]
to = ["out"]
[route.next]
from = { route = true, reply = "from:api" }
to = ["api"]
"""
USES = {
    "delivery": ('to = ["api"]', "", True),
    "ok": ('to = ["api"]', OK, False),
    "enrich": (f'do = [{ENRICH}]\nto = ["out"]', "", True),
    "enrich with ok": (f'do = [{ENRICH}]\nto = ["out"]', OK, False),
    "enrich that reads it": (
        f"do = [{ENRICH}, {{ keep = 'local.a.UploadResponse.{READS}', reason = 'refused' }}]\nto = ['out']",
        "",
        False,
    ),
    "response route": (RESPONSE, "", True),
    "response route that reads it": (
        RESPONSE + f"do = [{{ read = 'xml' }}, {{ keep = 'body.UploadResponse.{READS}', reason = 'refused' }}]",
        "",
        False,
    ),
    "call": (CALL.replace("STEP", ""), "", True),
    "call that reads it": (
        CALL.replace("STEP", f", {{ keep = 'local.a.UploadResponse.{READS}', reason = 'refused' }}"),
        "",
        False,
    ),
}


def run(folder: Path, route: str, target: str, there: Peer) -> AbstractAsyncContextManager[Harness]:
    text = f"{HEAD}{route}\n[target.api]\n{target}".replace("URL", there.url())
    config = load(write_config(folder, text, {"lab.wsdl": WSDL}), registry())
    return open_config_harness(config, registry(), folder, real=["api"])


async def read_errors(bus: Harness) -> list[str]:
    query = "SELECT error FROM delivery WHERE target = 'api'"
    return await bus.bus.store.read(lambda db: [error for (error,) in db.execute(query)])


@pytest.mark.quick
def test_each_shipped_target_has_its_row():
    assert set(registry().names("target")) == {*TARGETS, *FIXED_CONFIRMATION}


@pytest.mark.parametrize(("route", "option", "is_held"), USES.values(), ids=USES)
@pytest.mark.parametrize("name", TARGETS)
@pytest.mark.soak(ci_step=2)
async def test_a_refusal_is_held_unless_the_configuration_reads_it(tmp_path, name, route, option, is_held):
    target, refusal = TARGETS[name]
    async with peer(refusal) as there, run(tmp_path, route, target + option, there) as bus:
        await bus.send("r", UPLOAD.encode())
        await bus.run_until_done(600)
        [error] = await read_errors(bus)
        assert ("it is a report of an error" in error) if is_held else not error, error


@pytest.mark.parametrize("name", ["soap", "http"])
async def test_a_release_sends_nothing_if_a_new_ok_accepts_the_stored_xml(tmp_path, name):
    target, refusal = TARGETS[name]
    async with peer(refusal) as there:
        async with run(tmp_path, 'to = ["api"]', target, there) as bus:
            await bus.send("r", UPLOAD.encode())
            await bus.run_until_done(600)
        async with run(tmp_path, 'to = ["api"]', target + OK, there) as bus:
            await release(bus.bus.store, "parked", Selection(target="api"), OperatorAction(what="release", actor="ann"))
        async with run(tmp_path, 'to = ["api"]', target + OK, there) as bus:
            await bus.run_until_done(600)
            assert await read_errors(bus) == [""]
        assert len(there.seen) == 1
