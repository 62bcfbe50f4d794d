"""The words of a broker, of AWS and of a file server reach neither the log nor a user without the right to payloads."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import asyncssh
import pytest
from esb_plugins.adapters.amqp.client import ConnectionEnded
from esb_plugins.adapters.amqp.target import _publish_error
from esb_plugins.adapters.aws.service import answered_error
from esb_plugins.adapters.mqtt.packets import Reason
from esb_plugins.adapters.mqtt.target import to_outcome
from esb_plugins.adapters.remote_files.ftp import NegativeReply
from esb_plugins.adapters.remote_files.session import Refused
from esb_plugins.adapters.remote_files.sftp import to_refusal
from esb_plugins.adapters.stomp.client import refusal
from esb_plugins.adapters.stomp.frames import Frame

from esb import Unavailable
from esb.engine.delivery.failure_summary import summarise
from esb.redaction import hide_quoted

WORDS = "Erika Huber is blocked"
ADDRESS: Any = SimpleNamespace(where="orders", is_reply=False)


def upload_error(refused: Refused) -> BaseException:
    return refused.explain(Unavailable, "a.csv cannot be written")


ERRORS: dict[str, Callable[[], Any]] = {
    "amqp refusal": lambda: _publish_error(ConnectionEnded(WORDS, 406, 1), ADDRESS),
    "amqp other message": lambda: _publish_error(ConnectionEnded(WORDS, 406, 2), ADDRESS),
    "aws refusal": lambda: answered_error("orders", "InvalidMessageContents", WORDS, 400),
    "aws pause": lambda: answered_error("orders", "", WORDS, 429),
    "ftp": lambda: upload_error(NegativeReply("550", WORDS)),
    "ftp rename": lambda: upload_error(NegativeReply("550", WORDS).within("it cannot be renamed", "Allow it")),
    "mqtt refusal": lambda: to_outcome([Reason(0x99, "payload format invalid", WORDS)], "a", is_sent=True),
    "mqtt outage": lambda: to_outcome([Reason(0x83, "implementation specific error", WORDS)], "a", is_sent=True),
    "sftp": lambda: upload_error(to_refusal(asyncssh.SFTPFailure(WORDS))),
    "stomp refusal": lambda: refusal(Frame("ERROR", {"message": f"frame size: {WORDS}"}), "stomp://a"),
    "stomp outage": lambda: refusal(Frame("ERROR", {"message": WORDS}), "stomp://a"),
}


@pytest.mark.parametrize("name", ERRORS)
def test_the_words_stay_with_the_error(name: str) -> None:
    error = ERRORS[name]()
    assert WORDS in str(error)
    assert "Huber" not in summarise(error, None)
    assert "Huber" not in hide_quoted(str(error))


def test_the_log_keeps_the_code_of_a_refusal_and_the_cause_of_an_outage() -> None:
    assert "InvalidMessageContents" in summarise(ERRORS["aws refusal"](), None)
    assert summarise(ERRORS["ftp rename"](), None) == "a.csv cannot be written: it cannot be renamed: 550. Allow it"
    denied = upload_error(to_refusal(asyncssh.SFTPPermissionDenied("Permission denied")))
    assert str(denied) == summarise(denied, None) == "a.csv cannot be written: Permission denied"
    assert "connection lost" in summarise(_publish_error(ConnectionEnded("connection lost"), ADDRESS), None)
