"""The interface of a client of one service, and the meaning of the errors that a service answers with."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol

from esb_plugins.adapters.aws.options import Place

from esb import DeliveryError, Throttled, Unauthorized, Unavailable, one_line

MAX_REASON_CHARS: Final = 400
_THROTTLED: Final = frozenset(
    {
        "KmsThrottled",
        "KMS.ThrottlingException",
        "OverLimit",
        "RequestLimitExceeded",
        "RequestThrottled",
        "SlowDown",
        "Throttling",
        "ThrottlingException",
        "TooManyRequestsException",
    }
)
_WRONG_KEYS: Final = frozenset(
    {
        "ExpiredToken",
        "ExpiredTokenException",
        "IncompleteSignature",
        "InvalidAccessKeyId",
        "InvalidClientTokenId",
        "InvalidSecurity",
        "InvalidSignatureException",
        "InvalidToken",
        "SignatureDoesNotMatch",
        "UnrecognizedClientException",
    }
)
"""The text of such an error may repeat the request with its token."""
_DENIED: Final = frozenset(
    {
        "AccessDenied",
        "AccessDeniedException",
        "InvalidAccountIdException",
        "KmsAccessDenied",
        "KMS.AccessDeniedException",
        "NotAuthorizedForDetailTypeException",
        "NotAuthorizedForSourceException",
    }
)
_MISSING: Final = frozenset({"NonExistentQueue", "NoSuchBucket", "QueueDoesNotExist", "ResourceNotFoundException"})

Response = Mapping[str, Any]


class ServiceError(Unavailable):
    """The service has answered with an error that is neither a refused login nor a request to slow down. `name` is the
    service's own code."""

    def __init__(self, message: str, name: str, status: int) -> None:
        super().__init__(message, code="D960" if name in _MISSING else None)
        self.name = name
        self.status = status


class Service(Protocol):
    """The client of one AWS service.

    Each method raises Unavailable when nothing was sent, MaybeSent when no answer came, or the result of
    `answered_error`.
    """

    place: Place

    async def call(self, operation: str, /, **parameters: Any) -> Response:
        """Makes one request, and returns its response. `operation` is named as in botocore, such as "head_object"."""
        ...

    async def download(self, sink: Callable[[bytes], Awaitable[None]], /, **parameters: Any) -> Response:
        """Makes the request GetObject, and passes the whole body to `sink`, in chunks."""
        ...


def answered_error(where: str, name: str, reason: str, status: int) -> DeliveryError:
    """The error for the answer to a request, or to one entry of a batch."""
    name = name.removeprefix("AWS.SimpleQueueService.")
    if name in _WRONG_KEYS:
        return Unauthorized(f"{where} refuses the keys ({name}). Check them, the region, and the clock of this machine")
    text = f"{where} answered {one_line(name, MAX_REASON_CHARS) or status}"
    if name in _THROTTLED or status == 429:
        error = Throttled(text).quoting(reason, is_cause=False)
        error.is_about_caller = True  # the limits are those of an account, a bucket or a queue
        return error
    if name in _DENIED or status in (401, 403):
        denial = f"{text}: {one_line(reason, MAX_REASON_CHARS)}" if reason else text  # it is about the login
        return Unauthorized(denial).as_missing_right()
    return ServiceError(text, name, status).quoting(reason, is_cause=False)
