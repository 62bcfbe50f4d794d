"""How a message finds its targets: those that the configuration names, and those that it names itself."""

import pytest

from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import Invalid
from esb.testing.harness import Harness, open_harness

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
TARGETS = "".join(f'[target.{name}]\nmemory = "{name}"\n' for name in ("a", "b", "c"))


def config_text(to: str, more: str = "") -> str:
    return f'{HEAD}{TARGETS}[route.r]\nfrom = {{ memory = "in" }}\ndo = [{{ read = "json" }}]\n{to}\n{more}'


def counts(bus: Harness) -> dict[str, int]:
    """How many deliveries each target took; those that took none are left out."""
    return {name: len(target.bodies) for name, target in bus.targets.items() if target.bodies}


async def test_a_message_goes_to_the_targets_that_it_names_each_once() -> None:
    async with open_harness(config_text('to = ["c", { from = "{body.to}", allow = ["a", "b"] }]')) as bus:
        await bus.send("r", '{"to": ["b", "a", "b"]}')
        await bus.settled()
        assert counts(bus) == {"a": 1, "b": 1, "c": 1}
        await bus.send("r", '{"to": "b"}')
        await bus.settled()
        assert counts(bus) == {"a": 1, "b": 2, "c": 2}
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.parametrize(
    ("output", "code"), [('["a", "x"]', "M360"), ("[]", "M361"), ('" , "', "M361"), ("7", "M361"), ("[1]", "M361")]
)
@pytest.mark.slow
async def test_a_name_that_is_not_allowed_sends_nothing_and_the_message_goes_where_bad_says(
    output: str, code: str
) -> None:
    to = 'to = ["c", { from = "{body.to}", allow = ["a", "b"] }]\n'
    async with open_harness(config_text(f'{to}bad = "dead"')) as bus:
        sent = await bus.send("r", f'{{"to": {output}}}')
        await bus.settled()
        state = await bus.bus.store.read(message_state, sent.id)
        assert state is not None
        assert (state.state, counts(bus)) == ("dead", {})
    async with open_harness(config_text(f'{to}bad = "reply 422"')) as bus:
        with pytest.raises(Invalid) as refused:
            await bus.send("r", f'{{"to": {output}}}')
        assert refused.value.code == code


async def test_a_case_lets_the_message_choose_and_a_route_is_among_the_allowed() -> None:
    choice = (
        '{ from = \'{header["x-to"]}\', allow = ["a", "route:other", { target = "b", do = [{ write = "json" }] }] }'
    )
    cases = f'cases = [{{ name = "all", otherwise = true, to = {choice} }}]'
    other = '[route.other]\nfrom = { route = true }\nto = ["c"]\n'
    async with open_harness(config_text(cases, other)) as bus:
        await bus.send("r", "{}", headers={"x-to": "route:other, b"})
        await bus.settled()
        assert counts(bus) == {"b": 1, "c": 1}
