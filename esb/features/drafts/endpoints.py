"""Endpoints for drafts of the configuration."""

from functools import partial
from typing import Final

from esb.admin.endpoints.endpoint import NO_PREVIEW, Endpoint
from esb.admin.request_types import ActingUser
from esb.features.drafts import applying, editing, requests, viewing

_endpoint: Final = partial(Endpoint, role="admin", ask="first", has_written_names=True)
DRAFT_ENDPOINTS: Final = (
    _endpoint(
        method="GET",
        path="/drafts",
        about="The drafts of the configuration, and the files that can be edited",
        handler=viewing.list_drafts,
        request=ActingUser,
    ),
    _endpoint(
        method="GET",
        path="/drafts/show",
        about="A draft with its problems, and its conflict with the file on disk",
        handler=viewing.show_draft,
        request=requests.DraftRequest,
    ),
    _endpoint(
        method="GET",
        path="/drafts/plan",
        payloads="partly",
        payload_field="details",
        about="The plan of a draft",
        handler=viewing.plan_draft,
        request=requests.DraftPlanRequest,
    ),
    _endpoint(
        method="POST",
        path="/drafts/playground",
        seen=NO_PREVIEW,
        about="Tries a message on a draft; nothing is stored or sent",
        payloads="partly",
        payload_field="protected",
        handler=viewing.explain_on_draft,
        request=requests.DraftMessage,
    ),
    _endpoint(
        method="POST",
        path="/drafts/open",
        seen=NO_PREVIEW,
        about="Begins a draft with the text of a file of the configuration",
        handler=editing.open_file,
        request=requests.OpenRequest,
    ),
    _endpoint(
        method="POST",
        path="/drafts/save",
        seen="revision",
        about="Saves the text of a draft",
        handler=editing.save_text,
        request=requests.SaveRequest,
    ),
    _endpoint(
        method="POST",
        path="/drafts/merge",
        seen="revision",
        about="Takes the changes of the file on disk into a draft",
        handler=editing.merge_disk,
        request=requests.RevisionRequest,
    ),
    _endpoint(
        method="POST",
        path="/drafts/discard",
        seen="revision",
        about="Deletes a draft",
        handler=editing.discard_draft,
        request=requests.RevisionRequest,
    ),
    _endpoint(
        method="POST",
        path=applying.APPLY_PATH,
        seen="plan",
        about="Writes and applies a draft, if it has this revision and this plan",
        handler=applying.apply_draft,
        request=requests.DraftApplyRequest,
        in_workers=applying.apply_in_workers,
    ),
    _endpoint(
        method="POST",
        path=applying.WRITE_PATH,
        seen="plan",
        about="The first step of /drafts/apply: checks the draft and writes its file",
        handler=applying.write_draft,
        request=requests.DraftApplyRequest,
    ),
    _endpoint(
        method="POST",
        path=applying.CLOSE_PATH,
        seen=NO_PREVIEW,
        about="The last step of /drafts/apply: deletes a draft that runs, or puts its file back",
        handler=applying.close_draft,
        request=requests.DraftRequest,
    ),
)
