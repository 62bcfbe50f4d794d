"""`esb plugin check` ends blocking components as the bus does."""

from pathlib import Path

import pytest

from esb.testing.plugin_checks import check_plugin

pytestmark = pytest.mark.slow

HEAD = """
import socket, threading
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from msgspec import Struct
import esb

class Options(Struct, frozen=True, forbid_unknown_fields=True):
    address: str

def declare(kind, opener, example, **more):
    return [esb.Component(
        kind=kind, name="driver", about="a", options=Options, main="address", open=opener, example=example, blocking=True, **more
    )]
"""
SOURCE = """
@esb.hook
def esb_sources():
    opener = lambda options, context: nullcontext(SimpleNamespace(run=lambda accept: {event}.wait()))
    return declare("source", opener, 'from = {{ driver = "x" }}')
"""
TARGET = """
def open_target(options, context):
    def deliver(delivery):
        try:
            connection = socket.create_connection(("127.0.0.1", int(options.address)))
        except OSError as error:
            raise esb.Unavailable("no connection") from error
        with connection:
            connection.sendall(delivery.content + b"\\n")
            if not connection.recv(1):
                raise esb.MaybeSent("no response")
    return nullcontext(SimpleNamespace(deliver=deliver))

@asynccontextmanager
async def peer(script):
    async def serve(reader, writer):
        if script.receive(await reader.readline()) == "yes":
            writer.write(b"y")
        await reader.read()
    async with esb.serve_streams(serve) as address:
        yield {"driver": str(address).rpartition(":")[2]}

@esb.hook
def esb_targets():
    sample = esb.Sample(body=b"a", target_peer=peer, moves=("yes", "silence"))
    return declare("target", open_target, '[target.out]\\ndriver = "1"', sample=sample)
"""


def check(folder: Path, text: str) -> dict[str, str]:
    """The details of the failed rules, and "" for each passed one."""
    (folder / "driver.py").write_text(HEAD + text)
    return {item.rule: "" if item.passed else item.detail for item in check_plugin(folder / "driver.py") if item.tried}


def test_a_source_that_waits_for_the_flag_passes(tmp_path: Path) -> None:
    findings = check(tmp_path, SOURCE.format(event="context.stopping"))
    assert "it runs until it is cancelled" in findings and not any(findings.values()), findings


def test_a_source_whose_call_never_returns_fails_with_a_hint_at_the_flag(tmp_path: Path) -> None:
    assert (
        "context.stopping" in check(tmp_path, SOURCE.format(event="threading.Event()"))["it ends when it is cancelled"]
    )


def test_a_target_that_waits_for_a_silent_peer_is_given_up_and_passes(tmp_path: Path) -> None:
    findings = check(tmp_path, TARGET)
    assert "no answer is MaybeSent" in findings and not any(findings.values()), findings
