"""Gives each problem the response of the target that has caused it."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from esb.admin.held.dead_letter_commands import HeldList, list_held
from esb.admin.monitoring.part_activity import LastAnswer, show_last_answer
from esb.admin.request_parsing import WITHHELD
from esb.features.page.page_request import PageRequest, Refused
from esb.features.page.problems import PageProblem, ResponseExcerpt

MAX_ANSWERS: Final = 10
"""The worst problems of a page, whose answers are read."""


async def with_answers(page_request: PageRequest, problems: Sequence[PageProblem]) -> list[PageProblem]:
    """Returns the problems, the first ones with the response of the target that has caused them.

    A problem stays without its answer when the view is refused, or cannot be recorded.
    """
    found = list(problems)
    for at, problem in enumerate(problems[:MAX_ANSWERS]):
        with suppress(Refused):
            found[at] = replace(problem, answer=await _read_answer(page_request, problem))
    return found


async def _read_answer(page_request: PageRequest, problem: PageProblem) -> ResponseExcerpt | None:
    response: HeldList | LastAnswer
    if problem.held_group:
        response = held = await page_request.get(list_held, problem.held_group)
        text = next((group.get("answer", "") for group in held["groups"]), "")
    elif problem.attempts:
        response = last = await page_request.get(show_last_answer, problem.attempts)
        text = next((attempt["answer"] for attempt in last["failed_attempts"]), "")
    else:
        return None
    is_shown = page_request.principal.sees_payloads or response.get(WITHHELD) is False
    return ResponseExcerpt(text if is_shown else "") if text else None
