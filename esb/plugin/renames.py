"""The members of the plugin interface that esb 2.0 has under another name only, for the errors that name it."""

from collections.abc import Mapping
from typing import Final

from esb.errors import describe, with_hint

_SERVICES: Final = {"whereabouts": "message_status", "set_aside": "body_reference", "left_behind": "load_body"}
_EXCLUSION: Final = {"claims": "exclusive_names", "alone": "single_node"}

RENAMED_MEMBERS: Final[Mapping[str, Mapping[str, str]]] = frozendict(
    AdapterMembers={"takers": "receiving_members"},
    Auth={"use": "set_token_client", "refused": "invalidate_token"},
    Component={
        **_EXCLUSION,
        "closed": "on_closed",
        "gone": "on_removed",
        "harmless": "safe_to_repeat",
        "rivals": "shadow_targets",
    },
    Context={"taken": "accepted_format", **_SERVICES},
    Contract={"found": "find_version"},
    DecisionTable={"fitting": "matching_rules"},
    Events={"taken": "confirm"},
    Fold={"over": "on_timeout", "told": "explain"},
    Incoming={"claim": "source_id"},
    PortOptions=_EXCLUSION,
    RemoteStep={"lasts": "reuse_seconds"},
    Services=_SERVICES,
    Share={"claim": "new_work_id"},
    StepMembers={"sets_aside": "stores_bodies", "tells": "explain_result", "reads": "fields_read"},
)
"""For each interface: the present name of a member by its former one."""

_BUILT_BY_PLUGINS: Final = ("Component", "Incoming", "Context")


def describe_fault(error: BaseException) -> str:
    """Describes an error in the code of a plugin, beginning with its class."""
    return f"{type(error).__name__}: {describe_with_rename(error)}"


def describe_with_rename(error: BaseException) -> str:
    """Like `describe`, with the present name if a plugin has used a former one."""
    return with_hint(describe(error), _find_hint(error))


def _find_hint(error: BaseException) -> str:
    """Returns the advice for an error of Python that a former name has caused, or "" for any other error."""
    if isinstance(error, AttributeError):
        return _find_attribute_hint(error)
    if isinstance(error, TypeError):
        return _find_argument_hint(error)
    return ""


def _find_attribute_hint(error: AttributeError) -> str:
    for names in RENAMED_MEMBERS.values():
        present = names.get(error.name or "")
        if present is not None and present in dir(error.obj):
            return f"write {present}"
    return ""


def _find_argument_hint(error: TypeError) -> str:
    """Returns the advice for a TypeError about an argument with a former name, or "".

    msgspec names an unknown argument of a constructor or of `replace` only in the text of its error.
    """
    for interface in _BUILT_BY_PLUGINS:
        for former, present in RENAMED_MEMBERS[interface].items():
            if str(error).endswith((f"Unexpected keyword argument '{former}'", f"has no field '{former}'")):
                return f"for {interface}, write {present}"
    return ""
