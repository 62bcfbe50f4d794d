"""Expressions, tables and writers for the order of spelt_orders.py: a call of each function, and each loop."""

from itertools import islice, product

from esb.expressions import Environment
from esb.plugin.registry import load_plugins

ROW = "body.rows[0]"


def fields(*names):
    return [f"{ROW}.{name}" for name in names]


NUMBERS = [*fields("price", "qty", "limit"), "100", "19.5", f"decimal({ROW}.limit)"]
TEXTS = [*fields("name", "code", "zip"), '"DE"', '"1"']
TIMES = [*fields("day", "time"), "today", "now", 'timestamp("2026-10-21T00:00:00Z")']
NOTE = f"{ROW}.note"


def column(name):
    return f"body.rows.map(r, r.{name})"


LISTS = [column("price"), column("plant"), column("day"), column("name"), f"[{ROW}.price, {NOTE}]"]
MAPS = [f'{{"a": {ROW}.price, "b": {ROW}.name}}']
ARGUMENTS = {
    "string": TEXTS[:3], "int": [f"{ROW}.qty"], "decimal": NUMBERS[:2], "list": LISTS, "map": MAPS, "timestamp": TIMES[:2],
    "bool": [f"{ROW}.rush"], "optional_type": [f"{ROW}.?price", f"{ROW}.?note"], "dyn": [f"{ROW}.price", f"{ROW}.name"],
}  # fmt: skip
"""The fields that a function gets for each type that it declares."""
CALLS = {
    "bool": [f"{ROW}.rush"],
    "int": [f"{ROW}.qty"],
    "uint": [f"{ROW}.qty"],
    "duration": [f"{ROW}.qty"],
    "string": [f"{ROW}.zip", f"{ROW}.code", f"timestamp({ROW}.time)", f"round({ROW}.price, 2)", NOTE],
    "timestamp": TIMES[:2],
    "type": [f"decimal({ROW}.price)"],
    "length": [f"{ROW}.name", f"{ROW}.zip"],
    "size": ["body.rows.map(r, r.name)", f"{ROW}.name", f"{ROW}.zip"],
    "reverse": [column("price"), f"string({ROW}.zip)"],
    "join": [f'{column("zip")}, "-"'],
    "min": LISTS,
    "max": LISTS,
    "format": [f'"%.2f %d %s%s", [{ROW}.price, {ROW}.qty, {ROW}.name, {NOTE}]'],
    "formatNumber": [f'{ROW}.price, "#,##0.00", ".", "_"'],
    "date": [f'{ROW}.day, "%Y-%m-%d"', f'{ROW}.time, "%Y-%m-%dT%H:%M:%S%z"'],
    "formatDate": [f'{time}, "%d.%m.%Y %H:%M"' for time in TIMES[:2]],
    "translate": [
        f'{ROW}.plant, {{"100": "Ulm", "200": "Aue"}}',
        f'{ROW}.code, {{"7": "no", "100": "no"}}, "other"',
        f'{NOTE}, {{"a": 1}}, "other"',
    ],
    "phone": [f'"030 " + {ROW}.zip, "DE"'],
    "iban": [f'"DE89370400440532013000" + default({NOTE}, "")'],
    "unhex": [f"hex({ROW}.zip)"],
    "base64.decode": [f"base64.encode({ROW}.zip)"],
    "isBlank": [NOTE, f"{ROW}.qty"],
    "optional.none": [""],
    "optional.ofNonZeroValue": [NOTE, f"{ROW}.price"],
    "optional.unwrap": [f"[{ROW}.?price, {ROW}.?note]"],
    "slice": [f"{column('price')}, 0, min([{ROW}.qty, 1])"],
    "lists.indexOf": [f"{column('plant')}, {ROW}.plant"],
    "parseJson": [f"toJson({ROW}.name)"],
    "toJson": [f"round({ROW}.price, 2)"],
    "parseXml": [f'"<a>" + {ROW}.zip + "</a>"'],
    "toXml": [f'{{"a": {ROW}.zip}}'],
    "formatHl7Time": [f"timestamp({ROW}.time)"],
    "hl7Field": [f"string({ROW}.zip)"],
}
"""The arguments of the functions for which their declared types do not say enough."""
OF_ONE_FORMAT = ("edi", "hl7", "xpath")
"""These read the paths or the times of their own format, and have its tests."""
FUNCTIONS = Environment(load_plugins().functions).functions


def calls_of(function):
    if function.name in CALLS:
        return CALLS[function.name]
    if function.has_key:
        return [
            f"body.rows, r, {key}" for key in ("r.price", "r.plant", "r.day", "r.time", "r.note", "[r.plant, r.qty]")
        ]
    count = len(function.argument_types) if function.min_arguments < 0 else max(function.min_arguments, 1)
    choices = [arguments_for(function, function.accepted_types(place)) for place in range(count)]
    return [", ".join(arguments) for arguments in islice(product(*choices), 30)]


def arguments_for(function, accepted):
    """A function that makes a text of its argument gets codes, since an amount keeps its digits in a text."""
    if "timestamp" in accepted and "day" in accepted and "bytes" not in accepted:
        return ARGUMENTS["timestamp"]
    is_of_texts = "string" in accepted and (function.result_type == "string" or "decimal" not in accepted)
    kinds = ["string"] if is_of_texts else [kind for kind in ARGUMENTS if kind in accepted - {"string"}]
    kinds = ["int"] if "uint" not in accepted and "decimal" in accepted else kinds
    return [argument for kind in kinds for argument in ARGUMENTS[kind]] + ([NOTE] if "dyn" not in accepted else [])


LOOPS = {
    "optMap": f"{ROW}.?price.optMap(p, p * 2)",
    "optFlatMap": f"{ROW}.?price.optFlatMap(p, {ROW}.?note)",
    "map": "body.rows.map(r, r.price * r.qty)",
    "transformList": "body.rows.transformList(i, r, [i, r.price])",
    "transformMap": f"{MAPS[0]}.transformMap(k, v, v == 100)",
    "transformMapEntry": "body.rows.transformMapEntry(i, r, {r.day: r.price})",
    "reduce": "body.rows.reduce(sum, r, 0, sum + r.price)",
    "accumulate": "body.rows.accumulate(sum, r, 0, sum + r.price)",
    "filter": "body.rows.filter(r, r.price > r.limit || has(r.note)).map(r, r.day)",
}


FILES = {
    "plants.csv": "code,town\n100,Ulm\n200,Aue\n",
    "terms.csv": "price,day,note,plant,terms\n> 500,,,,large\n,<= 2026-10-20,,100,early\n,,<= 2026-12-31,,never\n,,,,usual\n",
    "routing.csv": "key,to\n100,out\n200,other\n300,other\n",
}
TABLES = f"""
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "town"
[decision.terms]
csv = "terms.csv"
when = {{ price = '{ROW}.price', day = '{ROW}.day', note = '{NOTE}', plant = '{ROW}.plant' }}
[target.out]
memory = "out"
order_by = "{{local.plant}}"
[target.other]
memory = "other"
[map.order]
town = 'lookup("plants", {ROW}.plant)'
terms = 'local.terms.terms'
lines = {{ each = 'body.rows', map = "line" }}
[map.line]
net = 'round(item.price * item.qty * 100 / 119, 2)'
credit = 'round(-item.price * 0, 2)'
over = 'item.price > item.limit'
due = 'addDays(item.day, 14)'
shipped = 'plainDate(item.time)'
time = 'timestamp(item.time)'
zip = 'padLeft(item.zip, 6, "0")'
note = 'default(item.note, "none")'
"""
BEFORE = f"""{{ set = {{ "local.plant" = '{ROW}.plant' }} }}, {{ decide = "terms", into = "local.terms" }}"""
AS_ROWS = """{ map = "order" }, { set = { body = 'body.lines' } }"""
WRITES = {
    "json": '{ map = "order" }, { write = "json" }',
    "yaml": '{ map = "order" }, { write = "yaml" }',
    "msgpack": '{ map = "order" }, { write = "msgpack" }',
    "xml": '{ map = "order" }, { write = "xml", root = "Order" }',
    "jsonl": f'{AS_ROWS}, {{ write = "jsonl" }}',
    "csv": f'{AS_ROWS}, {{ write = "csv", delimiter = ";", decimal = ",", columns = ["net", "credit", "over", "due", "shipped", "time", "zip", "note"] }}',
    "xlsx": f'{AS_ROWS}, {{ write = "xlsx", columns = ["net", "credit", "over", "due", "shipped", "time", "zip", "note"] }}, {{ read = "xlsx" }}, {{ write = "json" }}',
    "form": """{ map = "order" }, { set = { body = 'body.lines[0]' } }, { write = "form" }""",
    "template": """{ map = "order" }, { template = "text", text = '{body.town}{each body.lines} {item.net} {item.due} {item.time}{end}' }""",
}
