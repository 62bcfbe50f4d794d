"""Pairs of samples for `esb new map`. Each function has the true mapping, and makes a pair from its arguments. The
first pair is the sample. The second one shows whether the rules hold for other documents."""

from datetime import UTC, date, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import msgspec

BERLIN = ZoneInfo("Europe/Berlin")
D = Decimal
_encode = msgspec.json.Encoder(decimal_format="number").encode


def as_json(tree) -> tuple[str, str]:
    return "json", _encode(tree).decode()


def table(header: str, rows, delimiter: str = ",") -> tuple[str, str]:
    lines = [header.split(","), *rows]
    return "csv", "".join(delimiter.join(map(str, line)) + "\r\n" for line in lines)


def workbook(header: str, rows) -> tuple[str, str]:
    """The rows as JSON. The columns `due` and `born` become cells with dates."""
    return "xlsx", as_json([dict(zip(header.split(","), row, strict=True)) for row in rows])[1]


def hl7(*segments: str) -> tuple[str, str]:
    return "hl7", "\r".join(segments) + "\r"


def tags(**fields) -> str:
    return "".join(f"<{name}>{value}</{name}>" for name, value in fields.items() if value is not None)


def comma(number) -> str:
    return f"{number:,}".replace(",", "_").replace(".", ",").replace("_", ".")


def three_levels(number, day, pallets):
    source = "".join(
        f'<Pallet sscc="{sscc}">'
        + "".join(f'<Box id="{box}">' + "".join(f'<Unit ean="{ean}" n="{n}"/>' for ean, n in units) + "</Box>" for box, units in boxes)
        + "</Pallet>"
        for sscc, boxes in pallets
    )  # fmt: skip
    wanted = [
        {"code": sscc, "boxCount": len(boxes), "boxes": [
            {"label": f"{sscc}/{box}", "pieces": sum(n for _, n in units), "content": [
                {"gtin": ean, "quantity": n, "pallet": sscc} for ean, n in units]} for box, units in boxes]}
        for sscc, boxes in pallets
    ]  # fmt: skip
    document = f'<d:Despatch xmlns:d="urn:d" no="{number}"><d:Sent>{day:%m/%d/%Y}</d:Sent>{source}</d:Despatch>'
    return ("xml", document), as_json({"advice": number, "sent": f"{day}", "pallets": wanted})


def key_values(ticket, at, fields, labels):
    source = {"key": ticket, "created": f"{at:%Y-%m-%dT%H:%M:%SZ}", "labels": labels,
              "fields": [{"name": name, "value": value} for name, value in fields.items()]}  # fmt: skip
    inner = tags(
        Opened=f"{at.astimezone(BERLIN):%d.%m.%Y %H:%M}", Reporter=fields["reporter"], Site=fields["site"].upper()
    )
    wanted = f'<Case xmlns="urn:case" xmlns:m="urn:meta" m:id="{ticket}">{inner}{"".join(f"<m:Tag>{label}</m:Tag>" for label in labels)}</Case>'
    return as_json(source), ("xml", wanted)


def lab_results(patient, family, orders):
    segments = ["MSH|^~\\&|LAB|X|EHR|Y|20260317101500||ORU^R01|M1|P|2.5", f"PID|1||{patient}^^^H^MR||{family}^Ida"]
    for at, (order, results) in enumerate(orders, 1):
        segments.append(f"OBR|{at}||{order}|PANEL")
        segments += [f"OBX|{n}|NM|{code}^Test||{value}|{unit}" for n, (code, value, unit) in enumerate(results, 1)]
    wanted = [
        {"id": order, "results": [{"test": c, "value": D(v), "unit": u} for c, v, u in results]}
        for order, results in orders
    ]
    return hl7(*segments), as_json({"patient": patient, "surname": family, "orders": wanted})


def to_hl7(number, at, first, last, born, kin):
    source = {"event": number, "time": f"{at:%Y-%m-%dT%H:%M:%S}", "patient": {"first": first, "last": last, "born": f"{born}"},
              "contacts": [{"surname": name, "phone": phone} for name, phone in kin]}  # fmt: skip
    return as_json(source), hl7(
        f"MSH|^~\\&|APP||KIS||{at:%Y%m%d%H%M%S}||ADT^A08|{number}|P|2.5", f"PID|||||{last.upper()}^{first}||{born:%Y%m%d}",
        *(f"NK1|{n}|{name}|||{phone}" for n, (name, phone) in enumerate(kin, 1)),
    )  # fmt: skip


def from_workbook(rows):
    wanted = [
        {"Art. No": f"{no:06}", "net.price": f"{price:.2f}", "due": f"{due:%m/%d/%Y}", "in stock": stock == "yes"}
        for no, price, due, stock in rows
    ]
    return workbook("No,Price,due,Stock", [(no, price, f"{due}", stock) for no, price, due, stock in rows]), as_json(
        wanted
    )


def to_workbook(rows):
    source = table("PLZ,Name,Geburtstag,Umsatz", [(z, n, f"{b:%d.%m.%Y}", comma(v)) for z, n, b, v in rows], ";")
    return source, workbook("zip,name,born,revenue", [(z, n, f"{b}", v) for z, n, b, v in rows])


def filtered(shop, rows):
    source = {"shop": shop, "orders": [{"id": i, "status": s, "cents": c, "gift": g} for i, s, c, g in rows]}
    wanted = [(shop, i, f"{D(c) / 100:.2f}", "Y" if g else "N") for i, s, c, g in rows if s == "open"]
    return as_json(source), table("Shop,Order,Amount,Gift", wanted, "\t")


def sorted_stops(tour, stops):
    source = "".join(f"<Stop>{tags(Seq=seq, Town=town, Note=note)}</Stop>" for seq, town, note in stops)
    ordered = [{"town": town, **({"note": note} if note else {})} for _, town, note in sorted(stops)]
    return ("xml", f'<Tour id="{tour}"><Stops>{source}</Stops></Tour>'), as_json({"tour": tour, "stops": ordered})


def one_line(number, sold_to, ship_to, lines):
    source = {"no": number, "partners": [{"role": "soldTo", "name": sold_to}, {"role": "shipTo", "name": ship_to}],
              "lines": [{"sku": sku, "qty": qty, "price": price} for sku, qty, price in lines]}  # fmt: skip
    source["partners"].sort(key=lambda partner: partner["name"])
    items = "".join(f"<Item>{tags(Article=sku, Count=qty, Amount=qty * price)}</Item>" for sku, qty, price in lines)
    return as_json(source), ("xml", f"<Order>{tags(Number=number, Receiver=ship_to)}<Items>{items}</Items></Order>")


def rows_to_xml(rows):
    source = table("Invoice No,Customer,Currency,Item,Net", rows)
    invoices = ""
    for number in dict.fromkeys(row[0] for row in rows):
        own = [row for row in rows if row[0] == number]
        lines = "".join(
            f'<Line pos="{at * 10}">{tags(Item=row[3], Net=row[4])}</Line>' for at, row in enumerate(own, 1)
        )
        total = f'<Total ccy="{own[0][2]}">{sum(row[4] for row in own)}</Total>'
        invoices += f'<Invoice id="{number}">{tags(Customer=own[0][1])}{lines}{total}</Invoice>'
    return source, ("xml", f"<Invoices>{invoices}</Invoices>")


def people(rows):
    source = [
        {"name": f"{last}, {first}", "mail": mail, "mobile": mobile, "seen": seen}
        for last, first, mail, mobile, seen in rows
    ]
    wanted = [
        (first, last, mail.partition("@")[2], mobile or "", f"{datetime.fromtimestamp(seen, BERLIN):%Y-%m-%d %H:%M}")
        for last, first, mail, mobile, seen in rows
    ]
    return as_json(source), table("First,Last,Domain,Mobile,Last seen", wanted, ";")


def joined(products, lines):
    source = {
        "products": [{"id": i, "title": t} for i, t in products.items()],
        "lines": [{"productId": i, "qty": q} for i, q in lines],
    }
    return as_json(source), as_json({"lines": [{"title": products[i], "quantity": str(q)} for i, q in lines]})


def fixed_list(number, buyer, seller, day):
    source = f"<Deal>{tags(No=number, Buyer=buyer, Seller=seller, Day=f'{day:%d %b %Y}')}</Deal>"
    parties = f'<Party role="BY">{buyer}</Party><Party role="SE">{seller}</Party>'
    return ("xml", source), ("xml", f"<Trade>{tags(Ref=f'T-{number}', On=f'{day:%Y%m%d}')}{parties}</Trade>")


PAIRS = {
    "three levels": (
        three_levels("DN-7731", date(2026, 3, 17), [("S4471", [("B17", [("40061", 12), ("40078", 30)]), ("B18", [("40092", 7)])]), ("S4488", [("B25", [("40115", 44)])])]),
        three_levels("DN-8", date(2026, 11, 2), [("S9", [("B1", [("00815", 1)])]), ("S10", [("B2", [("7", 2), ("8", 3), ("9", 4)]), ("B3", [("6", 5)]), ("B4", [("5", 6)])])]),
    ),
    "keys and values": (
        key_values("OPS-412", datetime(2026, 7, 14, 22, 31, tzinfo=UTC), {"reporter": "Ina Vogt", "site": "Kassel", "prio": "high"}, ["power", "night"]),
        key_values("OPS-9", datetime(2026, 1, 3, 9, 5, tzinfo=UTC), {"prio": "low", "site": "Köln", "reporter": "Jo"}, ["a", "b", "c"]),
    ),
    "results of a laboratory": (
        lab_results("483920", "Okafor", [("A771", [("HB", "13.1", "g/dL"), ("WBC", "6.4", "/nL")]), ("A772", [("K", "4.15", "mmol/L")])]),
        lab_results("0007", "von Ah", [("B1", [("NA", "140", "mmol/L")]), ("B2", [("CRP", "0.5", "mg/L")]), ("B3", [("PH", "7.4", "pH"), ("X", "1", "u")])]),
    ),
    "JSON to HL7": (
        to_hl7("E7001", datetime(2026, 3, 17, 10, 15, 42), "Jana", "Okafor", date(1988, 7, 23), [("Reuter", "0561 555014"), ("Larsen", "030 4471")]),
        to_hl7("E8", datetime(2026, 8, 1, 0, 0, 1), "Jo", "von Ah", date(1961, 2, 3), [("A", "1"), ("B", "2"), ("C", "3")]),
    ),
    "from a workbook": (
        from_workbook([(4711, D("19.99"), date(2026, 3, 17), "yes"), (815, D("4.25"), date(2026, 4, 22), "no")]),
        from_workbook([(7, D("12.5"), date(2026, 1, 2), "no"), (123456, 3, date(2027, 12, 1), "yes"), (9, D("0.1"), date(2026, 5, 6), "no")]),
    ),
    "to a workbook": (
        to_workbook([("24103", "Halm Bau", date(1988, 7, 23), D("4250.50")), ("01067", "Ina Vogt", date(1995, 1, 30), D("98.25"))]),
        to_workbook([("5020", "Jo", date(1961, 2, 3), D("1234567.8"))]),
    ),
    "a filtered list": (
        filtered("north", [("A-901", "open", 1995, True), ("A-902", "closed", 4100, False), ("A-903", "open", 730, False), ("A-904", "void", 88, True)]),
        filtered("south", [("B-1", "closed", 5, True), ("B-2", "open", 100000, True)]),
    ),
    "a sorted list": (
        sorted_stops("T-771", [(3, "Kiel", None), (1, "Ulm", "ramp 4"), (4, "Bonn", None), (2, "Graz", "call first")]),
        sorted_stops("T-8", [(10, "Aue", "x"), (9, "Zug", None)]),
    ),
    "a list with one item": (
        one_line("PO-58213", "Halm Bau", "Lager Nord", [("BX-410", 1, D("19.90"))]),
        one_line("PO-7", "Zeta", "Alpha", [("A", 3, D("2.50")), ("B", 12, D("100.00"))]),
    ),
    "rows to XML": (
        rows_to_xml([("R-901", "Halm Bau", "EUR", "BX-410", D("90.00")), ("R-902", "Ina Vogt", "CHF", "FT-902", D("74.40")), ("R-901", "Halm Bau", "EUR", "KL-077", D("12.35"))]),
        rows_to_xml([("R-1", "Jo", "USD", "A", D("1.00")), ("R-2", "Jo", "USD", "B", D("2.50")), ("R-2", "Jo", "USD", "C", D("2.50"))]),
    ),
    "an array of people": (
        people([("Okafor", "Jana", "jana@north.example", "0171 55501", 1773742500), ("Reuter", "Tim", "t.reuter@example.org", None, 1784068260)]),
        people([("von Ah", "Anna Maria", "a@b.example", None, 1767225600), ("X", "Y", "y@x.example", "1", 1790000000)]),
    ),
    "two lists with a key": (
        joined({"P17": "Hex bolt", "P23": "Cable", "P31": "Grease"}, [("P31", 6), ("P17", 250)]),
        joined({"P1": "Sand", "P2": "Pin"}, [("P2", 1), ("P2", 7), ("P1", 3)]),
    ),
    "a list with a rule for each item": (
        fixed_list("58213", "Halm Bau", "Ina Vogt", date(2026, 3, 17)),
        fixed_list("7", "Jo", "Al", date(2026, 5, 2)),
    ),
}  # fmt: skip
