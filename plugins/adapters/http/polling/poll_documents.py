"""Recognises a page of a poll that is not the expected document, and reports it by its form."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from hashlib import sha256
from typing import Any, Final

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.paging import Doubts
from esb_plugins.adapters.http.polling.poll_options import HttpPoll
from msgspec import Struct

from esb import Context, quoted

MAX_SHOWN_CHARACTERS: Final = 200
_SHORT_NUMBER: Final = re.compile(r"-?\d{1,4}")
"""A longer number in a page is a time or an id, and no part of its form."""
_LETTERED_CODE: Final = re.compile(r"[A-Z][A-Z_-]*\d{1,5}")
"""Such as E401 or ORA-01017."""
_WORD: Final = re.compile(r"[\w-]+")
_NOTICE: Final = "notice "
_ACKNOWLEDGED: Final = "acknowledged "
_GIVEN_UP: Final = "given up "


class UnexpectedPage(Struct, frozen=True):
    """A page that is not the expected document, such as an error with the status 200.

    `form` is the same for pages that differ only in dates and ids. An operator confirms it by this name."""

    form: str
    reason: str


class PollDocuments:
    """Detects and reports the unexpected pages of a poll, such as errors with the status 200, by its earlier pages."""

    def __init__(self, options: HttpPoll, context: Context) -> None:
        self._context = context
        self._request = (options.poll, options.body)
        self._items = options.items or ""
        self._may_be_any_document = options.items is None and options.period is None
        """A whole response is the item, and no window is lost with it. It may well tell of a failed job."""
        self._other_expressions = " ".join((options.next or "", options.cursor or "", *options.state.values()))
        self._config_path = ".".join((*context.name.split(".")[:2], "from"))
        self._partner = context.documents.partner(self._config_path, options.poll, self._items)

    def find_unexpected(self, response: Response, tree: Any, *, has_items: bool) -> UnexpectedPage | None:
        """Detects a response that differs in kind from the API's usual pages, such as an error with the status 200.

        Returns its description. For any other page it returns None, and learns from it what is usual.
        """
        media_type = response.headers.get("content-type", "")
        reason = self._partner.check_response(response.body, media_type) if response.body else ""
        names = ""
        if reason:
            content = _without_numbers(response.body.decode(errors="replace"))
        elif reason := self._partner.check_items(tree, self._items, self._other_expressions, has_items=has_items):
            fields = self._partner.list_new_fields(tree, self._items)
            content = ", ".join(sorted(_describe_fields(fields)))
            names = _quote_names(fields)
        elif has_items and (self._items or self._may_be_any_document):
            return None
        else:
            reason = self._partner.check_report(response.body, media_type, self._reads_field)
            if not reason:
                return None
            content = _without_numbers(response.body.decode(errors="replace"))
        form = sha256(ascii((self._config_path, self._request, content)).encode()).hexdigest()[:8]
        return UnexpectedPage(
            form,
            f"answered {response.status}, but not with the expected document: "
            f"{reason} ({len(response.body)} bytes). "
            f"Check the API's answer. If it only means that there are no items, acknowledge the notice {form}. "
            "To accept all pages, also errors such as an expired session, "
            f'write a [[waive]] with code = "W481", at = "{self._config_path}", doubt = "unexpected-document" '
            f"and a reason{names}",
        )

    def _reads_field(self, name: str) -> bool:
        return name in _WORD.findall(f"{self._items} {self._other_expressions}")

    async def report(self, page: UnexpectedPage) -> None:
        """Reports an unexpected page as a problem in the source's status."""
        problems = self._context.problems
        if _NOTICE + page.form not in await problems.list_keys():
            await problems.report(_NOTICE + page.form, "down", "got an unexpected page", f"D543 {page.reason}")
            self._context.logger("http").warning("%s: D543 an unexpected page. See esb status", self._context.name)

    async def read_confirmed(self) -> set[str]:
        """Returns the forms (fingerprints) of unexpected pages that an operator has confirmed to mean "no items".

        These are the confirmations since the last poll.
        """
        keys = await self._context.problems.list_keys()
        return {key.removeprefix(_ACKNOWLEDGED) for key in keys if key.startswith(_ACKNOWLEDGED)}

    async def end_problems(self, doubts: Doubts, current: Collection[str] = ()) -> None:
        """Clears the problems about unexpected pages that are over.

        `current` has the form (fingerprint) of the unexpected page in the latest poll, if it had one.
        """
        problems = self._context.problems
        keys = await problems.list_keys()
        open_forms = {*doubts.given_up, *current}
        for key in keys:
            form = key.rpartition(" ")[2]
            is_over = form in doubts.confirmed if key.startswith(_ACKNOWLEDGED) else form not in open_forms
            if is_over or (key.startswith(_GIVEN_UP) and form not in doubts.given_up):
                await problems.end(key)

    async def report_unread(self, doubts: Doubts) -> None:
        """Reports the polls that an earlier release has left unread, each with the reset that reads it."""
        for form, values in doubts.given_up.items():
            reason = self._advise_reset(form, values)
            await self._context.problems.report(
                _GIVEN_UP + form, "degraded", "may lack items", reason, needs_reset=True
            )

    def _advise_reset(self, form: str, values: Mapping[str, str]) -> str:
        """Returns the text that says how an operator can repeat a poll that was given up."""
        position = ", ".join(f"{name}={value}" for name, value in values.items())
        return (
            f"D543 the page of notice {form} is not requested again. "
            "If that page was an error, repeat the poll. Of several such resets, make only the earliest. "
            f"Reset the source to {position or 'its beginning'}"
        )


def _quote_names(fields: Iterable[tuple[str, Any]]) -> str:
    """Names the new fields for the text of a problem. Values are left out, because no erasure reaches that text."""
    names = ", ".join(sorted(name for name, _ in fields))
    return f". The new names are {quoted(names, MAX_SHOWN_CHARACTERS)}"


def _describe_fields(fields: Iterable[tuple[str, Any]]) -> Iterator[str]:
    """Yields each field of a page as a text without its times and ids, for the page's form (its fingerprint).

    Texts and codes belong to the form, because an error often has the same names as an empty page.
    """
    for name, value in fields:
        if isinstance(value, dict):
            yield from _describe_fields(value.items())
        elif isinstance(value, list) and value:
            yield from _describe_fields([(name, value[0])])
        else:
            text = str(value)
            is_code = name.lower().endswith("code") or _SHORT_NUMBER.fullmatch(text)
            yield f'{name} = "{text if is_code else _without_numbers(text)}"'


def _without_numbers(text: str) -> str:
    """Replaces each word that has a digit by `#`, unless it is a code."""
    return _WORD.sub(lambda word: "#" if _may_vary(word[0]) else word[0], text)


def _may_vary(word: str) -> bool:
    """Whether a word may be a time or an id, and so must stay out of the fingerprint of a page."""
    return any(map(str.isdigit, word)) and not _LETTERED_CODE.fullmatch(word)
