"""Keeps a form that could not be carried out, so that its person can send it again without typing it again.

A kept form is never sent by itself: the sign-in may come hours later. It keeps the hidden fields that bind it to its
preview, and its files and passwords stay here. Anybody can post a form without a session, so only the login that it
names gets it, and the memory is bounded.
"""

import secrets
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.rights import CSRF_FIELD
from esb.features.page.posted_form import PostedForm
from esb.message.caches import SizedCache

KEPT_FIELD: Final = "kept"
MAX_FORMS: Final = 200
MAX_KEPT_BYTES: Final = 32_000_000


class KeptForm(Struct, frozen=True):
    """A form that a page offers again. Without a `token` it cannot be sent, and the page only shows its text."""

    form: PostedForm
    token: str = ""


class KeptForms:
    """The kept forms of all browsers at one admin address."""

    def __init__(self) -> None:
        self._forms = SizedCache[str, PostedForm](max_entries=MAX_FORMS, max_bytes=MAX_KEPT_BYTES)
        self._unshown = SizedCache[tuple[str, str], str](max_entries=MAX_FORMS, max_bytes=MAX_KEPT_BYTES)
        """The tokens of the forms that wait for a sign-in, by the login and the address of their page."""

    def keep(self, form: PostedForm) -> KeptForm:
        """Keeps a form for a page that offers it at once."""
        token = secrets.token_urlsafe(16)
        self._forms.put(token, form)
        return KeptForm(form, token)

    def keep_for_sign_in(self, form: PostedForm) -> None:
        """Keeps a form until its page or the overview is opened. A link of `esb page` leads to the overview."""
        token = self.keep(form).token
        for page in (form.context.page, "/"):
            self._unshown.put((form.context.login, page), token)

    def take_unshown(self, login: str, page: str) -> KeptForm | None:
        """Returns the form that waits for this login at this address, once."""
        token = self._unshown.get((login, page))
        if token is None:
            return None
        self._unshown.discard_where(token.__eq__)
        form = self._forms.get(token)
        return None if form is None else KeptForm(form, token)

    def complete(self, posted: PostedForm) -> PostedForm:
        """Returns the kept form that a posted one names, with the texts as they are typed now. A form that names none,
        or one that is gone, is returned as it is.
        """
        kept = self._forms.get(posted.first(KEPT_FIELD))
        if kept is None or kept.address != posted.address:
            return posted
        names = {CSRF_FIELD, *(field.name for field in posted.list_typed())}
        typed = {name: values for name, values in posted.fields.items() if name in names}
        return replace(kept, fields={**kept.fields, **typed})
