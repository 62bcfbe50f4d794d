"""The processor time of `esb new map` for samples of 0.5 and 5 MB.

Bar: the time for each byte of the large sample is at most twice that of the small one. Ends with 1 when it is more.
"""

import json
import sys
import time
from collections.abc import Callable

from esb.features.new_map.suggestion import SampleDocument, suggest_maps
from esb.plugin.registry import load_plugins

SIZES = (500_000, 5_000_000)
BAR = 2.0

Pair = tuple[SampleDocument, SampleDocument]


def order(lines: int) -> Pair:
    """One XML order with many lines, as JSON."""
    rows = [(at, f"BX-{at * 7919}", at % 97 + 2, at * 37 % 9000 + 100, at % 28 + 1) for at in range(1, lines + 1)]
    source = "".join(
        f"<Line><Pos>{at}</Pos><Sku>{sku}</Sku><Text>Article {sku}</Text><Qty>{qty}</Qty>"
        f"<Price>{cents / 100:.2f}</Price><Due>{day:02}.03.2026</Due></Line>"
        for at, sku, qty, cents, day in rows
    )
    wanted = [
        {"no": at, "sku": sku, "net": qty * cents / 100, "due": f"2026-03-{day:02}", "plant": "P1"}
        for at, sku, qty, cents, day in rows
    ]
    result = {"id": "PO-4711", "lines": wanted, "total": sum(row[2] * row[3] for row in rows) / 100}
    document = f'<Order no="PO-4711">{source}</Order>'
    return SampleDocument(document.encode(), "xml"), SampleDocument(json.dumps(result).encode(), "json")


def groups(orders: int) -> Pair:
    """The rows of many orders in CSV, as nested JSON."""
    source, wanted = ["order,customer,sku,text,quantity\n"], []
    for at in range(orders):
        lines = [{"sku": f"BX-{at * 7 + line}", "quantity": at % 89 + line} for line in range(at % 4 + 1)]
        source += [f"A-{at},Customer {at % 500},{one['sku']},Hexagon bolt M8,{one['quantity']}\n" for one in lines]
        wanted.append({"order": f"A-{at}", "customer": f"Customer {at % 500}", "lines": lines})
    return SampleDocument("".join(source).encode(), "csv"), SampleDocument(json.dumps(wanted).encode(), "json")


def measure(make_pair: Callable[[int], Pair], size: int) -> tuple[int, float]:
    """The bytes of a sample of about this size, and the seconds for its maps."""
    pair = make_pair(size * 1000 // len(make_pair(1000)[0].content))
    registry, start = load_plugins(), time.process_time()
    suggestion = suggest_maps("bench", [pair], registry)
    if any(mark.kind == "GAP" for mark in suggestion.marks):
        raise SystemExit(suggestion.maps)
    return len(pair[0].content), time.process_time() - start


def main() -> int:
    ratios = []
    for make_pair in (order, groups):
        small, large = (measure(make_pair, size) for size in SIZES)
        ratios.append(large[1] / large[0] / (small[1] / small[0]))
        times = ", ".join(f"{size / 1e6:.1f} MB in {seconds:.1f} s" for size, seconds in (small, large))
        print(f"{make_pair.__name__}: {times}; the time for each byte grows {ratios[-1]:.2f} times", flush=True)
    return int(max(ratios) > BAR)


if __name__ == "__main__":
    sys.exit(main())
