"""The page of one held item: why it failed, and the forms that correct its body."""

import base64
from collections.abc import Mapping, Sequence
from typing import Unpack

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.body_editing import MAX_EDITED_BYTES, decode_body, fingerprint, release_body
from esb.admin.held.dead_letter_commands import Edited, edit_held, fix_held, show_held
from esb.admin.held.dead_letter_details import HeldDetails
from esb.admin.held.row_editing import BadRow, find_bad_row
from esb.admin.held.titles import describe_error
from esb.admin.held.wrong_values import WrongValue, find_wrong_value
from esb.admin.request_parsing import BadRequest, parse_kind
from esb.admin.request_types import EditRequest, FixRequest, HeldDetailsRequest, UnmaskFields
from esb.admin.serializers import BodyJson, WithSeen, body_bytes
from esb.admin.store.message_queries import HeldKind
from esb.features.page.held import release_selection, send_selection_anyway
from esb.features.page.held_offers import offer_items
from esb.features.page.held_selection import parse_held
from esb.features.page.page_part import read_held_notices
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.rendering import url


class Editor(Struct, frozen=True):
    """The content of the form that corrects a body: its text, and the fingerprint of its bytes as `base`. If the body
    cannot be edited, `base` is empty and `obstacle` says why.
    """

    text: str = ""
    base: str = ""
    encoding: str = ""
    obstacle: str = ""


async def show_item(page_request: PageRequest) -> web.Response:
    return await _render(page_request)


async def unmask(page_request: PageRequest) -> web.Response:
    """Shows a held item once with its hidden values. The reason is posted, so that no address repeats the view."""
    form = await page_request.form()
    try:
        return await _render(page_request, unmask=form.get("reason") or " ", key=form.get("key"))
    except Refused as error:
        return await _render(page_request, refusal=error)


async def fix(page_request: PageRequest) -> web.Response:
    """Saves the corrected body of a held item. The buttons that send or preview post this form too, so that they use
    what the person sees.
    """
    form = await page_request.form()
    kind, name = _item_of(page_request)
    if "text" not in form:
        raise BadRequest("the form has no text. Load its page again")
    typed = Editor(await _read_typed_text(page_request, form["text"]), form.get("base", ""))
    try:
        found = await page_request.post(
            fix_held, FixRequest(kind=kind, id=name, text=typed.text, base=typed.base, reason=form.get("reason", ""))
        )
    except Refused as error:
        return await _render(page_request, refusal=error, typed=typed)
    if found.get("warnings"):
        return _report_edit(page_request, found)
    selection = parse_held(kind, {"ids": [name]}).as_seen(found)
    if form.get("anyway"):
        return await send_selection_anyway(page_request, selection)
    if form.get("release"):
        return await release_selection(page_request, selection)
    if form.get("preview"):
        return page_request.redirect(selection.address("replay"))
    return _report_edit(page_request, found)


async def download(page_request: PageRequest) -> web.Response:
    """Returns the body of a held item as a file, for a body that no form can show. Hidden values need a reason."""
    form = await page_request.form()
    kind, name = _item_of(page_request)
    found = await page_request.get(
        show_held, HeldDetailsRequest(kind=kind, ids=[name], body="1", unmask=form.get("reason"), key=form.get("key"))
    )
    body = release_body(found["letters"][0]) if found["letters"] else None
    if body is None:
        raise BadRequest("the body is deleted, or the item is not held any more")
    if body.get("masked"):
        raise BadRequest("the body has values that are hidden from you. To see them, you need the right and a reason")
    headers = {"Content-Disposition": 'attachment; filename="body"'}
    return web.Response(body=body_bytes(body), content_type="application/octet-stream", headers=headers)


async def upload(page_request: PageRequest) -> web.Response:
    """Replaces the body with a corrected file."""
    form = await page_request.form()
    kind, name = _item_of(page_request)
    file = page_request.posted.files.get("file")
    if file is None:
        raise BadRequest("choose the corrected file")
    body = base64.b64encode(file.content).decode()
    found = await page_request.post(
        edit_held, EditRequest(kind=kind, id=name, body=body, seen=form.get("seen"), reason=form.get("reason", ""))
    )
    return _report_edit(page_request, found)


def _report_edit(page_request: PageRequest, found: Edited) -> web.Response:
    kind, name = _item_of(page_request)
    saved = ActionNotice("ok", "The body is saved, and the original is kept. Nothing has been sent yet.")
    if warnings := found.get("warnings"):
        saved = ActionNotice("attention", f"The body is saved, but {warnings[0]}. Nothing has been sent yet.")
    unchanged = ActionNotice("info", "The stored body has this text already: nothing was changed.")
    address = url("/ui/held", kind, "item", name)
    return page_request.redirect(address, saved if found["edited"] else unchanged)


async def _read_typed_text(page_request: PageRequest, text: str) -> str:
    """The posted text, with the posted cells in its bad row. Raises BadRequest."""
    cells = (await page_request.form_lists()).get("cell")
    if cells is None:
        return text
    letter, _ = await _read_letter(page_request, {})
    row = _find_row(letter, text)
    if row is None:
        raise BadRequest("this row is not held any more. Load its page again")
    return row.with_values(cells)


def _find_row(letter: HeldDetails | None, text: str) -> BadRow | None:
    """Returns the CSV row of an item that needs a correction, or None if the body is edited as text."""
    is_short = len(text) <= 2 * MAX_EDITED_BYTES  # a browser adds to the line ends
    if not letter or not is_short:
        return None
    form = letter.get("csv")
    return find_bad_row(text, form, letter["reason"]) if form else None


def _open_errors(letter: HeldDetails) -> Sequence[Mapping[str, object]]:
    """The errors of an item, unless its body was edited after them."""
    if letter["is_edit_untried"]:
        return []
    return letter["errors"] or [{"message": letter["reason"]}]


def _describe_fault(error: Mapping[str, object]) -> str:
    """The words beside a wrong value. A delivery has only its reason, which may quote the target."""
    message = str(error["message"])
    return describe_error(str(error["code"]), str(error.get("place", "")), message) if "code" in error else message


def _locate_error(letter: HeldDetails, text: str, error: Mapping[str, object]) -> WrongValue | None:
    """The place of an error in the body. An error that is about a response has none."""
    if any(response["is_read"] for response in letter.get("responses", ())):
        return None
    place = str(error.get("place", ""))
    found = find_wrong_value(text, place, str(error["message"]), is_unreadable=letter["class"] == "decode")
    paths = letter.get("failing_paths", ())
    return found or (find_wrong_value(text, paths[0], "") if len(paths) == 1 else None)


def _item_of(page_request: PageRequest) -> tuple[HeldKind, str]:
    return parse_kind(page_request.request.match_info), page_request.request.match_info["id"]


async def _render(
    page_request: PageRequest,
    *,
    refusal: Refused | None = None,
    typed: Editor | None = None,
    **unmasking: Unpack[UnmaskFields],
) -> web.Response:
    kind, name = _item_of(page_request)
    letter, shown = await _read_letter(page_request, unmasking)
    page_request.routes = [letter["route"]] if letter else []
    editor = (
        _open_editor(None, "") if letter is None else _open_editor(release_body(letter), letter.get("encoding", ""))
    )
    editor = replace(typed, encoding=editor.encoding) if typed and typed.base else editor
    row = _find_row(letter, editor.text)
    errors = _open_errors(letter) if letter else []
    offer = await offer_items(page_request, kind, [letter], shown) if letter else None
    if offer and not errors and not offer.correction and not offer.overwrites and "try-again" in offer.actions:
        offer = replace(offer, advised="try-again")  # it is corrected already
    return page_request.render(
        "held_item.html",
        http_status=refusal.status if refusal else 200 if letter else 404,
        selection=parse_held(kind, {"ids": [letter["id"] if letter else name]}).as_seen(shown),
        letter=letter,
        editor=editor,
        row=row,
        fields=row.list_fields(errors, letter.get("failing_paths", ())) if letter and row else None,
        wrong_value=_locate_error(letter, editor.text, errors[0]) if letter and errors else None,
        fault=_describe_fault(errors[0]) if errors else "",
        offer=offer,
        is_unmasked=bool(unmasking),
        sections=await read_held_notices(page_request, letter["message"]) if letter else [],
        **({"notice": ActionNotice("failing", f"Nothing was done: {refusal}.")} if refusal else {}),
    )


async def _read_letter(page_request: PageRequest, unmasking: UnmaskFields) -> tuple[HeldDetails | None, WithSeen]:
    """Reads the held item in the address, with its whole body if that is small enough for the form. Returns it, or None
    if it is not held, and the mark of that moment.
    """
    kind, name = _item_of(page_request)
    shown = await page_request.get(show_held, HeldDetailsRequest(kind=kind, ids=[name]))
    letters = shown["letters"]
    body = release_body(letters[0]) if letters else None
    if body is not None and (unmasking or body.get("cut")):
        request = HeldDetailsRequest(kind=kind, ids=[letters[0]["id"]], **unmasking)
        request["body"] = "1" if body["size"] <= MAX_EDITED_BYTES else None
        letters = (await page_request.get(show_held, request))["letters"]
    return letters[0] if letters else None, shown


def _open_editor(body: BodyJson | None, encoding: str) -> Editor:
    """Decodes a body for the form, or says why it cannot be edited."""
    if body is None:
        return Editor(obstacle="deleted")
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
