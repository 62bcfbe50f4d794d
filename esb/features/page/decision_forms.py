"""The decisions that need more than a reason: what their page tells and asks, and how their answers are posted."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NotRequired, TypedDict
from uuid import uuid4

from aiohttp import web
from msgspec import Struct

from esb.admin.monitoring.status import read_status
from esb.admin.operation.source_seek import seek_source
from esb.admin.operation.sources import SourcePosition, list_sources, reset_source
from esb.admin.operation.topics import list_topics, replay_subscription
from esb.admin.request_parsing import BadRequest
from esb.admin.request_types import ReplayEventsRequest, ResetSourceRequest, SeekSourceRequest, TargetAction
from esb.features.cluster.endpoints import ForgetNodeRequest, forget_node, list_nodes, reclaim_deliveries
from esb.features.counters.endpoints import SetCounterRequest, set_counter
from esb.features.page.formats import format_count, format_moment
from esb.features.page.page_request import ActionNotice, PageRequest
from esb.features.page.parts import done, part_url
from esb.features.page.rendering import command, url
from esb.features.page.time_fields import with_offset
from esb.message.topic_names import topic_matches
lazy from esb.features.cluster.losses import list_consequences

Answers = Mapping[str, str]
"""The fields of a posted form. `name` is the subject of the decision."""

_VALUE_PREFIX: Final = "value."


class Question(Struct, frozen=True):
    """A field of the form. `type` is that of its HTML input."""

    name: str
    label: str
    type: str = "text"
    is_required: bool = False
    hint: str = ""


class Outlook(Struct, frozen=True):
    """The facts that a person needs for a decision, and the questions that she answers with it."""

    facts: Sequence[str] = ()
    questions: Sequence[Question] = ()


class DecisionForm(Struct, frozen=True):
    """`carry_out` posts the answers, and leads to the next page. `look_ahead` gets the name of the subject, and changes
    nothing. Both raise Refused, and `carry_out` raises BadRequest for a wrong answer.
    """

    carry_out: Callable[[PageRequest, Answers], Awaitable[web.Response]]
    look_ahead: Callable[[PageRequest, str], Awaitable[Outlook]] | None = None


class _ReplayStarted(TypedDict):
    selected: NotRequired[int]
    warnings: NotRequired[list[str]]


class _ChannelTested(TypedDict):
    ok: bool
    said: str


async def _send_again(page_request: PageRequest, answers: Answers) -> web.Response:
    if not (answers["name"] and answers.get("key")):
        raise BadRequest("the notice or its target is missing")
    response = await page_request.call_path(
        _ReplayStarted,
        "POST",
        "/replays",
        kind="delivered",
        group=answers["name"],
        target=answers["key"],
        name=answers.get("token"),  # a form that is posted twice starts one replay
        reason=answers["reason"],
    )
    if not response.get("selected"):
        return page_request.redirect("/", done(response, "Nothing is left to send.", ""))
    warnings = "".join(f" Warning: {warning}." for warning in response.get("warnings", ()))
    notice = done(response, f"Sending has begun.{warnings}", "")
    return page_request.redirect(url("/ui/replays", answers["token"]), notice)


async def _ask_number(page_request: PageRequest, name: str) -> Outlook:
    return Outlook(questions=[Question("value", "Next number", "number", is_required=True)])


async def _set_counter(page_request: PageRequest, answers: Answers) -> web.Response:
    try:
        number = int(answers.get("value", ""))
    except ValueError:
        raise BadRequest("the next number must be an integer") from None
    request = SetCounterRequest(name=answers["name"], number=number, reason=answers["reason"])
    response = await page_request.post(set_counter, request)
    return page_request.redirect("/", done(response, f"The next number of {answers['name']} is {number}.", ""))


async def _find_source(page_request: PageRequest, name: str) -> SourcePosition | None:
    """Finds the position of a source. The name of a route stands for its only source."""
    sources = (await page_request.get(list_sources))["sources"]
    exact = (item for item in sources if item["name"] == name)
    return next(exact, None) or next((item for item in sources if _route_of(item["name"]) == name), None)


def _route_of(source: str) -> str:
    return source.partition(".")[0]


async def _ask_position(page_request: PageRequest, name: str) -> Outlook:
    source = await _find_source(page_request, name)
    if source is None:
        return Outlook()
    keys = source["reset_keys"]
    questions = [Question(_VALUE_PREFIX + key, f"New value of {key}", hint=hint) for key, hint in keys.items()]
    if source["can_restart"]:
        questions.append(Question("restart", "Or read again from the beginning", "checkbox"))
    return Outlook([f"Its position is now: {source['running_at'] or source['position']}."], questions)


async def _reset_source(page_request: PageRequest, answers: Answers) -> web.Response:
    name = answers["name"]
    values = {
        field.removeprefix(_VALUE_PREFIX): text
        for field, text in answers.items()
        if text and field.startswith(_VALUE_PREFIX)
    }
    if bool(values) == ("restart" in answers):
        raise BadRequest("give one new position: either values, or the beginning")
    # With one id all workers and nodes see one reset.
    request = ResetSourceRequest(name=name, values=values, id=uuid4().hex, reason=answers["reason"])
    response = await page_request.post(reset_source, request)
    notice = done(response, f"Source {name} continues at {response['position']}.", "")
    return page_request.redirect(part_url("route", _route_of(name)), notice)


async def _ask_offset(page_request: PageRequest, name: str) -> Outlook:
    source = await _find_source(page_request, name)
    stored = {} if source is None else source["stored_offsets"]
    offsets = ", ".join(f"{offset} in {partition}" for partition, offset in stored.items())
    questions = [
        Question("offset", "Offset", hint="A number, or earliest, or latest."),
        Question("at", f"Or a time ({page_request.site.zone()})", "datetime-local"),
        Question("partition", "Partition", hint="Leave it empty for all partitions."),
    ]
    return Outlook([f"The last stored offsets are {offsets}."] if offsets else [], questions)


async def _seek_source(page_request: PageRequest, answers: Answers) -> web.Response:
    name = answers["name"]
    request = SeekSourceRequest(name=name, reason=answers["reason"])
    if answers.get("offset"):
        request["offset"] = answers["offset"]
    if answers.get("at"):
        request["at"] = with_offset(answers["at"], page_request.site.zone())
    if answers.get("partition"):
        request["partition"] = answers["partition"]
    response = await page_request.post(seek_source, request)
    offsets = ", ".join(f"{offset} in {partition}" for partition, offset in response["offsets"].items())
    notice = done(response, f"When you resume the route, source {name} continues at {offsets}.", "")
    return page_request.redirect(part_url("route", _route_of(name)), notice)


async def _count_events(page_request: PageRequest, name: str) -> Outlook:
    found = await page_request.get(list_topics)
    zone = page_request.site.zone()
    facts = []
    for subscription in (item for item in found["subscriptions"] if item["name"] == name):
        for topic in found["topics"]:
            if topic["oldest"] and topic_matches(subscription["topic"], topic["name"]):
                events = format_count(topic["events"], "event")
                facts.append(f"Topic {topic['name']} has {events} since {format_moment(topic['oldest'], zone)}.")
        if subscription["oldest"]:
            oldest = format_moment(subscription["oldest"], zone)
            facts.append(f"The events since {oldest} are still unread. It gets them whatever time you choose.")
    question = Question("since", f"From ({zone})", "datetime-local", is_required=True)
    return Outlook(facts or ["No event is stored."], [question])


async def _replay_events(page_request: PageRequest, answers: Answers) -> web.Response:
    name = answers["name"]
    since = with_offset(answers.get("since", ""), page_request.site.zone())
    request = ReplayEventsRequest(name=name, since=since, reason=answers["reason"])
    response = await page_request.post(replay_subscription, request)
    text = f"Subscription {name} gets {format_count(response['events'], 'event')}."
    notice = done(response, text, command("topics", "replay", name, "--from", since))
    subscriptions = (await page_request.get(list_topics))["subscriptions"]
    pages = (part_url("route", item["route"]) for item in subscriptions if item["name"] == name)
    return page_request.redirect(next(pages, "/"), notice)


async def _count_in_broker(page_request: PageRequest, name: str) -> Outlook:
    targets = (await page_request.get(read_status))["targets"]
    count = sum(item["in_broker"] for item in targets if item["name"] == name)
    return Outlook([f"{format_count(count, 'delivery', 'deliveries')} to {name} would be sent again."])


async def _reclaim(page_request: PageRequest, answers: Answers) -> web.Response:
    name = answers["name"]
    response = await page_request.post(reclaim_deliveries, TargetAction(target=name, reason=answers["reason"]))
    text = f"{format_count(response['reclaimed'], 'delivery is', 'deliveries are')} due again."
    return page_request.redirect(part_url("target", name), done(response, text, command("reclaim", name)))


async def _describe_loss(page_request: PageRequest, name: str) -> Outlook:
    node = await page_request.post(forget_node, ForgetNodeRequest(name=name, dry=True, unheard=True))
    at = node["lost"]["at"]
    lines = list_consequences(node["lost"], node["homes"], format_moment(at, page_request.site.zone()) if at else "")
    facts = [f"{line[0].upper()}{line[1:].removesuffix('.')}." for line in lines]
    for source, can_reset in node["sources"].items():
        advice = " To read it again, reset the source on the page of its route." if can_reset else ""
        facts.append(f"Source {source} does not repeat what that node has read.{advice}")
    nodes = (await page_request.get(list_nodes))["nodes"]
    if not any(item["id"] == node["lost"]["id"] and item["state"] == "unknown" for item in nodes):
        return Outlook(facts)
    label = "The node may still be running, because its state is unknown. Forget it anyway"
    return Outlook(facts, [Question("unheard", label, "checkbox", is_required=True)])


async def _forget_node(page_request: PageRequest, answers: Answers) -> web.Response:
    name = answers["name"]
    request = ForgetNodeRequest(name=name, unheard="unheard" in answers, reason=answers["reason"])
    response = await page_request.post(forget_node, request)
    text = f"Node {name} is forgotten. Lost with it: {response['lost']['summary']}."
    return page_request.redirect("/ui/system", done(response, text, command("nodes", "forget", name)))


async def _test_channel(page_request: PageRequest, answers: Answers) -> web.Response:
    name = answers["name"]
    response = await page_request.call_path(
        _ChannelTested, "POST", "/alerts/test", channel=name, reason=answers["reason"]
    )
    line = command("alerts", "test", name)
    if response["ok"]:
        notice = ActionNotice("ok", f"Channel {name} has accepted the test. Check that it has arrived.", line)
    else:
        notice = ActionNotice("failing", f"The test of channel {name} failed.", line, response["said"])
    return page_request.redirect("/ui/alerts", notice)


FORMS: Final = frozendict(
    resend=DecisionForm(_send_again),
    counter=DecisionForm(_set_counter, _ask_number),
    source=DecisionForm(_reset_source, _ask_position),
    offset=DecisionForm(_seek_source, _ask_offset),
    events=DecisionForm(_replay_events, _count_events),
    reclaim=DecisionForm(_reclaim, _count_in_broker),
    node=DecisionForm(_forget_node, _describe_loss),
    channel=DecisionForm(_test_channel),
)
"""The forms by the kind of their decision."""
