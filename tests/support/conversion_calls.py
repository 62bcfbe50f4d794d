"""A call of each function that converts one value. `X` stands for that value."""

from esb.expressions import Environment
from esb.expressions.library.functions import Function

FURTHER_ARGUMENTS = {
    "date": '"%d.%m.%Y"',
    "formatDate": '"%d.%m.%Y"',
    "formatNumber": '"0.00"',
    "addDays": "1",
    "addMonths": "1",
    "addWorkdays": "1",
    "daysBetween": '"2027-01-01"',
    "phone": '"DE"',
    "padLeft": '4, "0"',
    "padRight": '4, "0"',
}
CONVERTED_TYPES = {"int", "uint", "double", "decimal", "timestamp", "day", "duration"}
COUNTS = {"size", "count", "length", "indexOf", "lastIndexOf", "lists.indexOf"}


def is_conversion(function: Function) -> bool:
    is_of_one_value = function.accepts_count(1) and function.wants_scalar(0) and function.name not in COUNTS
    makes_value = function.result_type in CONVERTED_TYPES or function.name in ("bool", "iban", "math.abs", "math.sign")
    return function.name in FURTHER_ARGUMENTS or (is_of_one_value and makes_value)


CALLS = [
    f"{name}({', '.join(filter(None, ['X', FURTHER_ARGUMENTS.get(name)]))})"
    for name, function in Environment().functions.items()
    if is_conversion(function)
]
