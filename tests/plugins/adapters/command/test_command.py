"""Programs as targets get only the named environment, and leave no process behind."""

import asyncio
import itertools
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from esb_plugins.adapters.command import STEP, TARGET, process
from support.plugin_context import FakeServices, make_context, options_of
from support.waiting import until

from esb import Delivery, DeliveryError, MaybeSent, OptionError, Rejected, Throttled, Unauthorized, Unavailable
from esb.plugin.blocking_adapter import open_component

SH = ("/bin/sh", "-c")


@contextmanager
def opened(folder: Path, timeout: float = 120.0, **options: Any) -> Iterator[Any]:
    services = FakeServices(folder=folder, secrets={"erp": "s3cret"})
    context = make_context(services, "target.legacy", timeout=timeout, id_header="ORDER_ID")
    with TARGET.open(options_of(TARGET, **options), context) as target:  # type: ignore[attr-defined]
        yield target


async def deliver(folder: Path, body: bytes = b"", values: dict[str, str] | None = None, **options: Any) -> Any:
    with opened(folder, **options) as target:
        return await target.deliver(
            Delivery(id="d-1", message_id="m", route="r", target="t", content=body, values=values or {})
        )


async def test_the_body_goes_in_and_what_comes_out_is_the_answer(tmp_path: Path) -> None:
    body = b"x" * 3_000_000
    receipt = await deliver(tmp_path, body, run=["/bin/cat"], media="application/xml", max_output="3MB")
    assert (receipt.reply.body, receipt.reply.media_type) == (body, "application/xml")


async def test_a_program_gets_only_the_named_environment_and_its_own_folder(tmp_path: Path) -> None:
    script = "/usr/bin/env; pwd; touch here; ls"
    receipt = await deliver(
        tmp_path, run=[*SH, script], env={"A": "{x}"}, secrets={"KEY": "secret:erp"}, values={"env.A": "1; ls"}
    )
    lines = receipt.reply.body.decode().splitlines()
    folder = next(line for line in lines if line.startswith("/"))
    assert set(lines) - {folder} == {"A=1; ls", "KEY=s3cret", "ORDER_ID=d-1", f"PWD={folder}", "here"}
    assert not Path(folder).exists()


async def test_an_argument_is_no_piece_of_a_shell_and_no_option(tmp_path: Path) -> None:
    argv = ["/bin/echo", "{body.name}", "--n={body.name}"]
    receipt = await deliver(tmp_path, run=argv, values={"run.1": "$(id); *", "run.2": "--n=-x"})
    assert receipt.reply.body == b"$(id); * --n=-x\n"
    with pytest.raises(Rejected, match="taken for an option"):
        await deliver(tmp_path, run=argv, values={"run.1": "--help", "run.2": "--n=1"})
    with pytest.raises(Rejected, match="cannot be run"):
        await deliver(tmp_path, run=argv, values={"run.1": "a\0b"})


@pytest.mark.parametrize(
    ("code", "failure"),
    [(3, Unavailable), (4, Throttled), (75, Unavailable), (77, Unauthorized), (1, Rejected), (5, MaybeSent)],
)
async def test_the_exit_code_decides_and_stderr_is_kept_without_secrets(
    tmp_path: Path, code: int, failure: type[DeliveryError]
) -> None:
    script = f'echo "key $KEY is wrong" >&2; exit {code}'
    classes = {"3": "transient", "4": "throttled", "5": "unknown"}
    with pytest.raises(failure) as raised:
        await deliver(tmp_path, run=[*SH, script], exit=classes, secrets={"KEY": "secret:erp"})
    assert raised.value.evidence == b"key *** is wrong"


async def test_a_signal_leaves_the_outcome_unknown_and_a_code_may_mean_delivered(tmp_path: Path) -> None:
    with pytest.raises(MaybeSent, match="signal 9"):
        await deliver(tmp_path, run=[*SH, "kill -9 $$"])
    assert await deliver(tmp_path, run=[*SH, "exit 9"], exit={"9": "delivered"})
    with pytest.raises(Unavailable):
        await deliver(tmp_path, run=["/no/such/program"])


def is_alive(pid: int) -> bool:
    """Whether it runs; what only waits to be fetched does not."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.mark.parametrize(
    ("script", "code", "options"),
    [
        ("wait", "D451", {"timeout": 2.0}),
        ("cat /dev/zero", "D450", {"max_output": "10kB"}),
        ("exec >&- 2>&-; wait", "D451", {"timeout": 2.0}),
    ],
)
async def test_a_program_is_ended_with_all_its_children(
    tmp_path: Path, script: str, code: str, options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    note, begun, ticks = tmp_path / "child", tmp_path / "begun", itertools.count(0.0, 0.5)
    clock = SimpleNamespace(monotonic=lambda: next(ticks) if begun.exists() else 0.0, sleep=time.sleep)
    monkeypatch.setattr("esb_plugins.adapters.command.process.time", clock)  # the start may take any time
    script = f"/bin/sleep 600 & echo $! > {note}; echo said >&2; : > {begun}; {script}"
    with pytest.raises(MaybeSent) as raised:
        await deliver(tmp_path, run=[*SH, script], **options)
    assert (raised.value.code, raised.value.evidence) == (code, b"said")
    await until(lambda: not is_alive(int(note.read_text())))


def test_the_flag_leaves_no_program_no_thread_and_no_pipe(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started: list[tuple[subprocess.Popen[bytes], threading.Thread]] = []
    start, limits = subprocess.Popen.__init__, process.ProgramLimits(600, 100)

    def start_and_stop(self: Any, *arguments: Any, **options: Any) -> None:
        started.append((self, threading.current_thread()))
        start(self, *arguments, **options)
        limits.stopping.set()

    monkeypatch.setattr(subprocess.Popen, "__init__", start_and_stop)
    with pytest.raises(process.ProgramKilled, match="cancelled"):
        process.run_program(["/bin/sleep", "600"], b"", {}, limits)
    ((program, thread),) = started
    assert not thread.is_alive()
    assert program.returncode is not None and program.stdout.closed and program.stderr.closed


async def test_a_cancelled_delivery_ends_its_program_before_the_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.plugin.blocking_adapter.INTERRUPT_AFTER_S", 600.0)
    note = tmp_path / "program"
    options = options_of(TARGET, run=[*SH, f"echo $$ > {note}; exec /bin/sleep 600"])
    async with open_component(TARGET, options, make_context(FakeServices(folder=tmp_path), timeout=600)) as target:
        delivery = Delivery(id="d-1", message_id="m", route="r", target="t", content=b"")
        delivering = asyncio.create_task(target.deliver(delivery))
        await until(lambda: note.exists() and note.read_text().endswith("\n"))
        delivering.cancel()
        await until(lambda: not is_alive(int(note.read_text())))


async def test_a_program_beside_the_configuration_is_run_and_leaves_no_child_behind(tmp_path: Path) -> None:
    program = tmp_path / "bin" / "legacy"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\n/bin/sleep 600 > /dev/null 2>&1 & echo $!\n")
    program.chmod(0o755)
    receipt = await deliver(tmp_path, run=["bin/legacy"])
    await until(lambda: not is_alive(int(receipt.reply.body)))


@pytest.mark.parametrize("component", [TARGET, STEP])
@pytest.mark.parametrize(
    "options",
    [{"run": []}, {"run": ["legacy"]}, {"run": ["/bin/{body.x}"]}, {"run": ["/bin/ls"], "exit": {"300": "MEANS"}}],
)
def test_a_program_found_by_path_or_chosen_by_a_message_is_refused(component: Any, options: dict[str, Any]) -> None:
    means = {"exit": {"300": "transient"}} if "exit" in options else {}
    with pytest.raises(OptionError):
        component.check(options_of(component, **{**options, **means}))
