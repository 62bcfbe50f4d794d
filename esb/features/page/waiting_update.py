"""The update of waiting deliveries on the page: after a change of the configuration, and before a target is resumed."""

from collections.abc import Iterable, Sequence
from typing import Any

from aiohttp import web
from msgspec.structs import replace

from esb.admin.changes import waiting_report
from esb.admin.changes.waiting_report import REPLACED, UpdateReport, count_updatable, list_unreached, update_command
from esb.admin.changes.waiting_update import compare_waiting, update_waiting
from esb.admin.monitoring.status import read_status
from esb.admin.operation import pauses
from esb.admin.request_types import OutdatedRequest, ResumeRequest, UpdateWaitingRequest
from esb.admin.serializers import TargetWaiting
from esb.features.page.formats import format_moment
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.parts import done, part_url, with_dead_letters
from esb.features.page.rendering import command


async def request_report(page_request: PageRequest, target: str, *, update: bool, reason: str = "") -> UpdateReport:
    """Compares or updates all waiting deliveries of a target, on all workers and nodes. An update is bound to the
    configuration that the posted form names. Raises Refused.
    """
    report: UpdateReport | None = None
    while report is None or report["after"]:
        after = None if report is None else report["after"]
        if update:
            seen = (await page_request.form()).get("configuration")
            part = await page_request.post(
                update_waiting, UpdateWaitingRequest(target=target, after=after, configuration=seen, reason=reason)
            )
        else:
            part = await page_request.get(compare_waiting, OutdatedRequest(target=target, after=after))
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


async def read_outdated(page_request: PageRequest, target: str) -> dict[str, Any] | None:
    """Compares the first batch of a target's waiting deliveries with the running configuration. Returns the values for
    the template, or None if nothing differs or the request is refused. The page is shown in any case, and Resume
    compares again.
    """
    try:
        report = await page_request.get(compare_waiting, OutdatedRequest(target=target))
    except Refused:
        return None
    return report_view(report) if report["counts"] else None


async def after_change(
    page_request: PageRequest, waiting: Iterable[TargetWaiting], notice: ActionNotice, *, update: bool, reason: str = ""
) -> ActionNotice:
    """Updates or compares the deliveries that wait after a change, and adds the result to the notice of that change.
    For a person without the right to update they are only compared."""
    update = update and not page_request.refusal("POST", "/waiting/update")
    for target in (item["target"] for item in waiting):
        try:
            report = await request_report(page_request, target, update=update, reason=reason)
        except Refused as error:
            notice = _with_lines(notice, [f"Deliveries that wait for {target} may have the old content: {error}"], True)
            continue
        notice = _with_report(notice, report)
        if not update and count_updatable(report):
            end = report["until"] and f" The pause ends at {format_moment(report['until'], page_request.site.zone())}."
            advice = f"They keep their old content until they are updated on the page of target {target}.{end or ''}"
            notice = _with_lines(notice, [advice], True)
    return notice


def _with_report(notice: ActionNotice, report: UpdateReport) -> ActionNotice:
    left = report["counts"].keys() - (REPLACED if report["is_update"] else ())
    return _with_lines(notice, waiting_report.describe_report(report), bool(left or list_unreached(report)))


def _with_lines(notice: ActionNotice, lines: Sequence[str], is_warning: bool) -> ActionNotice:
    tone = "attention" if is_warning and notice.tone == "ok" else notice.tone
    return replace(notice, tone=tone, detail="\n".join(filter(None, (notice.detail, *lines))))


async def show_outdated(page_request: PageRequest) -> web.Response:
    """Shows which waiting deliveries of a target the running configuration would change, with the buttons that update
    them.
    """
    return await _render(
        page_request, await request_report(page_request, page_request.request.match_info["name"], update=False)
    )


async def _render(page_request: PageRequest, report: UpdateReport, **more: Any) -> web.Response:
    part = next(item for item in (await page_request.get(read_status))["targets"] if item["name"] == report["target"])
    return page_request.render("target_outdated.html", part=part, outdated=report_view(report), **more)


async def update(page_request: PageRequest) -> web.Response:
    """Updates the waiting deliveries of a target by the running configuration, and goes back to its page."""
    name = page_request.request.match_info["name"]
    report = await request_report(page_request, name, update=True)
    text = "The update is finished." if report["counts"] else "No waiting delivery needed an update."
    return page_request.redirect(
        part_url("target", name), _with_report(ActionNotice("ok", text, update_command(name)), report)
    )


async def resume(page_request: PageRequest) -> web.Response:
    """Resumes a target. The field `update` is "yes" or "no". Without that field, the page first asks whether outdated
    deliveries are updated.
    """
    name = page_request.request.match_info["name"]
    choice = (await page_request.form()).get("update")
    report = None
    if choice != "no" and not page_request.refusal("POST", "/resume"):
        report = await request_report(page_request, name, update=choice == "yes")
        if list_unreached(report) if choice == "yes" else report["counts"]:
            return await _render(
                page_request, report, notice=ActionNotice("attention", f"Target {name} is not resumed yet.")
            )
    response = await page_request.post(pauses.resume, ResumeRequest(scope="target", name=name))
    line = command("resume", "target", name, {"yes": "--update", "no": "--no-update"}.get(choice or ""))
    notice = with_dead_letters(done(response, f"Target {name} is resumed.", line), response)
    report = report or response["outdated"]
    return page_request.redirect(part_url("target", name), _with_report(notice, report) if report else notice)
