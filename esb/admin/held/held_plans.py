"""Plans a held message for a preview. Its release repeats each request that only reads, so an old reply that would
keep the message held is not used."""

from collections.abc import Callable

from msgspec.structs import replace

from esb.admin.held.release_preview import StoredRequests
from esb.admin.held.suspected_responses import find_suspects
from esb.dry_run.differences import FAILED_STATES
from esb.dry_run.replan import Replanner, ReplanResult
from esb.engine.routing.plan_context import PlanListener
from esb.engine.store.staged.stages import OpenMessage
from esb.plugin.remote_steps import Answer


def plan_held(
    replanner: Replanner, message: OpenMessage, requests: StoredRequests | None, listener: PlanListener
) -> ReplanResult:
    """Plans a held message again for a preview, ignoring stored "not found" replies to its requests, and replies whose
    content makes it fail.

    The replies to its write requests, which are in `requests`, are always used. Raises as `Replanner.plan` does.
    """
    writes = {item.about for item in requests.earlier} if requests else set()
    answers = (requests.message if requests else message).answers
    message = _keep_replies(message, lambda reply: reply.found or reply.about in writes)
    result = replanner.plan(message, listener)
    if result.state not in FAILED_STATES:
        return result
    suspects = find_suspects(replanner.planners[message.route].spec.do, answers, result.decision, result.body)
    blamed = {reply.about for index in suspects.steps for reply in answers[index].values()} - writes
    if not (suspects.is_certain and blamed):
        return result
    return replanner.plan(_keep_replies(message, lambda reply: reply.about not in blamed), listener)


def _keep_replies(message: OpenMessage, is_kept: Callable[[Answer], bool]) -> OpenMessage:
    latest = {reply.about: reply for step in message.answers.values() for reply in step.values()}
    replies = {**message.recorded, **latest}
    return replace(message, answers={}, recorded={about: reply for about, reply in replies.items() if is_kept(reply)})
