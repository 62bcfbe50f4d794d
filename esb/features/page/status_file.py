"""The overview as one file, for `esb status --html`."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import tzinfo
from time import time
from typing import Any

from esb.admin.serializers import to_plain
from esb.features.page.figures import Values, build_overview
from esb.features.page.rendering import read_static_files, render


def render_status_file(status: Values, traffic: Values, held: Mapping[str, Any], zone: tzinfo) -> str:
    """HTML with its style sheet and without scripts. `held` has the response of `/held/{kind}` for each kind."""
    now = time()
    overview = build_overview(to_plain(status), traffic, {kind: found["groups"] for kind, found in held.items()}, now)
    style = read_static_files()["style.css"].decode()
    return render("status_file.html", now=now, zone=zone, overview=overview, held=held, style=style)
