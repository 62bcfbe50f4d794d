"""The remedies that follow from the code of a component's failure. Pure.

A plugin reports a failure as a code and a text, and the text may quote a partner. So only the code makes a button.
"""

from typing import Final

from esb.remedies import ACCEPT_FOLDER, ACCEPT_ROWS, RESET_SOURCE, Remedy, change_setting

DOUBTED_POSITION_CODES: Final = frozenset({"D544", "D552"})
_UNKNOWN_HOST_KEY: Final = "D474"
_LOST_SHARE: Final = "D475"
_VANISHED_ROWS: Final = "S691"
_UNFIT_SETTING_CODES: Final = frozenset({"D413", "D440", "D446", "D488", "D541"})
"""The other side responds, but not as the settings expect. The text of the failure says which one may help."""


def list_code_remedies(component: str, code: str, position_key: str = "") -> list[Remedy]:
    """Returns the remedies for a component with its present name, such as `target.erp`.

    `position_key` is the value that a reset of a source must give.
    """
    kind, _, name = component.partition(".")
    owner = name.partition(".")[0]
    if code in DOUBTED_POSITION_CODES and position_key:
        return [RESET_SOURCE.of(name=name, key=position_key)]
    if code == _LOST_SHARE and kind in ACCEPT_FOLDER:
        return [ACCEPT_FOLDER[kind].of(name=owner)]
    if code == _VANISHED_ROWS and kind == "lookup":
        return [ACCEPT_ROWS.of(name=name)]
    section = (kind, owner, "from") if kind == "route" else (kind, owner)
    if code == _UNKNOWN_HOST_KEY:
        return [change_setting("Change the host key", *section, "host_key")]
    if code in _UNFIT_SETTING_CODES and kind in ("route", "target", "connection", "lookup"):
        return [{**change_setting("Open its settings", *section), "command": ""}]
    return []
