"""Each option of each step changes a result, and each step obeys `if` and `bad`."""

import asyncio
import logging
import re
from pathlib import Path

import pytest
from support.small_configs import lint_messages, registry
from support.step_trials import FILES, TRIALS, Trial, configuration, result
from support.waiting import until

from esb.config.toml.keys import struct_keys
from esb.testing.harness import open_harness

STEPS = {name: registry().components[kind, name] for kind, name in registry().components if kind == "step"}
ELSEWHERE = {
    "engine/routing/test_replies.py": "answers answers.with",
    "engine/staged/test_call_promises.py": "ask.only_reads ask.safe_to_repeat enrich.only_reads enrich.safe_to_repeat "
    "loop.only_reads loop.safe_to_repeat",
    "engine/staged/test_counted_parts.py": "split.keep",
    "engine/staged/test_route_order.py": "split.order_by",
    "engine/staged/test_row_keys.py": "split.keys",
    "engine/staged/test_row_parts.py": "split.size",
    "engine/staged/test_whole_gather.py": "gather.whole",
    "plugins/adapters/http/test_http_headers.py": "reply reply.status reply.headers",
    "plugins/adapters/mllp/test_source.py": "hl7_ack hl7_ack.text hl7_ack.fields",
    "plugins/steps/test_steps.py": "keep.else",
    "plugins/steps/test_enrich_pages.py": "enrich.items enrich.next enrich.cursor enrich.next_method enrich.page "
    "enrich.first enrich.step enrich.end enrich.repeats enrich.pages",
    "plugins/steps/test_lists.py": "ask.arrays enrich.arrays",
    "plugins/steps/test_pgp.py": "pgp_decrypt pgp_decrypt.passphrase pgp_decrypt.signed_by pgp_decrypt.unsigned "
    "pgp_decrypt.max_size pgp_decrypt.drop_unsigned pgp_verify pgp_verify.max_size pgp_verify.drop_unsigned "
    "pgp_verify.signature pgp_encrypt pgp_encrypt.sign pgp_encrypt.passphrase pgp_encrypt.armor pgp_sign "
    "pgp_sign.passphrase pgp_sign.armor pgp_sign.detached pgp_sign.clear",
    "plugins/steps/test_step_options.py": "answers.status answers.headers",
}
"""Options that need a peer or a waiting sender, by the file of their tests."""
WITH_CONDITION = {
    **TRIALS,
    "answers": Trial('answers = "{body.«¦absent»}"', "is quarantined"),
    "reply": Trial('reply = "{body.«¦absent»}"', "is quarantined"),
    "hl7_ack": Trial('hl7_ack = "«¦AA»"', "is quarantined"),
    "pgp_decrypt": Trial('pgp_decrypt = "«¦secret:new»", unsigned = true', "out got 0", around="@"),
    **{
        f"pgp_{verb}": Trial(f'pgp_{verb} = "«¦secret:new»"', "out got 0", around="@")
        for verb in ("encrypt", "sign", "verify")
    },
    "read": Trial('read = "«¦xml»"', "is quarantined", around="@"),
    "write_key": Trial('write_key = "json", value = "body.«¦absent»"', "is quarantined"),
}
EACH_STEP = [pytest.param(name, marks=[pytest.mark.gnupg] if name.startswith("pgp_") else []) for name in STEPS]
FAILING = ", if = 'int(message.route) > 0'"


def test_each_option_has_a_test() -> None:
    options = {
        name if key == step.main else f"{name}.{key}"
        for name, step in STEPS.items()
        for key in struct_keys(step.options) - {"codec_options"}
    }
    assert sorted(options - set(TRIALS)) == sorted(" ".join(ELSEWHERE.values()).split())
    for file, names in ELSEWHERE.items():
        text = (Path(__file__).parents[2] / file).read_text()
        assert [name for name in names.split() if not re.search(rf'\b{name.split(".")[-1]}( =|")', text)] == []


@pytest.mark.slow
@pytest.mark.parametrize("option", TRIALS)
@pytest.mark.parametrize("which", [pytest.param(0, marks=pytest.mark.soak), 1])
@pytest.mark.soak(ci_step=4)
async def test_an_option_changes_the_result(option: str, which: int, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "esb")
    trial = TRIALS[option]
    found = await result(trial.do(which), trial.sent) + (caplog.text if option.startswith("log") else "")
    assert (trial.sign in found) == bool(which), found


@pytest.mark.slow
@pytest.mark.parametrize("name", EACH_STEP)
@pytest.mark.soak(ci_step=4)
async def test_a_step_obeys_if_and_bad(name: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "esb")
    trial = WITH_CONDITION[name]
    found = await result(trial.do(1, ', if = "false", note = "x"'), trial.sent)
    assert "is done" in found
    assert trial.sign not in found + caplog.text
    assert "is dead" in await result(trial.do(1, FAILING + ', bad = "dead"'), trial.sent)


@pytest.mark.slow
@pytest.mark.parametrize(
    "step",
    [
        'ask = "none"',
        'ask = "echo", with = "{body.absent}"',
        'enrich = "none", with = "{body.n}", into = "body.x"',
        'loop = "refuses", while = "true", most = 1, into = "body.x"',
        'loop = "echo", while = "true", most = 1, into = "body.x", with = "{body.absent}"',
        'gather = "{body.absent}", until = { idle = "1s" }',
        'resequence = "{body.absent}"',
        'fetch_body = true, by = "{body.s}"',
    ],
)
async def test_bad_applies_to_a_step_that_runs_from_the_store(step: str) -> None:
    do = f'{{ read = "json" }}, {{ {step}, bad = "BAD" }}'
    assert re.search("(?s)out got 1.*noted", await result(do.replace("BAD", "note")))
    assert "is dead" in await result(do.replace("BAD", "dead"))
    assert "is quarantined" in await result(do.replace("BAD", "reply 422"))
    assert "bad has no effect" in str(lint_messages(configuration(do.replace("BAD", "reply 422"))))


async def test_the_waiting_sender_gets_the_status_and_the_headers_of_answers() -> None:
    asks = '[route.asks]\nfrom = { http = "POST /a", reply = "from:route:r" }\nto = ["out"]'
    do = '{ answers = "{header.about}", status = 409, headers = { X-A = "1" } }'
    async with open_harness(configuration(do, asks), files=FILES) as bus:
        waiting = asyncio.create_task(bus.send("asks", "{}"))
        await until(lambda: bus.targets["out"].taken)
        await bus.send("r", "{}", headers={"about": bus.targets["out"].taken[0].id})
        reply = (await waiting).reply
        assert (reply.status, reply.headers["X-A"]) == (409, "1")
