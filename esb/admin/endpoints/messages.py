"""Endpoints that find, explain and send messages."""

from typing import Final

from esb.admin import request_types as requests
from esb.admin.endpoints import scopes
from esb.admin.endpoints.endpoint import NO_PREVIEW, Endpoint
from esb.admin.messages.inject import inject_message, run_test
from esb.admin.messages.message_names import list_names
from esb.admin.messages.message_trace import explain_message, trace_message
from esb.admin.messages.message_view import list_messages, list_waiting, show_message
from esb.admin.messages.playground import explain_pasted
from esb.admin.messages.search import merge_searches, search_messages

MESSAGES_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/messages",
        has_troubles=True,
        about="The newest messages",
        handler=list_messages,
        scope=scopes.SEE_SELECTION,
        request=requests.MessagesRequest,
    ),
    Endpoint(
        method="GET",
        path="/search",
        payloads="partly",
        payload_field="match",
        about="Finds messages by id, business key, file name, reason, words in the body, route, target, state and time",
        handler=search_messages,
        merge=merge_searches,
        scope=scopes.SEE_SELECTION,
        request=requests.SearchRequest,
    ),
    Endpoint(
        method="GET",
        path="/names",
        about="The names of messages by their ids: their business keys, without hidden ones",
        handler=list_names,
        scope=scopes.SEE_NAMES,
        request=requests.NamesRequest,
    ),
    Endpoint(
        method="POST",
        path="/playground",
        seen=NO_PREVIEW,
        about="Explains how a route would treat a message (base64), with the output of each step; nothing is stored "
        "or sent",
        handler=explain_pasted,
        scope=scopes.EDIT_ROUTE,
        payloads="partly",
        payload_field="protected",
        request=requests.PlaygroundRequest,
        ask="one",
    ),
    Endpoint(
        method="GET",
        path="/messages/{id}",
        payloads="partly",
        about="One message with its decisions, deliveries and attempts",
        handler=show_message,
        scope=scopes.SEE_MESSAGE,
        request=requests.MessageRequest,
    ),
    Endpoint(
        method="GET",
        path="/explain/{id}",
        payloads="partly",
        about="Explains the route of a message, with the configuration that accepted it, the one on "
        "disk, or that of a time",
        handler=explain_message,
        scope=scopes.SEE_EXPLANATION,
        request=requests.ExplainRequest,
    ),
    Endpoint(
        method="GET",
        path="/trace/{id}",
        payloads="partly",
        about="The way of one message over all workers and nodes",
        handler=trace_message,
        scope=scopes.SEE_TRACE,
        request=requests.TraceRequest,
    ),
    Endpoint(
        method="GET",
        path="/waiting",
        payloads="partly",
        payload_field="evidence",
        about="Waiting deliveries, with the reasons",
        handler=list_waiting,
        scope=scopes.SEE_WAITING,
        request=requests.WaitingRequest,
    ),
    Endpoint(
        method="POST",
        path="/inject",
        seen=NO_PREVIEW,
        payloads="partly",
        payload_field="reply",
        about="Sends a message (base64) to a route",
        handler=inject_message,
        scope=scopes.EDIT_ROUTE,
        request=requests.InjectRequest,
        ask="one",
        rejection="the route refuses the message",
    ),
    Endpoint(
        method="POST",
        path="/try",
        seen=NO_PREVIEW,
        payloads="always",
        about="Runs a test in the running bus: its message (base64) is sent to other targets, or to none",
        handler=run_test,
        request=requests.TryRequest,
        ask="one",
    ),
)
