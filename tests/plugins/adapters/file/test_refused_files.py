"""A file that the bus refuses leaves no held message, so the log must name it."""

from support.file_bus import file_bus
from support.waiting import until

from esb.engine.ingress.stored_problems import read_problems

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.invoices]
from = { file = "drop", every = "20ms", settled = "50ms" }
do = [{ read = "json" }]
once = "{body.id}"
to = ["erp"]
"""


async def test_a_file_with_a_used_key_and_other_data_is_logged_without_the_key(tmp_path, caplog):
    async with file_bus(tmp_path, CONFIG):
        (tmp_path / "drop/first.json").write_text('{"id": "Huber", "total": 1}')
        await until(lambda: list(tmp_path.glob("drop/done/**/first.json")))
        (tmp_path / "drop/second.json").write_text('{"id": "Huber", "total": 2}')
        await until(lambda: "drop/bad/second.json is set aside" in caplog.text)
    assert (tmp_path / "drop/bad/second.json").exists()
    assert "Huber" not in caplog.text


async def test_a_correction_that_another_process_has_accepted_ends_the_problem(tmp_path):
    async with file_bus(tmp_path, CONFIG + 'bad = "reply 422"') as bus:
        (tmp_path / "drop/a.json").write_text("{")
        await until((tmp_path / "drop/bad/a.json").exists)
        (tmp_path / "drop/done").mkdir(exist_ok=True)

        async def is_corrected():
            (tmp_path / "drop/done/a.json").touch()
            return [item.state for item in await bus.store.read(read_problems)] == ["up"]

        await until(is_corrected)
