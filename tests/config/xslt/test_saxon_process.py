"""The process that runs Saxon: time limits, threads, and its end."""

import gc
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from support.stylesheets import config, outcome, sheet, value_of
from support.waiting import until

from esb.config.xslt.saxon_process import SaxonProcess, SaxonProgram, SaxonReply
from esb.errors import NotReady
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

SUM = sheet(value_of("sum(for $a in 1 to xs:integer(.), $b in 1 to xs:integer(.) return ($a * $b) mod 7)"))


@pytest.fixture
def saxon() -> Iterator[SaxonProcess]:
    process = SaxonProcess("UTC")
    yield process
    process.stop()


def program(text: str) -> SaxonProgram:
    return SaxonProgram({"esb:/o.xsl": text})


async def test_a_stylesheet_is_stopped_at_step_timeout_and_the_next_message_is_transformed() -> None:
    async with open_harness(config(bus='step_timeout = "500ms"'), files={"maps/o.xsl": SUM}) as bus:
        assert "was stopped" in await outcome(bus, "<a>1000000</a>")
        assert await outcome(bus, "<a>2</a>") == b"9"


def test_threads_that_share_a_stylesheet_get_their_own_results(saxon: SaxonProcess) -> None:
    echo = program(sheet(value_of("., $p"), top='<xsl:output method="text"/><xsl:param name="p"/>'))
    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(lambda n: saxon.run(echo, f"<a>{n}</a>", {"p": str(-n)}, False).result, range(200)))
    assert results == [f"{n} {-n}".encode() for n in range(200)]


def test_stylesheets_are_replaced_and_dropped_while_others_stay_in_use(saxon: SaxonProcess) -> None:
    kept = program(sheet("kept"))
    saxon.compile(kept)
    for number in range(5):
        assert saxon.compile(program(sheet(value_of("1 +")))).error
        passing = program(sheet(str(number)))
        saxon.compile(passing)
        assert saxon.run(passing, "<a/>", {}, False).result == str(number).encode()
        gc.collect(0)
    assert saxon.run(kept, "<a/>", {}, False).result == b"kept"
    assert len(saxon._compiled) <= 3


def test_a_process_that_has_ended_is_started_again(saxon: SaxonProcess) -> None:
    saxon.compile(adding := program(SUM))
    assert saxon._process is not None
    saxon._process.kill()
    saxon._process.wait()
    assert saxon.run(adding, "<a>2</a>", {}, False).result == b"9"


OWNER = """
import sys
from esb.config.xslt.saxon_process import SaxonProcess, SaxonProgram
saxon, adding = SaxonProcess("UTC"), SaxonProgram({"esb:/o.xsl": sys.argv[1]})
saxon.compile(adding)
print(saxon._process.pid, flush=True)
saxon.run(adding, "<a>1000000</a>", {}, False)
"""


def state_of(process: int) -> str:
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(") ")[2][0]
    except OSError:
        return "Z"


async def test_a_stylesheet_in_a_loop_does_not_outlive_a_bus_that_is_killed() -> None:
    with subprocess.Popen([sys.executable, "-c", OWNER, SUM], stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        saxon = int(owner.stdout.readline())
        await until(lambda: state_of(saxon) == "R" and state_of(owner.pid) == "S")
        owner.kill()
    try:
        await until(lambda: state_of(saxon) == "Z")
    finally:
        if state_of(saxon) != "Z":
            os.kill(saxon, signal.SIGKILL)


def end_during_runs(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """Ends the process at its next documents, as a service manager or a lack of memory does."""
    ask, left = SaxonProcess._ask, list(range(count))

    def ask_ended(saxon: SaxonProcess, request: dict[str, Any], limit_s: float) -> SaxonReply:
        if "document" in request and left and saxon._process is not None:
            left.pop()
            saxon._process.kill()
        return ask(saxon, request, limit_s)

    monkeypatch.setattr(SaxonProcess, "_ask", ask_ended)


RULES = """<schema xmlns="http://purl.oclc.org/dsdl/schematron" queryBinding="xslt2">
<pattern><rule context="a"><assert test=". = 2">is not 2</assert></rule></pattern></schema>"""
LENIENT_STEPS = ['{ xslt = "maps/o.xsl", bad = "note" }', '{ check = "a@1", bad = "note" }']


@pytest.mark.parametrize("step", LENIENT_STEPS)
async def test_the_end_of_the_process_is_not_taken_for_bad_data(monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    async with open_harness(config(step), files={"maps/o.xsl": SUM, "contracts/a@1.sch": RULES}) as bus:
        end_during_runs(monkeypatch, 3)
        assert "Saxon has ended" in await outcome(bus, "<a>2</a>")
        assert await outcome(bus, "<a>2</a>") in (b"9", b"<a>2</a>")


def test_a_message_waits_while_the_process_cannot_start(saxon: SaxonProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(sys, "executable", "/nowhere/python")
        with pytest.raises(NotReady, match="Saxon cannot start"):
            saxon.run(program(SUM), "<a>2</a>", {}, False)
    assert saxon.run(program(SUM), "<a>2</a>", {}, False).result == b"9"
