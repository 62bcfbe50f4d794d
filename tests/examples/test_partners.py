"""The example `partners` works end to end: with its own stand-ins, and with OpenSSH and OpenAS2."""

import asyncio
import runpy
import subprocess
import sys
from functools import partial
from types import SimpleNamespace

import pytest
from support.paths import ROOT
from support.ports import free_port
from support.servers.file_server import ACCOUNT
from support.servers.sshd import running_sshd

SCRIPT = ROOT / "examples" / "partners" / "run.py"


@pytest.mark.slow
def test_each_partner_sends_an_order_and_gets_its_acknowledgement_and_invoice():
    done = subprocess.run([sys.executable, SCRIPT], capture_output=True, encoding="utf-8", check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert [line.split()[0] for line in done.stdout.splitlines()] == ["ok"] * 4


@pytest.fixture
def sshd():
    with running_sshd() as server:
        yield server


async def test_the_same_trade_works_with_real_servers(sshd, openas2, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    example = SimpleNamespace(**runpy.run_path(str(SCRIPT)))
    port = free_port()
    inbox, outbox = sshd.folder("in"), sshd.folder("out")
    cells = {"host": f"127.0.0.1:{sshd.port}", "user": ACCOUNT.pw_name, "host_key": sshd.host_key}
    acme = example.Partner(
        cells, sshd.key.read_bytes(), partial(sshd.put, outbox / "order.x12"), partial(example.read_files, inbox)
    )
    openas2.configure(f"http://127.0.0.1:{port}/as2", {"BOLT": {}})
    await asyncio.to_thread(openas2.start)
    send = partial(openas2.send, "BOLT", "order.edi")
    bolt = example.Partner({"host": f"127.0.0.1:{openas2.port}"}, b"", send, partial(openas2.files, "inbox/BOLT"))
    async with example.http_partner(port) as cora:
        assert await example.trade(tmp_path, port, {"acme": acme, "bolt": bolt, "cora": cora}) == example.EXPECTED
