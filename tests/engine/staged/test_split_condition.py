"""A message for which the `if` of a split is false continues whole."""

from pathlib import Path

import pytest
from support.dry_runs import run_command
from support.message_outcomes import balanced
from support.step_trials import FILES, ORDER, configuration, result

from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.slow

READ, SPLIT = '{ read = "json" }', '{ split = "body.l", if = "body.n > 1" }'
BATCH = '{"n":2,"l":[8,9]}'


@pytest.mark.parametrize(
    ("steps", "count"),
    [
        (SPLIT, 3),
        (f'{{ ask = "echo", into = "local.x" }}, {SPLIT.replace("body.n", "local.x.n")}', 3),
        (f'{SPLIT}, {{ ask = "echo" }}', 3),
        (f'{SPLIT}, {{ gather = "split", if = "has(part.index)" }}', 2),
    ],
)
async def test_only_a_batch_is_split(steps: str, count: int) -> None:
    found = await result(f"{READ}, {steps}", [ORDER, BATCH])
    assert f"out got {count}\nout: {ORDER}" in found
    assert "is open" not in found


@pytest.mark.parametrize("route", ["", 'order_by = "all"'])
async def test_a_condition_on_a_header_keeps_the_order(route: str) -> None:
    do = '{ read = "json" }, { split = "body.l", if = "has(header.batch)" }'
    text = configuration(do, route).replace('memory = "out"', 'memory = "out"\norder_by = "all"')
    large = f'{{"l":["{"x" * 2_000_000}"]}}'
    async with open_harness(text, files=FILES) as bus:
        await bus.send("r", BATCH, headers={"batch": "1"})
        await bus.send("r", ORDER)
        await bus.send("r", large)
        await bus.settled()
        assert bus.targets["out"].bodies == [b"8", b"9", ORDER.encode(), large.encode()]
        assert await balanced(bus)


async def test_a_whole_message_that_cannot_be_read_or_gathered_is_quarantined() -> None:
    assert "is quarantined" in await result(READ + ', { split = "body.l", if = "false" }', ["{"])
    assert "not a part" in await result(f'{READ}, {SPLIT}, {{ gather = "split" }}')


async def test_parts_that_all_skip_the_gather_make_no_empty_message() -> None:
    assert "out got 2" in await result(f'{READ}, {SPLIT}, {{ gather = "split", if = "false" }}', [BATCH])


def test_explain_skips_the_split_too(tmp_path: Path) -> None:
    file = write_config(tmp_path, configuration(f"{READ}, {SPLIT}"), {**FILES, "in.json": ORDER})
    assert "skipped" in str(run_command("explain", "r", "--input", str(tmp_path / "in.json"), "-f", str(file)))


@pytest.mark.parametrize(
    ("keys", "cause"),
    [('if = "has(body.l)"', "its if reads the body"), ('carry = { n = "size(body.l)" }', "carry needs")],
)
async def test_a_message_that_is_too_large_names_the_reason_why_it_is_not_streamed(keys: str, cause: str) -> None:
    do = f'{{ read = "json", max_size = "20B" }}, {{ split = "body.l", {keys} }}'
    found = await result(do, [f'{{"l":{list(range(20))}}}'])
    assert cause in found
    assert "raise max_size" in found


async def test_a_condition_with_the_word_raw_in_a_text_or_a_name_still_streams() -> None:
    do = """{ read = "json", max_size = "20B" }, { split = "body.l", if = '!has(header.body) || "drawing" == "raw"' }"""
    assert "out got 20" in await result(do, [f'{{"l":{list(range(20))}}}'])


@pytest.mark.parametrize(
    ("body", "is_held"),
    [
        ('{"l":[{"sku":1}]}', True),
        ('{"l":[{"n":1}]}', False),
        ('{"n":1}', False),
        ('{"l":7}', False),
        ('{"sku":0,"l":[{"sku":1}]}', False),
    ],
)
async def test_a_false_condition_on_a_field_of_the_parts_holds_the_message(body: str, is_held: bool) -> None:
    text = configuration(READ + ', { split = "body.l", if = "has(body.sku) && body.sku > 0" }')
    async with open_harness(text) as bus:
        await bus.send("r", body)
        await bus.settled()
        assert bus.targets["out"].bodies == ([] if is_held else [body.encode()])
