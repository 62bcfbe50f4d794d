"""`esb plugin check --server` reads back through the source what the target has sent."""

import asyncio

import pytest
from support.amqp_bus import publish

from esb import Sample, Script, serve_streams
from esb.cli.plugin_templates import render_plugin
from esb.testing.plugin_checks import check_plugin, check_shipped

pytestmark = pytest.mark.slow

FILES = render_plugin("broker", "mine")
IMPATIENT = "\nfrom esb.testing.plugin_checks import read_back\nread_back.END_S = 0.05\n"


@pytest.fixture
def server(tmp_path, monkeypatch):
    """The broker of the scaffold, with a password that the sample does not know."""
    monkeypatch.setenv("MINE", "of-the-server")
    names = {"SAMPLE": Sample(body=b"", secret="of-the-server")}
    exec(FILES["esb_mine/peers.py"].replace("from . import SAMPLE", ""), names)
    return names["Broker"](Script(tmp_path))


async def read_back(folder, server, more_code=""):
    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text + more_code)
    async with serve_streams(server.serve) as address:
        options = f'mine = "{address}"\nqueue = "q"\npassword = "secret:mine"\n[secrets]\nmine = "env:MINE"'
        (finding,) = await asyncio.to_thread(check_plugin, folder / "esb_mine", rule="reads back", server=options)
    assert finding.tried, finding
    return finding


async def test_the_scaffold_carries_everything_and_a_foreign_message_stays(tmp_path, server):
    foreign = server.put(b"an order".hex(), {})
    finding = await read_back(tmp_path, server)
    assert (finding.passed, finding.detail, list(server.messages)) == (True, "", [foreign])


async def test_each_part_that_does_not_come_back_is_named(tmp_path, server):
    put = server.put
    server.put = lambda body, *_: put(body + "0a", {})
    finding = await read_back(tmp_path, server)
    assert not finding.passed and "read_back = false" in finding.detail
    assert [part.split()[1] for part in finding.detail.split("; ")] == ["media", "header", "key", "body"]


async def test_a_server_that_confirms_and_keeps_nothing_is_noticed(tmp_path, server):
    server.put = lambda *_: None
    finding = await read_back(tmp_path, server, IMPATIENT)
    assert (finding.passed, finding.detail[:5]) == (False, "lost:")


@pytest.mark.rabbitmq
def test_the_source_gets_options_of_its_own(broker, monkeypatch):
    monkeypatch.setenv("MQ", "guest")
    asyncio.run(publish(broker, "check"))
    target = f'amqp = "amqp://127.0.0.1:{broker.port}"\nuser = "guest"\npassword = "secret:mq"\nrouting_key = "check"\n'
    options = f'{target}[secrets]\nmq = "env:MQ"\n[read_back]\nqueue = "check"\n'
    try:
        (finding,) = check_shipped("target", "amqp", rule="reads back", server=options)
    finally:
        broker.delete_queues()
    assert (finding.passed, finding.tried) == (True, True), finding
