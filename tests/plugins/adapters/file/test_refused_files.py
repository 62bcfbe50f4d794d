"""A file that the bus refuses leaves no held message, so the log must name it."""

from support.file_bus import file_bus
from support.waiting import until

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
