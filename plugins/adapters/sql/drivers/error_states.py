"""Finds the SQLSTATE that tells the cause of a database's error. Pure functions.

A database gives one general state to faults of a row and to faults of its own. The number of the error tells them
apart.
"""

from collections.abc import Mapping
from typing import Final

from esb_plugins.adapters.sql.database import LOCKED, UNREADABLE_STRING

_BAD_ROW: Final = "22000"
_NO_RIGHT: Final = "42501"
_BUSY_OR_FULL: Final = "53000"
_NO_CONNECTION: Final = "08000"
_INTERRUPTED: Final = "57014"
_RAISED: Final = "45000"
_ASKS_FOR_RETRY: Final = ("08", "40", "53", "55006", LOCKED, "57", "58")
"""States with which the code of a user reports a lost connection, a conflict, a lock or a lack of resources."""

_OF_SQL_SERVER: Final[Mapping[int, str]] = {
    **dict.fromkeys((244, 245, 248, 289, 294, 6522, 8115, 9803), _BAD_ROW),  # no conversion
    **dict.fromkeys((235, 241, 242, 293, 295, 8114, 8169), UNREADABLE_STRING),
    **dict.fromkeys((511, 1946, 2628, 7119, 8152), _BAD_ROW),  # a row, an index entry or a value is too large
    **dict.fromkeys((512, 536, 537, 550, 3623, 8672), _BAD_ROW),  # a function, a subquery or a view refuses it
    **dict.fromkeys((*range(9400, 9468), 13609), _BAD_ROW),  # wrong XML or JSON
    **dict.fromkeys((266, 3609, 3616, 3902, 3903, 3930, 3931, 3998, 6401), _BAD_ROW),  # a rollback in a procedure
    **dict.fromkeys((229, 230, 262, 297, 300), _NO_RIGHT),
    **dict.fromkeys((701, 1101, 1105, 1204, 3906, 3960, 9002, 40197, 40501, 40613), _BUSY_OR_FULL),
    1222: LOCKED,
}
_RAISED_IN_SQL_SERVER: Final = range(50_000, 2**31)
"""The numbers of RAISERROR and THROW."""

_OF_ORACLE: Final[Mapping[int, str]] = {
    **dict.fromkeys((1, 1400, 1402, 1407, 2091, 2290, 2291, 2292, 28115), _BAD_ROW),  # a constraint or a policy
    **dict.fromkeys((1401, 1426, 1438, 1461, 1489, 12899), _BAD_ROW),  # a value is too large
    **dict.fromkeys((1465, 1722, 1830, *range(1839, 1866), 1878), UNREADABLE_STRING),
    **dict.fromkeys((31011, 40441), _BAD_ROW),  # wrong XML or JSON
    **dict.fromkeys((1403, 1422, 1427, 1428, 1476, 6502, 6510, 6592, 30926), _BAD_ROW),  # a procedure fails for it
    **dict.fromkeys((14300, 14400, 14402), _BAD_ROW),  # no partition for the value
    1031: _NO_RIGHT,
    **dict.fromkeys((60, 1555, 4061, 4068, 8177, 16000), _BUSY_OR_FULL),
    **dict.fromkeys((54, 30006), LOCKED),
    **dict.fromkeys((1536, 1652, 1653, 1654, 1688, 1691, 4031, 30036), _BUSY_OR_FULL),
    **dict.fromkeys((28, 1012, 1089, 2396, 3113, 3114, 3135), _NO_CONNECTION),
}
_RAISED_IN_ORACLE: Final = range(20_000, 21_000)
"""The numbers of RAISE_APPLICATION_ERROR."""

_OF_MARIADB: Final[Mapping[int, str]] = {
    **dict.fromkeys((1364, 1366, 1906, 3819), _BAD_ROW),  # a missing, wrong or unwanted value
    **dict.fromkeys((1118, 1301), _BAD_ROW),  # a row or a result is too large
    **dict.fromkeys((1172, 1300, 1369, 1411, 1423, 1525, 1918, 1977, 3854, 3988), _BAD_ROW),
    **dict.fromkeys((1526, 1748), _BAD_ROW),  # no partition for the value
    **dict.fromkeys(range(4037, 4045), _BAD_ROW),  # wrong JSON
    **dict.fromkeys((1044, 1142, 1143, 1370), _NO_RIGHT),
    **dict.fromkeys((1021, 1030, 1041, 1114, 1180, 1197, 1206, 1290, 1412, 1615, 1836), _BUSY_OR_FULL),
    1205: LOCKED,
    1317: _INTERRUPTED,
    1927: _NO_CONNECTION,  # an administrator has ended it
    1969: _INTERRUPTED,  # max_statement_time
}
_MIXED_COLLATIONS: Final = (1267, 1270)
_SIGNAL: Final = 1644


def raised_state(state: str) -> str:
    """Returns the state for an error that a procedure or a trigger has raised itself.

    Its author chooses any state, so the error is about the row unless that state asks for another try.
    """
    return state if state.startswith(_ASKS_FOR_RETRY) else _RAISED


def sql_server_state(number: int, state: str, message: str) -> str:
    return _RAISED if number in _RAISED_IN_SQL_SERVER else _OF_SQL_SERVER.get(number, state)


def oracle_state(number: int, state: str, message: str) -> str:
    return _RAISED if number in _RAISED_IN_ORACLE else _OF_ORACLE.get(number, state)


def mariadb_state(number: int, state: str, message: str) -> str:
    if number == _SIGNAL:
        return raised_state(state)
    has_foreign_letter = number in _MIXED_COLLATIONS and "COERCIBLE" in message
    return _BAD_ROW if has_foreign_letter else _OF_MARIADB.get(number, state)
