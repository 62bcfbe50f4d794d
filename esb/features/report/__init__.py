"""The report on a period: volume, failures, causes and delays.

`period_figures.py` reads the figures from a store, `endpoints.py` serves them, and `commands.py` prints `esb report`.
"""

from collections.abc import Sequence

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.features.report import endpoints

NEEDS = ("alerts", "caller_limits", "page", "quality")


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(endpoints)
