"""A draft, and its record in the store."""

import asyncio
from functools import partial

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import DraftOutdated, NotFound
from esb.admin.request_types import ActingUser
from esb.admin.store.config_history import log_unless_recorded
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.transaction import Transaction
from esb.features.drafts import queries
from esb.features.drafts.applied_edits import AppliedEdits, add_applied, read_modified_ns
from esb.features.drafts.requests import DraftRequest


class ConfigDraft(Struct, frozen=True, kw_only=True):
    """An edit of a file of the configuration that is not applied yet.

    It has the `text` of its file, with marks for the hidden values of `base`, the text that it began with. `written` is
    the text that an apply has put in place of `base`, at `written_revision`. `files` are new tables and tests, which
    are written with the text. `created` are the files that the folder lacked before that apply, and `action` is the
    apply's record for the journal.

    Only a request for a route, which a release before 2.0 has stored, has `template`, `fields` and `rejection`. It has
    no text, so it can only be read and discarded.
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


def actor_of(caller: ActingUser) -> str:
    return caller.get("user") or caller.get("actor") or "admin key"


def is_admin(caller: ActingUser) -> bool:
    return not caller.get("user") or caller.get("user_role") == "admin"


async def read_all(control: ControlBus) -> list[ConfigDraft]:
    """All drafts without their texts."""
    return [
        msgspec.json.decode(row.about, type=ConfigDraft) for row in await control.query(queries.read_drafts, "config")
    ]


async def read_unclosed(control: ControlBus) -> list[ConfigDraft]:
    """Returns the drafts whose text runs now, but which are not closed yet."""
    written = [item for item in await read_all(control) if item.revision == item.written_revision]
    drafts = [await read_draft(control, {"draft": item.id}) for item in written]
    return [draft for draft in drafts if control.config.file_texts.get(draft.file) == draft.written]


async def read_draft(control: ControlBus, request: DraftRequest) -> ConfigDraft:
    """Reads the requested draft from the store.

    Raises NotFound if it is missing, and DraftOutdated if the request names another revision.
    """
    found = await control.query(queries.read_draft, "config", request["draft"])
    if found is None:
        raise NotFound("there is no such draft. It may have been applied or discarded")
    draft = msgspec.json.decode(found[1], type=ConfigDraft)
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

    await control.access.commit(finish)
