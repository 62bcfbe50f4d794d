"""Endpoints that operate sources, targets and topics."""

from typing import Final

from esb.admin import request_types as requests
from esb.admin.changes.waiting_update import compare_waiting, update_waiting
from esb.admin.endpoints import scopes
from esb.admin.endpoints.endpoint import NO_PREVIEW, Endpoint
from esb.admin.operation.backup import back_up_store
from esb.admin.operation.pauses import drain_bus, pause, resume
from esb.admin.operation.source_seek import RELEASE_PATH, SEEK_PATH, release_source, seek_source
from esb.admin.operation.sources import list_sources, reset_source, run_source
from esb.admin.operation.targets import probe_target, retry_now
from esb.admin.operation.topics import list_topics, replay_subscription

OPERATION_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/sources",
        payloads="partly",
        payload_field="position",
        about="The positions of sources, and their lag",
        handler=list_sources,
        request=requests.Withholding,
    ),
    Endpoint(
        method="POST",
        path="/sources/reset",
        seen=NO_PREVIEW,
        about="Lets a source begin at its start, or at other values; an id makes it one reset for all workers",
        handler=reset_source,
        request=requests.ResetSourceRequest,
    ),
    Endpoint(
        method="POST",
        path="/sources/run",
        seen=NO_PREVIEW,
        about="Lets an export or a poll run now, and keeps its position; an id makes it one run for all workers",
        handler=run_source,
        request=requests.RunSourceRequest,
    ),
    Endpoint(
        method="POST",
        path=SEEK_PATH,
        seen=NO_PREVIEW,
        about="Sets a paused source to an offset or a time at its broker",
        handler=seek_source,
        request=requests.SeekSourceRequest,
        ask="one",
    ),
    Endpoint(
        method="POST",
        path=RELEASE_PATH,
        seen=NO_PREVIEW,
        role="admin",
        about="For workers and nodes: deletes the positions of a paused source",
        handler=release_source,
        request=requests.ReleaseSourceRequest,
        is_internal=True,
    ),
    Endpoint(method="GET", path="/topics", about="Topics and their subscriptions", handler=list_topics),
    Endpoint(
        method="POST",
        path="/topics/replay",
        seen=NO_PREVIEW,
        about="Gives a subscription the events since a time (or the earliest) again",
        handler=replay_subscription,
        request=requests.ReplayEventsRequest,
    ),
    Endpoint(
        method="POST",
        path="/now",
        seen=NO_PREVIEW,
        about="Retries all waiting deliveries of a target now",
        handler=retry_now,
        scope=scopes.REPLAY_TARGET,
        request=requests.TargetAction,
    ),
    Endpoint(
        method="GET",
        path="/waiting/outdated",
        about="The waiting deliveries that the running configuration would make differently; repeat it with `after`",
        handler=compare_waiting,
        scope=scopes.SEE_OWN_TARGET,
        request=requests.OutdatedRequest,
    ),
    Endpoint(
        method="POST",
        path="/waiting/update",
        seen="configuration",
        about="Updates the waiting deliveries of a target to the running configuration; repeat it with `after`",
        handler=update_waiting,
        scope=scopes.REPLAY_TARGET,
        request=requests.UpdateWaitingRequest,
    ),
    Endpoint(
        method="POST",
        path="/pause",
        seen=NO_PREVIEW,
        about="Pauses a target, a route or a connection, with the reason",
        handler=pause,
        scope=scopes.PAUSE_PART,
        request=requests.PauseRequest,
    ),
    Endpoint(
        method="POST",
        path="/resume",
        seen="seen",
        about="Ends a pause, or acknowledges a notice",
        handler=resume,
        scope=scopes.RESUME_PART,
        request=requests.ResumeRequest,
    ),
    Endpoint(
        method="POST",
        path="/backup",
        seen=NO_PREVIEW,
        role="admin",
        about="Backs up the store into a new folder on the machine of the bus",
        handler=back_up_store,
        request=requests.BackupRequest,
        ask="workers",
    ),
    Endpoint(
        method="POST",
        path="/probe",
        seen=NO_PREVIEW,
        about="Connects to a target and logs in, without sending a message",
        handler=probe_target,
        scope=scopes.PROBE,
        request=requests.TargetRequest,
        ask="workers",
    ),
    Endpoint(
        method="POST",
        path="/drain",
        seen=NO_PREVIEW,
        role="admin",
        about="Closes the sources and finishes deliveries in progress",
        handler=drain_bus,
        request=requests.Action,
        ask="workers",
    ),
)
