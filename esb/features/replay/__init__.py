"""Replays: plans stored messages again, and sends the result at a limited rate.

Begin with `job.py`, then `records.py` and `handlers.py`. `send_again.py` repeats one message, `changed.py` finds
deliveries with outdated content, and the package `again` implements `--process-again`.
"""

from collections.abc import Sequence

lazy import click

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.cli.cli_part import CliPart
lazy from esb.features.page.page_part import PagePart
lazy from esb.features.replay import handlers, send_again
lazy from esb.features.replay.again import handlers as again_handlers
lazy from esb.features.replay.pages import PAGE_PART
lazy from esb.features.replay.unfinished import list_problems
lazy from esb.features.replay.verb_commands import list_verbs

NEEDS = ("page",)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(handlers, again_handlers, send_again)


@hook
def esb_pages() -> PagePart:
    return PAGE_PART


@hook
def esb_status() -> StatusPart:
    return StatusPart(problems=list_problems)


@hook
def esb_cli() -> CliPart:
    return CliPart(verbs=_list_verbs)


def _list_verbs(group: str) -> Sequence[click.Command]:
    return list_verbs(group)
