"""The button that sends one message again."""

from __future__ import annotations

from aiohttp import web

from esb.features.page.rendering import command, url
from esb.features.page.visit import Notice, Refused, Visit


async def send_again(visit: Visit) -> web.Response:
    name, form = visit.request.match_info["id"], await visit.form()
    through, reason = form.get("through") or "now", form.get("reason", "").strip()
    address = url("/ui/messages", name[:36])
    try:
        response = await visit.post("/send-again", id=name, through=through, reason=reason)
    except Refused as error:
        if error.status != 400:
            raise
        return visit.redirect(address, Notice("failing", f"Nothing was sent: {error}."))
    trial, halts = response["trial"], response["halts"]
    text = "The running configuration processes the message again."
    if trial["target"]:
        content = "the same" if trial["verdict"] == "same" else "new"
        text = f"The message is sent to {trial['target']} again, with {content} content."
    text += "".join(f" It waits, because {halt['name']} accepts nothing now, {halt['why']}." for halt in halts)
    line = command("messages", "replay", name, "--through", through, reason and "--why", reason)
    return visit.redirect(address, Notice("attention" if halts else "ok", text, line, "\n".join(trial["details"])))
