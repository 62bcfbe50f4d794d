"""Endpoints for shadow comparison: where the responses of a new target differ from the old target's (`compare = true`
at an `any_of`)."""

from collections.abc import Iterable
from functools import partial
from itertools import groupby
from typing import TypedDict

from esb.admin.access.redactor import Redactor, masking_redactor
from esb.admin.api.merge_rules import Earliest, Identity, Latest
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.monitoring.bus_status import ComparisonCounts
from esb.admin.request_parsing import check_name, parse_action
from esb.admin.request_types import TargetAction, Withholding
from esb.admin.serializers import Forgotten, format_time
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.features.shadow import queries
from esb.features.shadow.comparison import compared_targets
from esb.features.shadow.queries import EQUAL, NOT_COMPARED, ResponseDifference


class ComparedRequest(Withholding, total=False):
    """A request for the comparison of one target, or of all."""

    target: str | None


class DifferenceJson(TypedDict):
    """One kind of difference between responses: how often it occurred, with the last example and its message."""

    name: Identity[str]
    n: int
    first: Earliest[str]
    last: Latest[str]
    example: str
    message: str


class Comparison(ComparisonCounts):
    """The counts of one compared target, with each kind of difference."""

    first: Earliest[str | None]
    differences: list[DifferenceJson]


class Comparisons(TypedDict):
    """The comparisons of all selected targets."""

    targets: list[Comparison]
    next: str | None


@get("/compared", payloads="partly", payload_field="example")
async def list_comparisons(control: ControlBus, request: ComparedRequest) -> Comparisons:
    """Each compared target with the number of equal responses and the differences in the others."""
    names = compared_targets(control.config)
    selected = [check_name("target", request["target"], names, control.names)] if request.get("target") else names
    differences = {
        name: list(items)
        for name, items in groupby(await control.query(queries.read_differences), lambda item: item.target)
    }
    redactor = masking_redactor(control.config, request)
    targets = [_target_json(name, differences.get(name, ()), redactor) for name in selected]
    differing = next((item["name"] for item in targets if item["differ"]), None)
    return {
        "targets": targets,
        "next": None if differing is None else f"esb messages show {_example_message(differences[differing])}",
    }


def _target_json(name: str, differences: Iterable[ResponseDifference], redactor: Redactor) -> Comparison:
    others = [item for item in differences if item.what not in (EQUAL, NOT_COMPARED)]
    counts = {item.what: item.n for item in differences}
    return {
        "name": name,
        "alike": counts.get(EQUAL, 0),
        "differ": sum(item.n for item in others),
        "missed": counts.get(NOT_COMPARED, 0),
        "first": format_time(min(item.first for item in differences)) if counts else None,
        "differences": [
            {
                "name": item.what,
                "n": item.n,
                "first": format_time(item.first),
                "last": format_time(item.last),
                "example": redactor.redact_example(item.example),
                "message": item.message,
            }
            for item in others
        ],
    }


def _example_message(found: Iterable[ResponseDifference]) -> str:
    return next(item.message for item in found if item.what not in (EQUAL, NOT_COMPARED))


@post("/compared/forget", seen=NO_PREVIEW)
async def reset_comparison(control: ControlBus, request: TargetAction) -> Forgotten:
    """Resets the counters of a compared target."""
    target = check_name("target", request["target"], compared_targets(control.config), control.names)
    await control.access.commit(partial(_reset, target=target, action=parse_action(request, "reset comparison")))
    shown = control.names.shown("target", target)
    return {"forgotten": shown, "next": f"esb compare {shown}"}


def _reset(transaction: Transaction, target: str, action: OperatorAction) -> None:
    queries.reset_target(transaction, target)
    log_action(transaction, action, f"target {target}")


async def read_figures(control: ControlBus) -> dict[str, object]:
    """The number of equal and of differing responses of new targets; `esb compare` has the details."""
    known = await control.query(queries.read_totals)
    compared: list[ComparisonCounts] = [
        {"name": name, "alike": counts["alike"], "differ": counts["differ"], "missed": counts["missed"]}
        for name in compared_targets(control.config)
        if (counts := known.get(name))
    ]
    return {"compared": compared}
