"""A bus with two workers is killed: an HL7 feed keeps its order, and an analyser loses no acknowledged frame."""

import os
import signal
from pathlib import Path

import pytest
from support.analyser import ORDER, RECORDS, RESULT, analyser_to
from support.bus_process import ESB, BusProcess, typed
from support.mllp_peers import ack, line_to, message, raw_receiver
from support.ports import free_port
from support.waiting import until

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[retry.patient]
transient = {{ first = "20ms", cap = "100ms" }}
[route.adt]
from = {{ mllp = "127.0.0.1:{adt}" }}
to = ["lab"]
[target.lab]
mllp = "{lab}"
order_by = "all"
[route.results]
from = {{ tcp = "127.0.0.1:{astm}", frame = "astm" }}
to = ["out"]
[target.out]
file = "out"
[route.orders]
from = {{ file = "orders", every = "50ms", settled = "50ms" }}
to = ["analyser"]
[target.analyser]
tcp = "127.0.0.1:{astm}"
dial = false
frame = "astm"
order_by = "none"
"""


@pytest.mark.slow
async def test_order_and_acknowledged_frames_outlast_a_kill_of_two_workers(tmp_path: Path) -> None:
    adt, astm, seen, taken, is_up = free_port(), free_port(), [], [], False

    def answer(body: bytes) -> bytes | None:
        control_id = body.split(b"|")[9].decode()
        if not is_up or len(seen) % 4 == 0:
            return ack("AR", control_id) if len(seen) % 8 else None
        taken.append(int(control_id))
        return ack("AA", control_id)

    async def feed(numbers: range) -> None:
        for number in numbers:
            async with line_to(adt) as line:  # each connection may reach another worker
                assert (await line.ask(message(str(number))))["MSA.1"] == "AA"

    (tmp_path / "orders").mkdir()
    async with raw_receiver(answer, seen) as lab:
        (tmp_path / "routes.toml").write_text(CONFIG.format(adt=adt, astm=astm, lab=lab))
        bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])
        async with bus.running(), analyser_to(astm) as analyser:
            await feed(range(10))
            await analyser.begin(RECORDS[:4])
            workers = Path(f"/proc/{bus.process.pid}/task/{bus.process.pid}/children").read_text().split()
            bus.process.send_signal(signal.SIGSTOP)
            for worker in workers:
                os.kill(int(worker), signal.SIGKILL)
            bus.kill()
        async with bus.running(), analyser_to(astm) as analyser:
            is_up = True
            await feed(range(10, 20))
            await analyser.send()
            (tmp_path / "orders" / "1").write_bytes(ORDER)
            assert await analyser.receive() == ORDER
            await until(lambda: len(taken) == 20 and any((tmp_path / "out").glob("[!.]*")))
            _, held = await typed(tmp_path, "held", "list", "--kind", "quarantine")
            bus.stop()
    assert taken == list(range(20))
    assert [path.read_bytes() for path in (tmp_path / "out").glob("[!.]*")] == [RESULT]
    assert "the transfer ended before the end of its message: esb stopped" in held
