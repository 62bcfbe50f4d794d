"""Endpoints for dead, parked and quarantined items, and for replays."""

from __future__ import annotations

from typing import Final

from esb.admin import request_types as requests
from esb.admin.endpoints import scopes
from esb.admin.endpoints.endpoint import Endpoint
from esb.admin.held.dead_letter_commands import (
    discard_held,
    edit_held,
    fix_held,
    list_delivery_states,
    list_held,
    release_held,
    resend_deliveries,
    show_held,
    waive_rule,
)
from esb.features.replay.handlers import list_replays, preview_replay, show_replay, start_replay, stop_replay
from esb.features.replay.send_again import send_message_again

HELD_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/held/{kind}",
        payloads="partly",
        payload_field="answer",
        about="Dead, parked or quarantined items by reason",
        handler=list_held,
        scope=scopes.SEE_SELECTION,
        request=requests.HeldListRequest,
    ),
    Endpoint(
        method="GET",
        path="/held/{kind}/show",
        payloads="partly",
        about="Dead, parked or quarantined items with all details, one page at a time",
        handler=show_held,
        scope=scopes.SEE_SELECTION,
        request=requests.HeldDetailsRequest,
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/release",
        about="Releases dead, parked or quarantined items",
        handler=release_held,
        scope=scopes.REPLAY_SELECTION,
        request=requests.ReleaseRequest,
    ),
    Endpoint(
        method="POST",
        path="/waive",
        about="Releases quarantined messages although they break one rule of their contract, with the reason",
        handler=waive_rule,
        scope=scopes.EDIT_SELECTION,
        request=requests.WaiveRequest,
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/discard",
        about="Discards dead, parked or quarantined items, with the reason",
        handler=discard_held,
        scope=scopes.EDIT_SELECTION,
        request=requests.DiscardRequest,
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/edit",
        about="Replaces the body (base64) of a dead, parked or quarantined item; the original is kept",
        handler=edit_held,
        scope=scopes.EDIT_MESSAGE,
        request=requests.EditRequest,
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/fix",
        about="Puts the changed lines of a text into the body of an item; base is the SHA-256 of the body before",
        handler=fix_held,
        scope=scopes.EDIT_MESSAGE,
        request=requests.FixRequest,
        payloads="always",
    ),
    Endpoint(
        method="GET",
        path="/held/{kind}/preview",
        about="What a replay would send now; nothing is changed",
        handler=preview_replay,
        scope=scopes.SEE_SELECTION,
        request=requests.PreviewRequest,
        payloads="partly",
    ),
    Endpoint(
        method="POST",
        path="/replays",
        about="Starts a replay at a rate, slowly at first; the same name starts it only once",
        handler=start_replay,
        scope=scopes.REPLAY_RUN,
        request=requests.StartReplayRequest,
    ),
    Endpoint(
        method="GET",
        path="/replays",
        about="The replays with their progress",
        handler=list_replays,
        scope=scopes.SEE_REPLAYS,
    ),
    Endpoint(
        method="GET",
        path="/replays/{name}",
        about="The progress of one replay",
        handler=show_replay,
        scope=scopes.SEE_REPLAY,
        request=requests.Named,
    ),
    Endpoint(
        method="POST",
        path="/replays/{name}/stop",
        about="Stops a replay; what was sent is still delivered",
        handler=stop_replay,
        scope=scopes.REPLAY_RUN,
        request=requests.StopReplayRequest,
    ),
    Endpoint(
        method="POST",
        path="/send-again",
        payloads="partly",
        about="Sends one delivered delivery again, or plans one dropped message again; each id only once",
        handler=send_message_again,
        scope=scopes.REPLAY_MESSAGE,
        request=requests.SendAgainRequest,
    ),
    Endpoint(
        method="POST",
        path="/replay",
        about="Sends deliveries again, each as it is (an empty text) or with another output",
        handler=resend_deliveries,
        request=requests.OutputsRequest,
    ),
    Endpoint(
        method="GET",
        path="/deliveries",
        payloads="partly",
        about="The state of deliveries, by their IDs",
        handler=list_delivery_states,
        scope=scopes.SEE_SELECTION,
        request=requests.DeliveriesRequest,
    ),
)
