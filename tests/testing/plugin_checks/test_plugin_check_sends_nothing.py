"""`esb plugin check` reaches the system in a plugin's example only on request."""

import select
import socket

import pytest
from support.dry_runs import run_command

pytestmark = pytest.mark.slow

PLUGIN = """
import asyncio
from contextlib import nullcontext
from msgspec import Struct
from esb import Component, Unavailable, hook

class Options(Struct, frozen=True, forbid_unknown_fields=True):
    port: int

class Lab:
    def __init__(self, port):
        self.port = port

    async def deliver(self, delivery):
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", self.port)
        except OSError as error:
            raise Unavailable(str(error)) from error
        writer.close()
        await writer.wait_closed()

@hook
def esb_targets():
    return [Component(kind="target", name="lab", about="A lab", options=Options, main="port", example="lab = PORT",
                      open=lambda options, context: nullcontext(Lab(options.port)))]
"""


@pytest.mark.parametrize("flags", [(), ("--connect",)])
def test_the_system_of_the_example_is_reached_only_on_request(tmp_path, flags):
    with socket.create_server(("127.0.0.1", 0)) as lab:
        (tmp_path / "lab.py").write_text(PLUGIN.replace("PORT", str(lab.getsockname()[1])))
        code, output = run_command("plugin", "check", str(tmp_path / "lab.py"), *flags)
        assert code == 0, output
        assert bool(select.select([lab], [], [], 0)[0]) == bool(flags)
        assert ("--connect" in output) != bool(flags)
