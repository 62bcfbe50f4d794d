"""A writing caller gets 400 for its invalid value from the stored refusal, wherever and whenever the target refused."""

import asyncio
import json

import pytest
from support.servers.databases import sqlite_file
from support.waiting import until

from esb import Incoming
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import show_held
from esb.config.loader import load
from esb.message.caller_rules import digest_value
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

CONFIG = """esb = 2
defaults.owner = "shop@example.org"
[target.credit]
sql = "URL"
statement = "INSERT INTO t VALUES (:n)"
[route.credit]
from = { http = "POST /credit", reply = "200 after delivered" }
to = ["credit"]
"""
REQUEST = Incoming(body=b'{"n": "abc"}', about={"method": "POST"}, once="key-1")


@pytest.mark.slow
async def test_a_repeat_after_a_restart_gets_the_same_400(tmp_path):
    server = sqlite_file(tmp_path / "shop.db")
    server.run("CREATE TABLE t (n int)")
    registry = load_plugins()
    config = load(write_config(tmp_path, CONFIG.replace("URL", server.url), {}), registry)
    replies = []
    for _ in range(2):
        async with open_config_harness(config, registry, tmp_path, real=["credit"]) as harness:
            sender = asyncio.ensure_future(harness.bus.inbound.inject("credit", REQUEST))
            await until(sender.done)
            replies.append(sender.result().reply)
            shown = await show_held(create_control_bus(harness.bus), {"kind": "dead"})
    assert replies[0] == replies[1]
    assert json.loads(replies[1].body)["detail"].startswith("the field n ")
    assert shown["letters"] and digest_value("abc") not in str(shown)
