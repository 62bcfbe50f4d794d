"""The page of the alerts."""

from typing import Final

from aiohttp import web

from esb.features.alerts import endpoints
from esb.features.alerts.endpoints import AlertsRequest
from esb.features.page.page_part import Page, PagePart
from esb.features.page.page_request import MenuCount, MenuEntry, PageRequest


async def list_alerts(page_request: PageRequest) -> web.Response:
    return page_request.render(
        "alerts/list.html", found=await page_request.get(endpoints.list_alerts, AlertsRequest(all="1"))
    )


PAGE_PART: Final = PagePart(
    pages=[Page("GET", "/ui/alerts", list_alerts, is_live=True)],
    menu=[MenuEntry("Alerts", "/ui/alerts", "alert", count=MenuCount("alerts", "failing"))],
)
