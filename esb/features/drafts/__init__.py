"""Drafts of the configuration: the edited text of a file, which an admin checks, plans and applies.

Read `draft.py` first, then `editing.py`, `checking.py` and `applying.py`. The package `text` limits what a draft may
contain, and `deployments.py` notices a deployment that overwrites applied drafts.
"""

from collections.abc import Sequence
from functools import partial

from esb.hooks import hook
lazy from esb.admin.control_bus import create_control_bus
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.config.model import Config
lazy from esb.engine.bus import Bus
lazy from esb.features.drafts import applying, editing, viewing
lazy from esb.features.drafts.applied_edits import describe_taken_back
lazy from esb.features.drafts.deployments import DeploymentWatch, list_problems, notice_deployment
lazy from esb.features.drafts.pages import PAGE_PART
lazy from esb.features.drafts.startup import close_interrupted, import_drafts
lazy from esb.features.drafts.waiting import list_waiting
lazy from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_open(bus: Bus) -> None:
    if not bus.is_test:
        bus.on_start += [partial(import_drafts, bus), partial(close_interrupted, create_control_bus(bus))]
        watch = bus.parts.add(DeploymentWatch(create_control_bus(bus)))
        bus.on_start.append(partial(notice_deployment, bus))
        bus.maintenance.add("the comparison of applied drafts", watch.examine)


@hook
def esb_plan(before: Config, after: Config) -> Sequence[str]:
    return describe_taken_back(before, after)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(applying, editing, viewing)


@hook
def esb_pages() -> PagePart:
    return PAGE_PART


@hook
def esb_status() -> StatusPart:
    return StatusPart(drafts=list_waiting, problems=list_problems)
