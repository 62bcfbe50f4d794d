"""The update of waiting deliveries on the page: after a change of the configuration, and before a target is resumed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from aiohttp import web
from msgspec.structs import replace

from esb.admin.changes import waiting_report
from esb.admin.changes.waiting_report import REPLACED, UpdateReport, count_updatable, list_unreached, update_command
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.operation.pauses import Resumed
from esb.admin.serializers import TargetWaiting
from esb.features.page.formats import format_moment
from esb.features.page.parts import done, part_url
from esb.features.page.rendering import command
from esb.features.page.visit import Notice, Refused, Visit


async def request_report(visit: Visit, target: str, *, update: bool, reason: str = "") -> UpdateReport:
    """Compares or updates all waiting deliveries of a target, on all workers and nodes. Raises Refused."""
    report: UpdateReport | None = None
    while report is None or report["after"]:
        fields = {"target": target, "after": report and report["after"]}
        if update:
            part = await visit.post(UpdateReport, "/waiting/update", **fields, reason=reason)
        else:
            part = await visit.get(UpdateReport, "/waiting/outdated", **fields)
        report = waiting_report.add_report(report, part)
    return report


def report_view(report: UpdateReport) -> dict[str, Any]:
    """Adds the sentences to a report about outdated waiting deliveries, for the template `outdated.html`."""
    return {
        **report,
        "total": waiting_report.describe_total(report),
        "findings": waiting_report.describe_findings(report),
        "may_update": bool(count_updatable(report) or report["after"]),
        "unreached": list_unreached(report),
    }


async def read_outdated(visit: Visit, target: str) -> dict[str, Any] | None:
    """Compares the first batch of a target's waiting deliveries with the running configuration. Returns the values for
    the template, or None if nothing differs or the request is refused. The page is shown in any case, and Resume
    compares again.
    """
    try:
        report = await visit.get(UpdateReport, "/waiting/outdated", target=target)
    except Refused:
        return None
    return report_view(report) if report["counts"] else None


async def after_change(
    visit: Visit, waiting: Iterable[TargetWaiting], notice: Notice, *, update: bool, reason: str = ""
) -> Notice:
    """Updates or compares the deliveries that wait after a change, and adds the result to the notice of that change.
    For a person without the right to update they are only compared."""
    update = update and not visit.refusal("POST", "/waiting/update")
    for target in (item["target"] for item in waiting):
        try:
            report = await request_report(visit, target, update=update, reason=reason)
        except Refused as error:
            notice = _with_lines(notice, [f"Deliveries that wait for {target} may have the old content: {error}"], True)
            continue
        notice = _with_report(notice, report)
        if not update and count_updatable(report):
            end = report["until"] and f" The pause ends at {format_moment(report['until'], visit.site.zone())}."
            advice = f"They keep their old content until they are updated on the page of target {target}.{end or ''}"
            notice = _with_lines(notice, [advice], True)
    return notice


def _with_report(notice: Notice, report: UpdateReport) -> Notice:
    left = report["counts"].keys() - (REPLACED if report["is_update"] else ())
    return _with_lines(notice, waiting_report.describe_report(report), bool(left or list_unreached(report)))


def _with_lines(notice: Notice, lines: Sequence[str], is_warning: bool) -> Notice:
    tone = "attention" if is_warning and notice.tone == "ok" else notice.tone
    return replace(notice, tone=tone, detail="\n".join(filter(None, (notice.detail, *lines))))


async def show_outdated(visit: Visit) -> web.Response:
    """Shows which waiting deliveries of a target the running configuration would change, with the buttons that update
    them.
    """
    return await _render(visit, await request_report(visit, visit.request.match_info["name"], update=False))


async def _render(visit: Visit, report: UpdateReport, **more: Any) -> web.Response:
    part = next(item for item in (await visit.get(BusStatus, "/status"))["targets"] if item["name"] == report["target"])
    return visit.render("target_outdated.html", part=part, outdated=report_view(report), **more)


async def update(visit: Visit) -> web.Response:
    """Updates the waiting deliveries of a target by the running configuration, and goes back to its page."""
    name = visit.request.match_info["name"]
    report = await request_report(visit, name, update=True)
    text = "The update is finished." if report["counts"] else "No waiting delivery needed an update."
    return visit.redirect(part_url("target", name), _with_report(Notice("ok", text, update_command(name)), report))


async def resume(visit: Visit) -> web.Response:
    """Resumes a target. The field `update` is "yes" or "no". Without that field, the page first asks whether outdated
    deliveries are updated.
    """
    name = visit.request.match_info["name"]
    choice = (await visit.form()).get("update")
    report = None
    if choice != "no" and not visit.refusal("POST", "/resume"):
        report = await request_report(visit, name, update=choice == "yes")
        if list_unreached(report) if choice == "yes" else report["counts"]:
            return await _render(visit, report, notice=Notice("attention", f"Target {name} is not resumed yet."))
    response = await visit.post(Resumed, "/resume", scope="target", name=name)
    line = command("resume", "target", name, {"yes": "--update", "no": "--no-update"}.get(choice or ""))
    notice = done(response, f"Target {name} is resumed.", line)
    report = report or response["outdated"]
    return visit.redirect(part_url("target", name), _with_report(notice, report) if report else notice)
