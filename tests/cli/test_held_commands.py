"""`esb held` as a person types it at a running and a stopped bus."""

import json
import re
import shlex
import tomllib
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "held"
[defaults]
owner = "tests@example.org"
[target.strict]
file = "strict"
name = "{header.name}"
[route.orders]
from = { memory = "held-orders" }
do = [{ read = "json" }, { set = { "body.total" = "body.total * 2" } }, { write = "json" }]
to = ["strict"]
[route.keyed]
from = { memory = "held-keyed" }
do = [{ read = "json" }]
once = "{body.number}"
to = ["strict"]
[route.checked]
from = { memory = "held-checked" }
do = [{ read = "json" }, { set = { "body.total" = "body.total * 2" } }, { check = "order@1" }, { write = "json" }]
to = ["strict"]
[route.doubted]
from = { memory = "held-doubted" }
do = [{ read = "json" }, { set = { "body.at" = "timestamp(body.at)" } }, { write = "json" }]
to = ["strict"]
[route.named]
from = { memory = "held-named" }
do = [{ read = "json" }, { set = { "body.name" = 'translate(body.land, {"DK": "Denmark"}, "")' } }, { write = "json" }]
to = ["strict"]
"""
CONTRACT = '{"type": "object", "properties": {"total": {"type": "integer", "maximum": 10}}}'


class Shop(CommandBus):
    """A bus in a folder, and the command line in front of it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, CONFIG)
        (folder / "contracts").mkdir()
        (folder / "contracts" / "order@1.json").write_text(CONTRACT)
        (folder / "strict").mkdir()
        (folder / "strict" / "taken").write_text("here already")

    def send(self, route: str, body: str) -> str:
        return self.accepted(route, body, "-H", "name=taken")

    def dead(self, *bodies: str) -> list[str]:
        """Sends each, to a target that refuses it; gives their ids when all are dead."""
        names = [f"{self.send('orders', body)}.strict" for body in bodies]
        block_until(
            lambda: {item["id"] for item in self.json("held", "list", "--kind", "dead")["deliveries"]} >= set(names)
        )
        return names

    def time_after_dead_letters(self) -> str:
        """A time later than every dead letter's, also when both are rounded to milliseconds."""
        newest = max(
            datetime.fromisoformat(item["accepted"])
            for item in self.json("held", "list", "--kind", "dead")["deliveries"]
        )
        block_until(lambda: datetime.now(UTC) > newest + timedelta(milliseconds=2))
        return datetime.now(UTC).isoformat()


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    made = Shop(tmp_path)
    with made.running():
        yield made


@pytest.mark.parametrize("workers", ["1", "2"])
def test_one_command_finds_and_repairs_all_kinds(tmp_path: Path, workers: str) -> None:
    shop, fixed = Shop(tmp_path), tmp_path / "fixed.json"
    with (tmp_path / "routes.toml").open("a") as file:
        file.write(
            '[route.picky]\nfrom = { memory = "picky" }\ncases = [{ when = "has(header.x)", to = ["strict"] }]\n'
        )

    def count_kinds(*words: str) -> dict[str, int]:
        return Counter(item["kind"] for item in shop.json("held", *words)["groups"] for _ in range(item["count"]))

    with shop.running("--workers", workers):
        invalid, parked = [shop.send("checked", '{"total": 7}') for _ in range(2)], shop.send("picky", "{}")
        dead = shop.dead('{"total": 2}', '{"total": 3}')
        assert count_kinds() == count_kinds("list") == {"dead": 2, "parked": 1, "quarantine": 2}
        assert count_kinds("--since", "2020-01-01", "--route", "picky") == {"parked": 1}
        assert shop.call("held", "--headers").stdout.split()[:3] == ["kind", "count", "route"]
        assert shop.call("held", "--fail-if-any").stderr.endswith("5 items are held\n")
        with patch("esb.cli.repair.selection._PAGE_SIZE", 1):
            shown = [item["id"] for item in shop.json("held", "show", "--all")["letters"]]
        assert sorted(shown) == sorted([*dead, *invalid, parked])
        assert shop.call("held", "export", invalid[0]).stdout == '{"total": 7}'
        waived = shop.call("held", "waive", invalid[1], "--rule", "body.total", "--why", "agreed")
        assert (waived.exit_code, waived.stdout[:8], waived.stderr) == (1, "1 waived", "1 held again\n")
        block_until(lambda: count_kinds()["dead"] == 3)

    assert shop.call("held", "--route", "picky", "discard", "--all", "--why", "test").exit_code == 2
    assert count_kinds() == {"dead": 3, "parked": 1, "quarantine": 1}
    fixed.write_text('{"total": 1}')
    assert shop.json("held", "edit", invalid[0], str(fixed))["next"] == f"esb held release {invalid[0]}"
    assert shop.json("held", "release", invalid[0], dead[0])["released"] == 2
    assert shop.json("held", "discard", "--all", "--why", "test")["discarded"] == 3
    assert "no selected item is held" in shop.call("held", "show", parked).stderr


def test_a_doubted_message_is_shown_with_its_waiver_and_sent_after_a_preview(shop: Shop) -> None:
    uid = shop.send("doubted", '{"at": 2026011510}')
    lines = [line.strip() for line in shop.call("held", "show", uid).stdout.splitlines()]
    start = lines.index("[[waive]]")
    [waiver] = tomllib.loads("\n".join(lines[start : start + 5]))["waive"]
    assert (waiver["code"], waiver["doubt"], waiver["reason"]) == ("W481", "date-as-seconds", "")
    assert waiver["at"].startswith("route.doubted.do.1")

    [item] = shop.json("held", "show", uid)["letters"]
    arguments = ("held", "waive", uid, "--rule", item["waivable"], "--why", "it is right", "--diff")
    assert shop.call(*arguments).stdout.startswith("1 to ")
    command = shlex.split(shop.json(*arguments)["next"])
    assert {"--seen", "--configuration"} <= set(command)
    assert shop.call(*command[1:]).stdout.startswith("1 waived")


def test_a_doubted_message_is_shown_with_the_value_in_doubt(shop: Shop) -> None:
    lines = shop.call("held", "show", shop.send("named", '{"land": "Dk"}')).stdout.splitlines()
    assert 'The value "Dk" finds no key, but "DK" would' in lines
    without_value = shop.call("held", "show", shop.send("doubted", '{"at": 2026011510}')).stdout.splitlines()
    assert without_value[1].startswith("accepted "), "the reason is not repeated"


def test_only_a_missing_field_gets_the_advice_for_an_optional_one(shop: Shop) -> None:
    assert "default(body.total, 0)" in shop.call("held", "show", shop.send("orders", "{}")).stdout
    assert "default(" not in shop.call("held", "show", shop.send("orders", '{"total": "many"}')).output


def test_a_dead_delivery_is_shown_with_all_that_is_known_of_it(shop: Shop) -> None:
    (name,) = shop.dead('{"total": 2}')
    (shown,) = shop.json("held", "show", name)["letters"]
    assert shown["original"] == {"text": '{"total": 2}', "size": 12}
    assert shown["failing"]["text"] == '{"total":4}'
    assert (shown["step"], shown["class"], shown["code"], shown["place"]) == (
        "deliver", "permanent", "D471", "target.strict"
    )  # fmt: skip
    assert shown["table"] == shop.json("status")["hash"]
    assert [item["n"] for item in shown["history"]] == [1]
    assert "already exists" in shown["history"][0]["said"]["text"]
    assert f"esb held edit {name} FILE" in shown["next"]
    assert (shown["edited"], shown["note"]) == (None, "")
    text = shop.call("held", "show", name)
    for words in (
        '{"total": 2}', '{"total":4}', "step: deliver, class: permanent, D471 at target.strict", shown["table"][:12],
        "  1. ",
        f"next: correct it: esb held edit {name} FILE; or fix the configuration, then try again: esb held replay",
    ):  # fmt: skip
        assert words in text.output
    preview = shlex.split(shown["next"].split(";")[1].partition("esb ")[2])
    assert [item["id"] for item in shop.json(*preview)["deliveries"]] == [name]


def test_an_edit_of_several_items_counts_what_their_release_sends(shop: Shop, tmp_path: Path) -> None:
    names = shop.dead('{"total": 2}', '{"total": 3}')
    assert shop.call("held", "export", *names, "-o", str(tmp_path / "out")).exit_code == 0
    for file in (tmp_path / "out").iterdir():
        file.write_text('{"total": 5}')
    output = shop.call("held", "edit", *names, str(tmp_path / "out"), "--reason", "a slip")
    assert "a release sends: 2 to strict" in output.stderr


def test_an_edit_is_noted_and_keeps_the_original(shop: Shop, tmp_path: Path) -> None:
    (name,) = shop.dead('{"total": 2}')
    (tmp_path / "mended.json").write_text('{"total": 5}')
    output = shop.call("held", "edit", name, str(tmp_path / "mended.json"), "--reason", "a slip")
    assert (output.exit_code, output.stdout) == (0, "1 edited\n")
    assert "a release sends: 1 to strict" in output.stderr
    (shown,) = shop.json("held", "show", name)["letters"]
    assert shown["original"]["text"] == '{"total": 2}'
    assert shown["failing"]["text"] == '{"total":4}', "it was not tried with the edited bytes yet"
    assert shown["edited"]["text"] == '{"total": 5}'
    assert shown["note"].startswith("edited 20")
    assert "(a slip): the edited body is sent, and the original is kept" in shown["note"]
    assert "note: edited 20" in shop.call("held", "show", name).stdout
    refused = shop.call("held", "release", name)
    assert (refused.exit_code, refused.stderr) == (1, "1 held again\n")
    (again,) = shop.json("held", "show", name)["letters"]
    assert again["failing"]["text"] == '{"total": 5}', "what the target refused this time"


def test_a_trace_shows_each_hold_and_who_has_edited_and_released_the_message(shop: Shop, tmp_path: Path) -> None:
    name = shop.send("orders", '{"price": 2}')
    (tmp_path / "mended.json").write_text('{"total": 5}')
    shop.call("held", "edit", name, str(tmp_path / "mended.json"), "--reason", "a slip")
    shop.call("held", "release", name)
    shop.call("held", "discard", f"{name}.strict", "--reason", "no name")
    events = re.findall(r"(?m)^ *20\S+  (held: .*|\w+ed by [^n].*)", shop.call("trace", name).stdout)
    expected = r"held: .*M251\)|edited by \S+: a slip|released by \S+|held: .*D471\)|discarded by \S+: no name"
    assert all(re.fullmatch(*pair) for pair in zip(expected.split("|"), events, strict=True)), events


def test_a_quarantined_message_shows_what_it_was_at_the_step_that_failed_r20(shop: Shop) -> None:
    name = shop.send("checked", '{"total": 7}')
    (shown,) = shop.json("held", "show", name)["letters"]
    assert (shown["step"], shown["class"], shown["code"]) == ("check", "invalid", "M231")
    assert shown["original"]["text"] == '{"total": 7}'
    assert json.loads(shown["failing"]["text"]) == {"total": 14}
    assert shown["errors"][0]["place"] == "body.total"
    assert shown["next"].startswith(f"correct it: esb held edit {name} FILE")
    broken = shop.send("checked", "{")
    (shown,) = shop.json("held", "show", broken)["letters"]
    assert (shown["step"], shown["class"], shown["failing"]["text"]) == ("read", "decode", "{")


def test_a_key_that_cannot_be_made_is_named(shop: Shop) -> None:
    (shown,) = shop.json("held", "show", shop.send("keyed", '{"total": 7}'))["letters"]
    assert (shown["reason"], shown["code"]) == ("once: body.number is missing", "M251")
    assert shown["errors"][0]["place"] == "body.number"


def test_a_text_that_is_no_utf8_is_shown_without_a_guessed_letter(shop: Shop, tmp_path: Path) -> None:
    (tmp_path / "old").write_bytes('{"name": "Müller"}'.encode("windows-1252"))
    name = shop.call("send", "checked", str(tmp_path / "old")).stdout.strip()
    assert '{"name": "M\ufffdller"}' in shop.call("held", "show", name).stdout
    (tmp_path / "old").write_bytes(b"\0\1\xff")
    name = shop.call("send", "checked", str(tmp_path / "old")).stdout.strip()
    assert "AAH/" in shop.call("held", "show", name).stdout


def test_list_show_and_export_select_by_id_group_time_range_or_all(shop: Shop, tmp_path: Path) -> None:
    names = shop.dead('{"total": 1}', '{"total": 2}')
    middle = shop.time_after_dead_letters()
    names += shop.dead('{"total": 3}')
    (group,) = shop.json("held", "list", "--kind", "dead")["groups"]
    ranges = {
        ("--group", group["group"]): names,
        ("--since", middle): names[2:],
        ("--until", middle): names[:2],
        ("--all",): names,
        tuple(names[1:]): names[1:],
    }
    for which, expected in ranges.items():
        assert [item["id"] for item in shop.json("held", "list", "--kind", "dead", *which)["deliveries"]] == expected, (
            which
        )
        assert [item["id"] for item in shop.json("held", "show", "--kind", "dead", *which)["letters"]] == expected, (
            which
        )
        folder = tmp_path / f"out{len(which)}{'-'.join(which)[:8]}"
        output = shop.call("held", "export", "--kind", "dead", *which, "-o", str(folder))
        assert output.exit_code == 0, output.output
        assert sorted(path.name for path in folder.iterdir()) == sorted(expected)
    assert (folder / names[2]).read_text() == '{"total": 3}'
    lines = shop.call("held", "export", "--kind", "dead", "--all", "--json").stdout.splitlines()
    assert [json.loads(line)["original"]["text"] for line in lines] == [f'{{"total": {n}}}' for n in (1, 2, 3)]
    assert shop.json("held", "list", "--kind", "dead", "--since", "2100-01-01")["groups"] == []
    assert shop.call("held", "list", "--kind", "dead", "--until", "2000-01-01", "--fail-if-any").exit_code == 0


def test_every_list_ends_with_the_command_that_gives_the_ids_and_then_shows_one(shop: Shop) -> None:
    names = shop.dead('{"total": 1}', '{"total": 2}')
    listed = shop.call("held", "list", "--kind", "dead", "--target", "strict")
    assert listed.stdout.startswith("dead\t2\torders\tstrict\t")
    assert listed.stderr == f"next: esb held list --kind dead --target strict --all {shop.option}\n"
    ids = shop.call(*listed.stderr.split()[2:])
    assert [line.split("\t")[0] for line in ids.stdout.splitlines()] == names
    assert ids.stderr == f"next: esb held show {names[0]} {shop.option}\n"
    assert shop.call(*ids.stderr.split()[2:]).stdout.startswith(names[0])
    group = shop.json("held", "list", "--kind", "dead")["groups"][0]["group"]
    assert all(shlex.split(line)[-1] == group for line in (listed.stdout, *ids.stdout.splitlines())), "ready to paste"
    some = shop.call("held", "list", "--kind", "dead", "--group", group, "--limit", "1")
    assert (some.stdout.split("\t")[0], some.stderr.splitlines()[0]) == (names[0], "1 of 2: --limit 2 lists all")
    for kind in ("parked", "quarantine"):
        assert shop.call("held", "list", "--kind", kind).stderr == f"nothing\nnext: esb status {shop.option}\n"


def test_a_dead_letter_is_exported_to_standard_output_in_the_requested_form(shop: Shop) -> None:
    (name,) = shop.dead('{"total": 2}')
    assert shop.call("held", "export", name).stdout == '{"total": 2}'
    assert shop.call("held", "export", name, "--as", "failing").stdout == '{"total":4}'
    assert shop.call("held", "export", name, "--as", "release").stdout == '{"total":4}'
    quarantined = shop.send("checked", '{"total": 7}')
    assert shop.call("held", "export", quarantined, "--as", "release").stdout == '{"total": 7}'


def test_a_group_is_edited_from_the_folder_it_was_exported_to(shop: Shop, tmp_path: Path) -> None:
    names = shop.dead('{"total": 1}', '{"total": 2}', '{"total": 3}')
    folder = tmp_path / "held"
    group = shop.json("held", "list", "--kind", "dead")["groups"][0]["group"]
    assert (
        shop.call("held", "export", "--kind", "dead", "--group", group, "--as", "release", "-o", str(folder)).exit_code
        == 0
    )
    (folder / names[0]).write_text('{"total":20}')
    (folder / names[2]).unlink()
    answer = shop.json("held", "edit", "--kind", "dead", "--group", group, str(folder))
    assert {name: answer[name] for name in ("edited", "unchanged", "absent")} == {
        "edited": 1, "unchanged": 1, "absent": 1
    }  # fmt: skip
    assert [item["edited"] is not None for item in shop.json("held", "show", *names)["letters"]] == [True, False, False]
    file = tmp_path / "one.json"
    file.write_text("{}")
    assert shop.call("held", "edit", "--kind", "dead", "--group", group, str(file)).exit_code == 2


def test_replay_and_discard_take_a_time_range(shop: Shop) -> None:
    names = shop.dead('{"total": 1}')
    middle = shop.time_after_dead_letters()
    names += shop.dead('{"total": 2}')
    assert shop.json("held", "discard", "--kind", "dead", "--until", middle, "--reason", "old")["discarded"] == 1
    assert [item["id"] for item in shop.json("held", "list", "--kind", "dead")["deliveries"]] == names[1:]
    (shop.folder / "strict" / "taken").unlink()
    assert shop.json("held", "replay", "--kind", "dead", "--since", middle)["released"] == 1
    block_until(lambda: shop.json("held", "list", "--kind", "dead")["groups"] == [])
    block_until((shop.folder / "strict" / "taken").exists)
    assert (shop.folder / "strict" / "taken").read_text() == '{"total":4}'
    block_until(lambda: "delivered  attempts 2" in shop.call("messages", "show", names[1]).stdout)
    tries = [
        line.split() for line in shop.call("messages", "show", names[1]).stdout.splitlines() if line[:5] == " " * 5
    ]
    assert [(line[0], line[2]) for line in tries] == [("1.", "permanent"), ("2.", "delivered")]


def test_a_kind_narrows_a_selection_and_selects_nothing_by_itself(shop: Shop) -> None:
    shop.dead('{"total": 1}')
    discard = ("held", "discard", "--reason", "a test", "--kind")
    assert shop.call(*discard, "dead").exit_code != 0
    assert shop.json(*discard, "parked", "--all")["discarded"] == 0
    assert [group["kind"] for group in shop.json("held", "--kind", "dead")["groups"]] == ["dead"]
    assert shop.json(*discard, "dead", "--all")["discarded"] == 1


def test_no_selection_is_a_usage_error_and_no_match_exits_with_1(shop: Shop) -> None:
    for words in (["show"], ["export"], ["edit", str(shop.folder / "routes.toml")]):
        output = shop.call("held", *words, "--kind", "dead")
        assert (output.exit_code, "select items" in output.output) == (2, True), words
    assert shop.call("held", "export", "--kind", "dead", "--all").exit_code == 2
    assert shop.call("held", "show", "no-such-id").exit_code == 1
    assert shop.call("held", "show", "--kind", "dead", "--all").exit_code == 1


def test_a_stopped_bus_shows_its_dead_letters_from_the_store(tmp_path: Path) -> None:
    shop = Shop(tmp_path)
    with shop.running():
        (name,) = shop.dead('{"total": 2}')
        quarantined = shop.send("checked", '{"total": 7}')
    (shown,) = shop.json("held", "show", name)["letters"]
    assert (shown["original"]["text"], shown["failing"]["text"]) == ('{"total": 2}', '{"total":4}')
    (shown,) = shop.json("held", "show", quarantined)["letters"]
    assert (shown["step"], shown["failing"]) == ("check", None)
    output = shop.call("held", "export", quarantined, "--as", "failing")
    assert (output.exit_code, "the bus must run" in output.output) == (1, True)
    output = shop.call("held", "replay", "--kind", "dead", "--all", "--rate", "1/s")
    assert (output.exit_code, output.stdout, "--rate has no effect" in output.stderr) == (
        0,
        "1 released\n0 arrived, 1 waiting\n! strict accepts nothing now, the bus is not running\n",
        True,
    )


def test_a_long_body_is_cut_unless_the_whole_is_asked_for(shop: Shop) -> None:
    long = json.dumps({"total": 1, "text": "x" * 9000})
    (name,) = shop.dead(long)
    (shown,) = shop.json("held", "show", name)["letters"]
    assert (len(shown["original"]["text"]), shown["original"]["cut"], shown["original"]["size"]) == (
        4000, True, len(long)
    )  # fmt: skip
    (shown,) = shop.json("held", "show", name, "--body")["letters"]
    assert shown["original"]["text"] == long
    assert shop.call("held", "export", name).stdout == long


def test_the_suggested_commands_for_bad_data_waive_or_release_it(shop: Shop, tmp_path: Path) -> None:
    name = shop.send("checked", '{"total": 7}')
    output = shop.call("held", "show", name)
    assert output.stderr.endswith(
        f"; or send it anyway: esb held waive {name} --rule body.total --why REASON (each with {shop.option})\n"
    )
    (tmp_path / "mended.json").write_text('{"total": 5}')
    assert shop.call("held", "edit", name, str(tmp_path / "mended.json"), "--why", "a slip").exit_code == 0
    assert shop.call("held", "show", name).stderr == f"next: esb held release {name} {shop.option}\n"
    assert "1 held again\n" in shop.call("held", "release", name).stderr, "it passes, and its target refuses it"
    again = shop.call("held", "release", "--kind", "quarantine", name)
    assert (again.exit_code, again.stderr) == (1, f"no selected item is quarantined: esb messages show {name}\n")
    assert (
        "To get the whole ID for a key: esb messages show A2"
        in shop.call("held", "show", "--kind", "quarantine", "A2").stderr
    )


def test_the_journey_of_a_message_says_what_is_known_and_nothing_empty(shop: Shop) -> None:
    name = shop.send("checked", '{"total": 7}')
    _, accepted, decision, *_ = shop.call("messages", "show", name).stdout.splitlines()
    assert accepted.endswith(", 12 bytes")
    assert decision.startswith("decision: body.total is greater than the maximum of 10")


def test_a_refused_message_is_said_not_to_be_stored(shop: Shop, tmp_path: Path) -> None:
    shop.send("keyed", '{"number": 4711}')
    (tmp_path / "other.json").write_text('{"number": 4711, "other": true}')
    refused = shop.call("send", "keyed", str(tmp_path / "other.json"))
    assert refused.exit_code == 1
    assert refused.stderr.strip().endswith("The message was not stored")
