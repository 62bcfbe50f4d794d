"""The broker decides whether a message with very long headers can go to its home."""

from collections.abc import Sequence
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest

from esb import Incoming
from esb.config.specs.components import ReplySpec
from esb.errors import OutcomeUnknown
from esb.features.cluster.inbox import forwarder
from esb.features.cluster.rabbitmq.interfaces import SizeRefused, Unconfirmed

LIMIT = 10_000


async def forward(header_bytes: int, failure: Exception | None) -> tuple[Sequence[Any], list[Incoming]]:
    """Returns the results of one message while its home is away, and the messages that are held at this node."""
    acceptor = MagicMock(route="orders", reply=ReplySpec())
    acceptor.context.may_reject.return_value = False
    acceptor.preparer.preview = AsyncMock(return_value=None)
    acceptor.committer.count_refusal = lambda error: error
    channel = MagicMock(publish=AsyncMock(side_effect=failure))
    channel.node.homes.is_here.return_value = False
    local = MagicMock(many=AsyncMock(return_value=["held"]))
    inbox = MagicMock(has_reader=AsyncMock(return_value=False))
    accept = forwarder.HomeForwarder(acceptor, local, channel, {"orders": inbox}, MagicMock(record=AsyncMock()))
    results = await accept.many([Incoming(body=b"{}", headers={"x-trace": "x" * header_bytes})])
    return results, [message for call in local.many.call_args_list for message in call.args[0]]


@pytest.fixture(autouse=True)
def small_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarder, "MAX_MESSAGE_BYTES", LIMIT)


async def test_a_large_message_goes_to_its_home_if_the_broker_takes_it() -> None:
    [result], held = await forward(LIMIT, None)
    assert result.id
    assert held == []


async def test_a_large_message_is_held_if_the_broker_refuses_its_size() -> None:
    _, [held] = await forward(LIMIT, SizeRefused("PRECONDITION_FAILED"))
    assert held.problem is not None
    assert held.problem.code == "M284"


@pytest.mark.parametrize(("header_bytes", "failure"), [(1, SizeRefused("of another")), (LIMIT, Unconfirmed("lost"))])
async def test_no_message_is_held_for_another_failure(header_bytes: int, failure: Exception) -> None:
    [result], held = await forward(header_bytes, failure)
    assert isinstance(result, OutcomeUnknown)
    assert held == []
