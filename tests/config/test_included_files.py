"""A configuration in several files works like one file, from whichever folder it is named."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from support.certificates import Authority
from support.dry_runs import run_command
from support.ports import free_port
from support.small_configs import registry

from esb.config import locations
from esb.config.loader import load, load_with_problems
from esb.config.tools.diff import compare_configs
from esb.engine.store.outbox import engine_queries
from esb.network.tls import client_context
from esb.testing.harness import open_harness

SALES = """
[secrets]
erp = "file:erp.txt"
[route.sales]
from = { file = "../in" }
do = [{ read = "json" }, { template = "text", file = "maps/letter.txt" }]
to = ["erp"]
[target.erp]
file = "out"
"""


def write_project(folder: Path, included: dict[str, str], main: str = "") -> Path:
    head = f'esb = 2\ninclude = {list(included)}\ndefaults = {{ owner = "it" }}\n{main}'
    letters = {"routes.d/maps/letter.txt": "beside {body.Name}", "maps/letter.txt": "project {body.Name}"}
    for name, text in {"routes.toml": head, **letters, **included}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder / "routes.toml"


@pytest.mark.parametrize(("start", "named"), [("shop", "."), (".", "shop"), ("shop/routes.d", ".."), (".", "link")])
def test_the_spelling_of_the_path_is_no_change(tmp_path, monkeypatch, start, named):
    running = load(write_project(tmp_path / "shop", {"routes.d/sales.toml": SALES}), registry())
    (tmp_path / "link").symlink_to("shop")
    monkeypatch.chdir(tmp_path / start)
    typed = load(Path(named, "routes.toml"), registry())
    assert (compare_configs(running, typed), typed.hash) == ([], running.hash)
    assert typed.folder_of(typed.targets["erp"]).resolve() == tmp_path / "shop/routes.d"


@pytest.mark.parametrize("name", ["a.toml", "../shared/a.toml", "maps/a.toml", "routes.d/a.conf"])
def test_a_saved_configuration_has_each_file_in_its_order_and_the_templates_beside_it(tmp_path, name):
    other = '[route.other]\nfrom = { memory = "a" }\nto = ["erp"]\n'
    file = write_project(tmp_path / "shop", {"routes.d/sales.toml": SALES, name: other})
    ran = load(file, registry())
    locations.save_last_good(ran)
    stored = locations.restore_config(locations.encode_config(ran), tmp_path / "stored")
    (file.parent / "routes.d/maps/letter.txt").write_text("changed")
    for saved in (locations.read_last_good(file), stored):
        again = load(file, registry(), text_overrides=saved.texts, snapshot_folder=saved.folder)
        assert (list(again.routes), again.hash, again.shared_hash) == (["sales", "other"], ran.hash, ran.shared_hash)
        assert locations.read_companion_files(again)["routes.d/maps/letter.txt"] == b"beside {body.Name}"


@pytest.mark.parametrize(
    ("old", "new", "codes"),
    [
        ('"out"', '"../out"', []),
        ('"out"', '"../out/{body.id}"', []),
        ('"out"', '"../../out"', ["E240"]),
        ('"out"', '"../out/{body.id}/.."', ["E240"]),
        ('"../in"', '"../in", done = "../in/old/{today}", bad = "../errors"', []),
        ('"../in"', '"../in", done = "../../old"', ["E240"]),
        ('"../in"', '"../in", done = "../in"', ["E240"]),
        ('"../in"', '"../in", done = ".."', ["E240"]),
        ('"../in"', '"../taken"', ["E182"]),
        ('"../in"', '"taken"', []),
        ('"maps/', '"../maps/../', ["E822"]),
    ],
)
def test_an_included_file_reaches_the_folders_of_the_project(tmp_path, old, new, codes):
    main = '[route.main]\nfrom = { file = "taken" }\nto = ["sink"]\n[target.sink]\nmemory = "sink"\n'
    file = write_project(tmp_path, {"routes.d/sales.toml": SALES.replace(old, new)}, main)
    _, problems = load_with_problems(file, registry(), {})
    assert [item.code for item in problems if item.severity == "error"] == codes


@pytest.mark.parametrize(("folder", "text"), [("maps", "beside Doe"), ("../maps", "project Doe")])
def test_a_template_is_found_and_names_its_columns(tmp_path, folder, text):
    route = SALES.replace('"maps', f'"{folder}').replace('"json" }', '"csv" }, { split = "rows" }')
    file = write_project(tmp_path, {"routes.d/sales.toml": route})
    (tmp_path / "a.csv").write_text("NAME,id\nDoe,1\n")
    assert text in run_command("explain", "sales", str(tmp_path / "a.csv"), "--output", "erp", "-f", str(file))[1]


async def test_a_configuration_that_was_stored_without_the_templates_beside_an_include_gets_them(tmp_path):
    file = write_project(tmp_path, {"routes.d/sales.toml": SALES})
    earlier = msgspec.msgpack.encode(locations.StoredConfig({}, {}))
    async with open_harness(file) as harness:
        bus = harness.bus
        await bus.store.write(
            lambda transaction: transaction.db.execute("UPDATE definition SET body = ?", (earlier,)).rowcount
        )
        await bus.planners.store_config(bus.config)
        stored = await bus.store.read(engine_queries.definition, bus.config.hash)
    assert "routes.d/maps/letter.txt" in locations.decode_companion_files(stored)


@pytest.mark.parametrize(
    ("line", "warns"), [('file = "prod"', True), ('file = "../prod"', False), ('about = "a"', False)]
)
def test_a_path_of_the_environment_that_starts_at_an_included_file_is_reported(tmp_path, monkeypatch, line, warns):
    file = write_project(tmp_path, {"routes.d/sales.toml": SALES})
    (tmp_path / "routes.prod.toml").write_text(f"[target.erp]\n{line}")
    monkeypatch.setenv("ESB_ENV", "prod")
    assert ("W278" in [item.code for item in load_with_problems(file, registry(), {})[1]]) == warns


def test_an_edit_beside_an_included_file_ends_a_rollback(tmp_path):
    config = load(write_project(tmp_path, {"routes.d/sales.toml": SALES}), registry())
    config.data_folder.mkdir()
    locations.reject_files(config, "rolled back")
    assert locations.rejection_reason(config.file) == "rolled back"
    (tmp_path / "routes.d/maps/letter.txt").write_text("corrected")
    assert locations.rejection_reason(config.file) == ""


def test_a_rollback_that_did_not_cover_the_files_beside_an_include_stays(tmp_path):
    config = load(write_project(tmp_path, {"routes.d/sales.toml": SALES}), registry())
    config.data_folder.mkdir()
    aside = (tmp_path / "routes.d/maps").rename(tmp_path / "aside")
    locations.reject_files(config, "rolled back")
    aside.rename(tmp_path / "routes.d/maps")
    assert locations.rejection_reason(config.file) == "rolled back"


@pytest.mark.slow
@pytest.mark.parametrize("folder", [".", "routes.d"])
async def test_an_included_route_finds_the_certificate_of_its_listener(tmp_path, folder):
    (tmp_path / "routes.d").mkdir()
    authority, port = Authority(tmp_path / folder), free_port()
    pair = authority.issue("bus")
    tls = f'{{ cert = "{pair.cert.name}", key = "{pair.key.name}" }}'
    route = 'route.r = { from.http = "POST /r", to = ["t"] }\ntarget.t.memory = "t"'
    main = f'listener.default = {{ bind = "127.0.0.1:{port}", tls = {tls} }}'
    async with open_harness(write_project(tmp_path, {"routes.d/a.toml": route}, main), sources=True) as harness:
        await harness.settled()
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context(authority.cert))
        assert writer.get_extra_info("peercert")
        writer.close()
        await writer.wait_closed()
