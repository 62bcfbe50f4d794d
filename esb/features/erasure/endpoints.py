"""Endpoints for the data of one person, and for legal holds."""

from typing import Final

from esb.admin.endpoints.endpoint import NO_PREVIEW, Endpoint
from esb.features.erasure import requests
from esb.features.erasure.erasing import erase_subject, export_subject, find_subject, save_keys, search_subject
from esb.features.erasure.holding import list_holds, place_hold, release_hold

ENDPOINTS: Final = (
    Endpoint(
        method="POST",
        path="/subject/find",
        seen=NO_PREVIEW,
        role="admin",
        about="The messages of a subject, and what an erasure would do; repeat it while it gives new links",
        handler=find_subject,
        is_slow=True,
        request=requests.SubjectRequest,
    ),
    Endpoint(
        method="POST",
        path="/subject/export",
        seen=NO_PREVIEW,
        role="admin",
        payloads="always",
        about="The subject's own messages with their bodies and deliveries",
        handler=export_subject,
        is_slow=True,
        request=requests.ExportRequest,
    ),
    Endpoint(
        method="POST",
        path="/subject/erase",
        seen="links",
        role="admin",
        about="Erases the messages of a subject, and gives the receipt",
        handler=erase_subject,
        is_slow=True,
        request=requests.EraseRequest,
    ),
    Endpoint(
        method="POST",
        path="/subject/search",
        seen=NO_PREVIEW,
        role="admin",
        about="Continues the search at the end of an erasure; repeat it until is_searched is true",
        handler=search_subject,
        is_slow=True,
        request=requests.SearchRequest,
    ),
    Endpoint(
        method="POST",
        path="/subject/keys",
        seen=NO_PREVIEW,
        role="admin",
        about="Computes a business key for the messages that were stored before their route had it",
        handler=save_keys,
        is_slow=True,
        request=requests.KeysRequest,
    ),
    Endpoint(
        method="GET",
        path="/subject/holds",
        role="admin",
        about="The legal holds, and the erasures that are not complete",
        handler=list_holds,
        is_slow=True,
    ),
    Endpoint(
        method="POST",
        path="/subject/hold",
        seen=NO_PREVIEW,
        role="admin",
        about="Places a legal hold on the messages of a subject or a route",
        handler=place_hold,
        is_slow=True,
        request=requests.HoldRequest,
    ),
    Endpoint(
        method="POST",
        path="/subject/release",
        seen=NO_PREVIEW,
        role="admin",
        about="Ends a legal hold",
        handler=release_hold,
        is_slow=True,
        request=requests.ReleaseHoldRequest,
    ),
)
