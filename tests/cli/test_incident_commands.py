"""Commands that finish an incident on a bus with two workers, and the times that a person types."""

import json
from pathlib import Path

import click
import pytest
from support.command_bus import CommandBus
from support.waiting import block_until
from support.wrong_plant import CONFIG

from esb.cli.config_files import load_config
from esb.cli.local_time import read_typed_time

IN_UTC = CONFIG.replace("[bus]", '[bus]\ntyped_times = "utc"')


def test_a_time_without_an_offset_is_read_as_configured(tmp_path: Path) -> None:
    file = tmp_path / "routes.toml"
    for text, offset in ((IN_UTC, "+00:00"), (CONFIG, "+01:00")):
        file.write_text(text)
        config, _ = load_config(file)
        assert read_typed_time("2026-12-26 17:22", config) == f"2026-12-26T17:22:00{offset}"
        assert read_typed_time("20261226", config) == f"2026-12-26T00:00:00{offset}"
    for other in ("24h", "earliest", "1798301201", "0", "2026-10-25T02:30+02:00", "2026-12-26T17:22Z", ""):
        assert read_typed_time(other, config) == other
    for typed, fault in (("2026-10-25 02:30", "occurs twice"), ("2026-03-29 02:30", "does not exist")):
        with pytest.raises(click.UsageError, match=fault):
            read_typed_time(typed, config)


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "messages --since", "messages search --until", "actions --since", "report --since", "held list --kind dead --since",
        "held replay --kind dead --through now --since", "messages replay --route orders --target erp --since", "explain ID --at",
        "explain orders - --at", "topics replay billing --from", "pause target erp --reason repair --until",
    ],
)  # fmt: skip
def test_each_command_says_once_how_it_read_a_time(tmp_path: Path, words: str) -> None:
    said = CommandBus(tmp_path, CONFIG).call(*words.split(), "2026-07-01 17:22").stderr
    assert said.count("is read as Europe/Berlin: 2026-07-01T17:22:00+02:00") == 1, said


@pytest.mark.slow
def test_resume_warns_a_script_asks_a_person_and_a_key_sends_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = CONFIG.replace('memory = "erp"', 'file = "out"\nname = "{body.id}-{body.plant}"')
    shop = CommandBus(tmp_path, config)

    def written() -> list[str]:
        return sorted(json.loads(file.read_text())["plant"] for file in tmp_path.glob("out/[!.]*"))

    assert (checked := shop.call("check")).exit_code == 0, checked.output
    with shop.running("--workers", "2"):
        for number, options, said in (
            (1, (), "their old content"),
            (2, ("--update",), "was updated"),
            (3, (), "was updated"),
        ):
            shop.json("pause", "target", "erp", "--reason", "wrong plant")
            shop.accepted("orders", json.dumps({"id": 4700 + number}))
            (tmp_path / "routes.toml").write_text(config.replace("WRONG", f"A{number}"))
            shop.json("apply", shop.json("plan")["hash"])
            if number == 3:
                monkeypatch.setattr("esb.cli.changes.waiting_update.can_ask", lambda: True)
                monkeypatch.setattr("click.confirm", lambda *_, default, **__: default)
            result = shop.call("resume", "target", "erp", *options)
            assert (result.exit_code, result.stdout) == (0, "resumed target erp\n"), result.output
            assert (said in result.stderr, f"order 470{number}" in result.stderr) == (True, True)
            block_until(lambda: not shop.json("waiting")["deliveries"])
        assert shop.json("messages", "replay", "4701", "--diff")["sent"] == []
        assert shop.json("messages", "replay", "4701")["sent"][0].endswith(".erp.r1")
        block_until(lambda: not shop.json("waiting")["deliveries"])
        assert written() == ["A2", "A3", "A3", "WRONG"]
        shop.accepted("orders", '{"id": 4701}')
        block_until(lambda: not shop.json("waiting")["deliveries"])
        assert "name one of these IDs" in shop.call("messages", "replay", "4701").stderr


@pytest.mark.slow
def test_waiting_replay_keeps_a_correction_and_parks_an_unwanted_delivery(tmp_path: Path) -> None:
    config = CONFIG.replace('memory = "erp"', 'file = "out"\nname = "{body.id}"')
    shop = CommandBus(tmp_path, config)
    with shop.running():
        shop.json("pause", "target", "erp", "--reason", "wrong plant")
        uid, _ = (shop.accepted("orders", json.dumps({"id": number})) for number in (1, 2))
        (tmp_path / "routes.toml").write_text(config.replace("{ map", '{ keep = "body.id > 1", reason = "no" }, { map'))
        shop.json("apply", "--yes")
        assert "1 held (no longer meant for this target): order 1" in shop.call("waiting", "replay", "erp").stderr
        (tmp_path / "corrected").write_text('{"id":1,"plant":"C3"}')
        shop.json("held", "edit", f"{uid}.erp", str(tmp_path / "corrected"), "--reason", "by phone")
        shop.json("held", "release", f"{uid}.erp")
        (tmp_path / "routes.toml").write_text(config.replace("WRONG", "A1"))
        planned = shop.json("waiting", "replay", "erp", "--through", f"plan:{shop.json('plan')['hash']}")
        assert (planned["replanned"], planned["had"]) == (1, 1)
        shop.json("apply", "--yes")
        assert "(corrected by a person): order 1" in shop.call("waiting", "replay", "erp").stderr
        shop.json("resume", "target", "erp")
        block_until(lambda: not shop.json("waiting")["deliveries"])
    assert [json.loads((tmp_path / "out" / name).read_text())["plant"] for name in "12"] == ["C3", "A1"]
