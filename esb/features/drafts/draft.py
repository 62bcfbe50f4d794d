"""A draft, the rights to it, and its record in the store."""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import DraftOutdated, NotFound
from esb.admin.request_types import ActingUser
from esb.admin.store.config_history import log_unless_recorded
from esb.config.model import Config
from esb.config.person_names import is_among, listed_names
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.transaction import Transaction
from esb.features.drafts import queries
from esb.features.drafts.applied_edits import AppliedEdits, add_applied, read_modified_ns
from esb.features.drafts.requests import DraftRequest


class ConfigDraft(Struct, frozen=True, kw_only=True):
    """A change of the configuration that is not applied yet: an edit of a file, or a submitted form.

    An edit has the `text` of its file, with marks for the hidden values of `base`, the text that it began with. A
    submission has a `template`. `written` is the text that an apply has put in place of `base`, at `written_revision`.
    `files` are new tables and tests, which are written with the text. `created` are the files that the folder lacked
    before that apply, and `action` is the apply's record for the journal.
    """

    id: str
    revision: int = 0
    author: str
    at: float = 0
    file: str
    base: str = ""
    text: str = ""
    template: str = ""
    route: str = ""
    fields: dict[str, str] = {}
    reason: str = ""
    rejection: str = ""
    written: str = ""
    written_revision: int = 0
    files: dict[str, bytes] = {}
    created: dict[str, bytes] = {}
    action: OperatorAction | None = None
    approver: str = ""
    restores: list[str] = []
    """The people whose edits a deployment has taken back."""
    number: int = 1
    """Tells the open edits of the same file and route apart."""

    @property
    def title(self) -> str:
        if self.template:
            return f"New route {self.route}"
        title = f"Edit of route {self.route}" if self.route else f"Edit of {self.file}"
        return f"{title} ({self.number})" if self.number > 1 else title


class ApprovedRoute(Struct, frozen=True, kw_only=True):
    """The record of a route that a form has added. It lets its author and approver see the route's state."""

    name: str
    author: str
    approver: str
    at: float


def actor_of(caller: ActingUser) -> str:
    return caller.get("user") or caller.get("actor") or "admin key"


def is_admin(caller: ActingUser) -> bool:
    return not caller.get("user") or caller.get("user_role") == "admin"


def may_fill_in(config: Config, template: str, caller: ActingUser) -> bool:
    """Whether the caller may submit the form of a template, as an admin or as one of its editors."""
    spec = config.templates.get(template)
    return spec is not None and (is_admin(caller) or actor_of(caller) in listed_names(config, spec.editors))


def may_apply(config: Config, draft: ConfigDraft, caller: ActingUser) -> bool:
    """Whether the caller may apply a draft: an admin, or an approver of its template who is not its author."""
    approvers = config.templates[draft.template].approvers if draft.template in config.templates else ()
    actor = actor_of(caller)
    return is_admin(caller) or (actor in listed_names(config, approvers) and not is_among(actor, [draft.author]))


def may_see(config: Config, draft: ConfigDraft, caller: ActingUser) -> bool:
    return may_apply(config, draft, caller) or (bool(draft.template) and actor_of(caller) == draft.author)


async def read_all(control: ControlBus) -> list[ConfigDraft]:
    """All drafts without their texts."""
    return [
        msgspec.json.decode(row.about, type=ConfigDraft) for row in await control.query(queries.read_drafts, "config")
    ]


async def read_draft(control: ControlBus, request: DraftRequest) -> ConfigDraft:
    """Reads the requested draft from the store.

    Raises NotFound if it is missing or the caller may not see it, and DraftOutdated if the request names another
    revision.
    """
    found = await control.query(queries.read_draft, "config", request["draft"])
    draft = None if found is None else msgspec.json.decode(found[1], type=ConfigDraft)
    if draft is None or not may_see(control.config, draft, request):
        raise NotFound("there is no such draft. It may have been applied or discarded")
    if request.get("revision", draft.revision) != draft.revision:
        raise DraftOutdated("the draft has changed since you saw it. Review it again")
    return draft


async def save_draft(control: ControlBus, draft: ConfigDraft) -> ConfigDraft:
    """Saves a draft as its next revision, and returns that. Raises DraftOutdated if it has changed meanwhile."""
    draft = replace(draft, revision=draft.revision + 1, at=control.current_time)
    about = msgspec.json.encode(replace(draft, base="", text="", written="", files={}, created={}))
    row = queries.DraftRow(draft.id, "config", draft.revision, about)
    if not await control.access.commit(partial(queries.save_draft, draft=row, content=msgspec.json.encode(draft))):
        raise DraftOutdated("the draft has changed in the meantime. Review it again")
    return draft


async def delete_draft(control: ControlBus, draft: ConfigDraft) -> None:
    """Deletes a draft from the store. Raises DraftOutdated if it has changed meanwhile."""
    if not await control.access.commit(partial(queries.delete_draft, id=draft.id, revision=draft.revision)):
        raise DraftOutdated("the draft has changed in the meantime. Review it again")


async def finish_draft(control: ControlBus, draft: ConfigDraft) -> None:
    """Records a draft as applied once its text runs, and deletes it unless it was edited since.

    If a start or a watcher has applied the file, the apply is also added to the journal.
    """
    stored = control.config.names.stored("route", draft.route)
    route = ApprovedRoute(name=stored, author=draft.author, approver=draft.approver, at=control.current_time)
    row = queries.DraftRow(f"route.{route.name}", "route", 1, msgspec.json.encode(route))
    running = control.config.hash
    applied = AppliedEdits(
        file=draft.file,
        base=draft.base,
        written=draft.written,
        authors=draft.restores or [draft.author],
        modified_ns=await asyncio.to_thread(read_modified_ns, control.config, draft.file),
    )

    def finish(transaction: Transaction) -> None:
        if draft.action is not None:
            log_unless_recorded(transaction, draft.action, f"{draft.id} {draft.title}", running)
        queries.delete_draft(transaction, draft.id, draft.written_revision)
        add_applied(transaction, applied)
        if draft.template:
            queries.put_record(transaction, row)

    await control.access.commit(finish)
