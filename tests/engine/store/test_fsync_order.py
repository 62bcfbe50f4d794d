"""Acknowledged means on disk: an fdatasync lies between reading a request and writing its 2xx."""

import re
from pathlib import Path

import aiohttp
import pytest
from support.bus_process import BusProcess
from support.faulty_bus import running, under_strace
from support.ports import free_port
from support.waiting import until

CONFIG = """
esb = 2
[bus]
name = "fsync"
http = "127.0.0.1:{port}"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{{message.id}}"
[route.orders]
from = {{ http = "POST /orders" }}
to = ["out"]
"""
CALLS = "trace=fsync,fdatasync,read,readv,recvfrom,recvmsg,write,writev,sendto,sendmsg"


async def post(port: int, body: bytes) -> int:
    async with aiohttp.ClientSession() as session, session.post(f"http://127.0.0.1:{port}/orders", data=body) as answer:
        return answer.status


@pytest.mark.strace
async def test_an_fdatasync_lies_between_a_request_and_its_202(tmp_path: Path) -> None:
    port = free_port()
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port))
    log = tmp_path / "strace.log"
    running_bus = BusProcess(tmp_path, under_strace(tmp_path, "-s", "64", "-e", CALLS))
    async with running(running_bus, port):
        for number in range(5):
            assert await post(port, f"marker-{number}".encode()) == 202
        await until(
            lambda: log.read_text(errors="replace").count("HTTP/1.1 202") >= 5, "strace has logged every answer"
        )
        assert running_bus.stop() == 0
    text = log.read_text(errors="replace")
    assert "ptrace" not in text.splitlines()[0], "ptrace is forbidden here: the order of fsync cannot be seen"
    assert synced_before_answers(text) == 5


def synced_before_answers(text: str) -> int:
    """How many 202s were written after a request was read and a sync had ended since."""
    read, synced, good = False, False, 0
    for line in text.splitlines():
        if re.search(r"(read|recv\w*|readv)(\(| resumed).*POST /orders", line):
            read, synced = True, False
        elif read and re.search(r"(fdatasync|fsync)(\(\d+\)| resumed>\)) *= 0", line):
            synced = True
        elif "202 Accepted" in line and re.search(r"(write\w*|send\w*)\(", line):
            assert synced, f"a 202 without an fdatasync before it: {line}"
            good, read = good + 1, False
    return good


def test_the_check_sees_an_answer_before_the_sync() -> None:
    log = (
        '1 recvfrom(9, "POST /orders HTTP"...) = 80\n1 sendto(9, "HTTP/1.1 202 Accepted"...) = 90\n2 fdatasync(5) = 0\n'
    )
    try:
        synced_before_answers(log)
    except AssertionError as error:
        assert "without an fdatasync" in str(error)
    else:
        raise AssertionError("it was not seen")
