"""The page of one held item: why it failed, and the form that fixes its body."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.body_editing import MAX_EDITED_BYTES, decode_body, fingerprint, release_body
from esb.admin.page.held_selection import parse_held
from esb.admin.page.rendering import url
from esb.admin.page.visit import Notice, Refused, Visit
from esb.admin.request_parsing import BadRequest
from esb.admin.serializers import body_bytes


class Editor(Struct, frozen=True):
    """The text to edit and the fingerprint of its bytes; or without `base`, why there is none."""

    text: str = ""
    base: str = ""
    encoding: str = ""
    obstacle: str = ""


async def show_item(visit: Visit) -> web.Response:
    return await _render(visit)


async def unmask(visit: Visit) -> web.Response:
    """Shows the hidden values once. The reason is posted, so that no address repeats the view."""
    form = await visit.form()
    try:
        return await _render(visit, unmask=form.get("reason") or " ", key=form.get("key"))
    except Refused as error:
        return await _render(visit, refusal=error)


async def fix(visit: Visit) -> web.Response:
    form, (kind, name) = await visit.form(), _item_of(visit)
    if "text" not in form:
        raise BadRequest("the form has no text")
    typed = Editor(form["text"], form.get("base", ""))
    try:
        found = await visit.post(
            "/held/{kind}/fix", kind=kind, id=name, text=typed.text, base=typed.base, reason=form.get("reason")
        )
    except Refused as error:
        return await _render(visit, refusal=error, typed=typed)
    saved = Notice("ok", "The body is saved, and the original is kept. Nothing is sent until you release it.")
    unchanged = Notice("info", "The stored body has this text already: nothing was changed.")
    return visit.redirect(url("/ui/held", kind, "item", name), saved if found["edited"] else unchanged)


def _item_of(visit: Visit) -> tuple[str, str]:
    return visit.request.match_info["kind"], visit.request.match_info["id"]


async def _render(
    visit: Visit, *, refusal: Refused | None = None, typed: Editor | None = None, **unmasking: str | None
) -> web.Response:
    kind, name = _item_of(visit)
    letter = await _read_letter(visit, unmasking)
    editor = (
        _open_editor(None, "") if letter is None else _open_editor(release_body(letter), letter.get("encoding", ""))
    )
    return visit.render(
        "held_item.html",
        http_status=refusal.status if refusal else 200 if letter else 404,
        selection=parse_held(kind, {"ids": [letter["id"] if letter else name]}),
        letter=letter,
        editor=replace(typed, encoding=editor.encoding) if typed and typed.base else editor,
        **({"notice": Notice("failing", f"Nothing was done: {refusal}.")} if refusal else {}),
    )


async def _read_letter(visit: Visit, unmasking: Mapping[str, str | None]) -> Any:
    """The item; with its whole body where that is small enough for the form."""
    kind, name = _item_of(visit)
    letters = (await visit.get("/held/{kind}/show", kind=kind, ids=[name]))["letters"]
    body = release_body(letters[0]) if letters else None
    if body is not None and (unmasking or body.get("cut")):
        whole = "1" if body["size"] <= MAX_EDITED_BYTES else None
        ids = [letters[0]["id"]]
        letters = (await visit.get("/held/{kind}/show", kind=kind, ids=ids, body=whole, **unmasking))["letters"]
    return letters[0] if letters else None


def _open_editor(body: Mapping[str, Any] | None, encoding: str) -> Editor:
    if body is None:
        return Editor(obstacle="its body is deleted")
    if body.get("masked"):
        return Editor(obstacle="withheld" if body.get("withheld") else "masked")
    if body.get("cut"):
        return Editor(obstacle=f"a body of more than {MAX_EDITED_BYTES:,} bytes is edited as a file")
    content = body_bytes(body)
    try:
        editable = decode_body(content, body.get("media", ""), encoding)
    except BadRequest as error:
        return Editor(obstacle=str(error))
    return Editor(editable.text, fingerprint(content), editable.encoding)
