"""The jobs by the names of their pages. Most have one of three repairs: `edited`, `resent` or `refused`."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from support.jobs import partners
from support.jobs.actions import (
    Send,
    apply,
    as_ebcdic,
    as_zip,
    command,
    compare_by,
    discard_all,
    edit_and_release,
    release_all,
    return_rejected_rows,
    sql,
    wait_for_file,
    wait_for_incident,
    write,
)
from support.jobs.partners import UNKNOWN, hl7_receiver, mail_server, receiver, soap_service
from support.jobs.samples import Sample, file, given, literal
from support.jobs.site import Action, Job

Change = tuple[str, str]


def _second(first: Send, *changes: Change | None) -> Send:
    sample = first.sample
    for change in filter(None, changes):
        sample = sample.but(*change)
    return replace(first, sample=sample, stem="tuesday")


def edited(first: Send, new: Change | None, fault: Change, also: Sequence[Action] = (), **more: Any) -> Job:
    """`new` makes a second message of the first one, and `fault` spoils it. An operator edits and releases it. `also`
    sends more good data."""
    right, wrong = fault
    return Job(good=[first, *also], bad=[_second(first, new, fault)], repair=[edit_and_release(wrong, right)], **more)


def resent(first: Send, new: Change | None, fault: Change, **more: Any) -> Job:
    """The sender corrects the second file, and sends it again."""
    return Job(good=[first], bad=[_second(first, new, fault)], repair=[_second(first, new)], **more)


def refused(first: Send, new: Change | None, fault: Change, **more: Any) -> Job:
    """The sender gets an error for the second message, and sends the correction."""
    bad = replace(_second(first, new, fault), is_refused=True)
    return Job(good=[first], bad=[bad], repair=[_second(first, new)], refuses_sender=True, **more)


def looked_up(route: str, call: str, **more: Any) -> Job:
    """The caller asks for an unknown article, and then for A1 again."""
    good = Send(route, literal(""), call=call)
    bad = replace(good, call=call.replace("A1", UNKNOWN), is_refused=True)
    return Job(good=[good], bad=[bad], repair=[good], refuses_sender=True, **more)


def _tuesday(route: str, sample: Sample) -> Send:
    return Send(route, sample, stem="tuesday")


NEXT_ORDER = ("4711", "4712")
NEXT_CONTROL_ID = ("|41|", "|51|")
CUT_JSON = ("}", "")
UNKNOWN_PATIENT = ("DOE^JANE", UNKNOWN)
EHR = [hl7_receiver("ehr")]
FHIR = [receiver(8090)]
EXPORT = command("sources", "run", "stock")

FILES = {
    # Only the sender knows the missing payment, and esb cannot know that the next file stands for the held one.
    "bank-file-control-totals": Job(
        good=[Send("payments", file("monday.csv"))],
        bad=[_tuesday("payments", file("tuesday.csv"))],
        repair=[
            _tuesday("payments", file("tuesday.csv").but("TOTAL", "AT611904300234573201;20.00;P-4\nTOTAL")),
            discard_all,
        ],
        delivered=(2, 4),
    ),
    "cobol-file-to-csv": Job(
        good=[Send("bookings", file("night.txt"), encode=as_ebcdic)],
        bad=[Send("bookings", file("night.txt").but("990", "9?0"), stem="tuesday", encode=as_ebcdic)],
        repair=[edit_and_release("?", "8", "cp037")],
    ),
    "csv-folder-to-http": resent(
        Send("rows", file("corrected.csv")), ("471", "481"), ("15.00", "many"), setup=[receiver(9001)], delivered=(3, 6)
    ),
    "file-to-file-json": edited(Send("files", file("order.xml")), NEXT_ORDER, ("</Order>", "</Other>")),
    "host-export-to-json": edited(
        Send("stock", file("stock.txt").but("000x0", "00070")), ("-", "/"), ("00070", "000x0"), delivered=(3, 6)
    ),
    "legacy-program": edited(Send("orders", file("orders.txt")), ("471", "481"), ("4812", '"4812'), delivered=(2, 4)),
    "old-to-new-system": edited(
        Send("customers", file("customers.csv")), ("Wien", "Rom"), ("C9,Linz", "C9,Linz,AT"), delivered=(9, 18)
    ),
    "prices-from-a-list": Job(
        good=[Send("orders", file("1.json"))],
        bad=[_tuesday("orders", file("2.json"))],
        repair=[
            write("lookups/prices.csv", file("lookups/prices.csv").but("B-2", "C-3,Nut,0.40\nB-2")),
            apply,
            release_all,
        ],
    ),
    "rows-to-nested-and-back": edited(
        Send("nest", file("rows.csv")),
        ("7,ACME", "9,ACME"),
        ("8,Globex", ",Globex"),
        also=[
            Send("flatten", literal('[{"number": "7", "customer": "ACME", "lines": [{"sku": "A1", "quantity": 2}]}]'))
        ],
        delivered=(2, 3),
    ),
    "xml-or-json-in-a-field": edited(Send("events", file("event.json")), NEXT_ORDER, ("</Order>", "</Other>")),
    "zip-to-rolling-csv": Job(
        good=[Send("orders", file(f"{stem}.json"), stem=stem, encode=as_zip) for stem in "12"],
        bad=[Send("orders", file("3.json"), encode=lambda text: as_zip(text)[:60])],
        repair=[Send("orders", file("3.json"), encode=as_zip)],
        delivered=(2, 3),
    ),
}

CLINIC = """CREATE TABLE patient (mrn TEXT, name TEXT);
    CREATE TABLE allergy (mrn TEXT, substance TEXT);
    CREATE TABLE lab_order (number INTEGER PRIMARY KEY, mrn TEXT, test TEXT);
    CREATE TABLE deliveries (id VARCHAR(200) PRIMARY KEY, response TEXT);
    INSERT INTO patient VALUES ('4711', 'Doe')"""
VALID_ORDERS = file("orders.csv").but("5.000,00", "500,00").but("31.02.", "28.02.")

DATABASES = {
    "csv-to-database-and-api": Job(
        setup=[
            sql("orders.db", "CREATE TABLE orders (number TEXT PRIMARY KEY, amount NUMERIC, day TEXT)"),
            receiver(9001),
            partners.alert_channel,
        ],
        good=[Send("orders", VALID_ORDERS.but("A-", "B-"))],
        bad=[_tuesday("orders", file("orders.csv")), wait_for_incident],
        repair=[_tuesday("orders", VALID_ORDERS)],
        delivered=(8, 16),
    ),
    "debezium-to-a-table": Job(
        servers=["kafka"],
        setup=[sql("copy.db", file("copy.sql")), partners.depot],
        good=[partners.change_parcels],
        bad=[partners.insert_parcel_with_colour],
        repair=[sql("copy.db", "ALTER TABLE parcels ADD colour TEXT"), release_all],
        delivered=(7, 8),
    ),
    "export-a-query": Job(
        setup=[sql("shop.db", file("stock.sql"))],
        good=[EXPORT],
        bad=[sql("shop.db", "INSERT INTO stock VALUES ('5 \N{GREEK CAPITAL LETTER OMEGA}', 1, 0.5)"), EXPORT],
        repair=[sql("shop.db", "UPDATE stock SET sku = '5 Ohm' WHERE quantity = 1")],
    ),
    "head-and-lines": Job(
        setup=[sql("shop.db", file("tables.sql"))],
        good=[Send("orders", file("good.json"))],
        bad=[_tuesday("orders", file("wrong.json"))],
        repair=[_tuesday("orders", file("wrong.json").but(": 0", ": 3"))],
    ),
    "keep-a-table-equal": resent(
        Send("prices", file("prices.csv").but("free", "3.00")),
        ("12.50", "13.50"),
        ("3.00", "free"),
        setup=[sql("shop.db", "CREATE TABLE prices (sku TEXT PRIMARY KEY, price NUMERIC)")],
        delivered=(3, 8),
    ),
    "large-csv-to-database": Job(
        setup=[
            sql(
                "sales.db",
                "CREATE TABLE sales (receipt TEXT, amount NUMERIC CHECK (amount >= 0), delivery_id TEXT UNIQUE)",
            )
        ],
        good=[Send("sales", file("sales.csv").but("free", "3.00").but("-4.00", "4.00").but("R-", "Q-"))],
        bad=[_tuesday("sales", file("sales.csv"))],
        repair=[return_rejected_rows(("free", "3.00"), ("-4.00", "4.00"))],
        delivered=(4, 8),
    ),
    "look-something-up": looked_up(
        "prices",
        "GET /prices/A1?currency=EUR",
        setup=[
            sql(
                "prices.db", "CREATE TABLE prices (sku, currency, price); INSERT INTO prices VALUES ('A1', 'EUR', 12.5)"
            )
        ],
        delivered=(1, 3),
    ),
    "query-for-each-message": Job(
        setup=[sql("clinic.db", CLINIC)],
        good=[Send("orders", given())],
        bad=[Send("orders", given().but("4711", "4712"))],
        repair=[sql("clinic.db", "INSERT INTO patient VALUES ('4712', 'Roe')"), release_all],
        counted=["lab"],
    ),
    "replace-a-table": resent(
        Send("sales", file("sales.csv").but("many", "5")),
        ("03-01", "03-02"),
        (",5", ",many"),
        setup=[sql("sales.db", "CREATE TABLE sales (day TEXT, sku TEXT, pieces INTEGER)")],
    ),
}

APIS = {
    "api-page-by-page": Job(
        setup=[partners.paged_shop],
        good=[partners.add_to_shop(*({"id": day, "updated": f"2026-03-{day}"} for day in (17, 18, 19)))],
        bad=[partners.add_to_shop({"number": 20, "updated": "2026-03-20"})],
        repair=[edit_and_release("number", "id")],
        delivered=(3, 4),
    ),
    # The holidays move to the past, so that the warehouse is open on the day of the test.
    "closed-on-holidays": refused(
        Send("orders", file("order.json")),
        NEXT_ORDER,
        CUT_JSON,
        setup=[write("lookups/holidays.txt", file("lookups/holidays.txt").but("202", "201"))],
    ),
    "compare-two-data-sets": edited(
        Send("compare", given()),
        ('"A"', '"D"'),
        ("2}]", "2]"),
        setup=[receiver(9001, b'[{"sku": "B", "price": 3}]')],
        counted=["report"],
    ),
    "crm-pages-and-upsert": Job(
        setup=[partners.crm, write("secrets/crm", literal("the consumer secret"))],
        good=[Send("leads", file("leads.csv").but(",,", ",Roe,").but("L-", "K-"))],
        bad=[_tuesday("leads", file("leads.csv"))],
        repair=[edit_and_release('"LastName":""', '"LastName":"Roe"')],
        delivered=(6, 9),
    ),
    "e-invoice": refused(
        Send("invoices", file("invoice.xml")),
        ("R-1001", "R-1002"),
        ("119.00</cbc:Pay", "191.00</cbc:Pay"),
        setup=[partners.ubl_schemas],
    ),
    "expire-and-order": edited(
        Send("commands", file("start.json")), ("start", "stop"), ("stop", UNKNOWN), setup=[receiver(9006)]
    ),
    "failover-pair": edited(
        Send("orders", file("order.json")), NEXT_ORDER, ("4712", f'"{UNKNOWN}"'), setup=[receiver(9001), receiver(9002)]
    ),
    "find-or-create": edited(
        Send("orders", file("order.json")),
        ("-", "-1"),
        ("Ada", UNKNOWN),
        setup=[partners.customer_api],
        counted=["orders"],
    ),
    "http-request-reply": refused(Send("stock", file("ask.json")), ("A1", "B2"), CUT_JSON, setup=[receiver(9003)]),
    "letter-from-a-template": edited(
        Send("confirmations", given()), ("7", "8"), ('"name"', '"nom"'), setup=[mail_server(9025)]
    ),
    "lines-to-one-order": Job(
        good=[Send("lines", file("1.json")), Send("lines", file("2.json"))],
        bad=[
            Send("lines", file("1.json").but('"A"', '"B"')),
            Send("lines", file("2.json").but('"order": "A"', '"number": "B"')),
        ],
        repair=[edit_and_release("number", "order")],
    ),
    "logs-to-opensearch": edited(
        Send("events", file("events.json").but('"unknown"', "7")),
        ("A-", "B-"),
        ("7", '"unknown"'),
        setup=[partners.log_platform],
        delivered=(3, 6),
    ),
    "look-up-by-soap": looked_up(
        "stock",
        "GET /stock/A1?plant=Linz",
        setup=[soap_service('<Stock xmlns="urn:stock"><Left>7</Left></Stock>', "UnknownSku")],
        delivered=(1, 3),
    ),
    "mended-and-released": edited(
        Send("orders", file("order.json").but("Germany", "DE")), NEXT_ORDER, ("DE", "Germany")
    ),
    "nightly-timer": edited(Send("nightly", file("now.json")), None, ("{}", f'"{UNKNOWN}"'), setup=[receiver(9005)]),
    "order-to-cash": edited(
        Send("xml_orders", given(0)),
        ("A-1", "A-3"),
        ("BOLT", "GEAR"),
        also=[
            wait_for_file("out/A-1-paid.json"),
            Send("csv_orders", given(1)),
            wait_for_file("out/A-2-paid.json"),
            Send("prices", given(5), call="POST /prices"),
            Send("stock", given(6), call="POST /stock"),
            Send("report", given(7)),
        ],
        setup=[partners.erp_and_gateway, mail_server(2525), sql("shop.db", file("shop.sql"))],
        counted=["receipts", "logs", "shop_prices", "shop_stock", "mail"],
        delivered=(11, 15),
    ),
    "partner-keys-and-dedupe": refused(
        Send("orders", file("order.json"), has_idempotency_key=True),
        NEXT_ORDER,
        CUT_JSON,
        setup=[partners.partner_with_key],
    ),
    "pass-a-request-on": looked_up("old", "PUT /old/articles/A1", setup=[receiver(9003)], delivered=(1, 3)),
    "sap-odata": edited(
        Send("orders", file("first.json")), ("A-1", "A-2"), ("customer", "client"), setup=[partners.sap_gateway]
    ),
    "soap-call-a-service": edited(
        Send("admissions", given()),
        ("7~8", "9"),
        ("DOE", UNKNOWN),
        setup=[soap_service('<Admitted xmlns="urn:registry"><Ok>true</Ok><Case>C1</Case></Admitted>', "UnknownName")],
        delivered=(2, 4),
    ),
    "soap-one-more-element": refused(
        Send("results", file("request.xml"), call="POST /lab"), (">a<", ">b<"), ("</Ward>", "")
    ),
    "store-the-partners-id": Job(
        setup=[
            receiver(9001, {"parcel": {"number": "1Z99"}}),
            sql("shop.db", "CREATE TABLE tracking (order_no TEXT PRIMARY KEY, number TEXT)"),
        ],
        good=[Send("shipments", given())],
        bad=[Send("shipments", given().but("A-1", "A-2").but("Doe", UNKNOWN), is_refused=True)],
        repair=[edit_and_release(UNKNOWN, "Roe")],
        delivered=(2, 4),
    ),
    "two-systems-one-down": edited(
        Send("customers", file("customer.json")),
        ("ACME", "Globex"),
        ("Globex", UNKNOWN),
        setup=[receiver(9004)],
        delivered=(2, 4),
    ),
    "xml-order-to-json": edited(
        Send("orders", file("order.xml")), NEXT_ORDER, ("4.50", "free"), setup=[receiver(9001)]
    ),
    "xml-orders-by-content": edited(
        Send("orders", file("big.xml")),
        ('"1"', '"4"'),
        ("25000.00", "much"),
        also=[Send("orders", file("small.xml")), Send("orders", file("closed.xml"))],
        setup=[receiver(9001), receiver(9002)],
        delivered=(3, 5),
    ),
}


def _answer_997(number: int) -> Sample:
    """The partner's refusal of the group with this number."""
    return file("refusal.x12").but("AK1*IN*1", f"AK1*IN*{number}").but("78", f"8{number}")


def _accepted_invoice(number: int) -> list[Action]:
    answer = _answer_997(number).but("AK3*TDS*3**3~\nAK5*R*5~\nAK9*R*1*1*0~\nSE*7", "AK5*A~\nAK9*A*1*1*1~\nSE*6")
    return [Send("outbox", file("invoice.x12").but("INV1", f"INV{number}")), Send("inbox", answer)]


EDI = {
    "edi-837-claims": edited(Send("claims", given()), ("000000007", "000000008"), ("SE*20", "SE*19")),
    "edi-837-from-a-map": edited(Send("claims", given()), ("C1", "C2"), ("15.5", '"free"')),
    "edi-856-from-json": edited(Send("shipments", given()), ("7001", "7002"), ("2026-03-01", "2026-02-31")),
    "edi-997-and-999": Job(
        good=[*_accepted_invoice(1), Send("inbox", given())],
        bad=[Send("outbox", file("invoice.x12").but("INV1", "INV3")), Send("inbox", _answer_997(3))],
        repair=[command("acks", "close", "--target", "shop", "--reason", "sent again"), *_accepted_invoice(4)],
        counted=["shop"],
        delivered=(2, 4),
    ),
    "edi-change-one-element": edited(
        Send("orders", given()),
        ("SA*PO1", "SA*PO2"),
        ("N1*ST", "N1*SF"),
        also=[Send("orders", given().but("PO1*2*0", "PO1*2*1").but("CTT*2*6", "CTT*2*7"), stem="nothing-to-remove")],
        delivered=(2, 3),
    ),
    "edi-control-numbers": edited(Send("shipments", file("shipment.json")), ("S1", "S2"), ("id", "number")),
    "edi-totals": edited(Send("invoices", given()), ("88", "89"), ("19.99", '"free"'), delivered=(2, 4)),
}

RESULTS = "SELECT patient, taken, code, value, unit FROM report LEFT JOIN result ON result.report = report.id"

HL7 = {
    "hl7-add-a-segment": edited(Send("results", given()), NEXT_CONTROL_ID, UNKNOWN_PATIENT, setup=EHR),
    "hl7-drop-an-order": edited(
        Send("results", given()),
        NEXT_CONTROL_ID,
        UNKNOWN_PATIENT,
        also=[Send("results", given().but("|41|", "|42|").but("BLOOD", "URINE"))],
        setup=EHR,
        delivered=(2, 3),
    ),
    "hl7-drop-segments": edited(Send("admissions", given()), ("A01|4", "A01|5"), ("MSH|", "MHS|")),
    "hl7-from-an-analyser": edited(
        Send("results", given()), ("S17", "S18"), ("700001", UNKNOWN), setup=[hl7_receiver("lis")]
    ),
    "hl7-identifiers": Job(
        good=[Send("admissions", given(0)), Send("admissions", given(1))],
        bad=[_tuesday("admissions", given(2))],
        repair=[edit_and_release("SOUTH", "NORTH")],
        delivered=(2, 3),
    ),
    "hl7-message-for-each-order": edited(
        Send("results", given()), NEXT_CONTROL_ID, ("SALTS", UNKNOWN), setup=EHR, delivered=(2, 4)
    ),
    "hl7-own-acknowledgement": refused(
        Send("admissions", given()), NEXT_CONTROL_ID, ("PID|1||7", "PID|1"), setup=[hl7_receiver("lab")]
    ),
    "hl7-pdf": edited(
        Send("unpack", given(0)),
        ("LjQ=", "LjU="),
        ("JVBER", "J?BER"),
        also=[Send("unpack", given(1)), Send("pack", given(2))],
        setup=[hl7_receiver("archive")],
        delivered=(3, 4),
    ),
    "hl7-report-text": refused(Send("reports", given()), ("300", "200"), ("MSH|", "")),
    "hl7-result-from-json": edited(Send("results", given()), ("41", "51"), ("patient", "person"), setup=EHR),
    "hl7-set-fields": edited(Send("results", given()), NEXT_CONTROL_ID, ("PID|", "ZID|")),
    "hl7-times": edited(
        Send("results", given(0)),
        ("0830", "0840"),
        ("198002", "198013"),
        also=[Send("orders", given(1))],
        delivered=(2, 3),
    ),
    "hl7-to-fhir-observations": edited(
        Send("results", file("result.hl7")), NEXT_CONTROL_ID, ("13.1", "high"), setup=FHIR, delivered=(3, 6)
    ),
    "hl7-to-fhir-patient": edited(
        Send("admissions", file("admission.hl7")),
        ("|42|", "|52|"),
        ("198002", "198013"),
        also=[Send("admissions", given())],
        setup=FHIR,
        delivered=(2, 3),
    ),
    "hl7-walk-orders": edited(
        Send("results", given(0)),
        NEXT_CONTROL_ID,
        ("OBR|2|B||SALTS", "OBR|2|B"),
        also=[Send("results", given(1))],
        delivered=(2, 3),
    ),
    "mirth-admission-feed": edited(
        Send("admissions", given(0)),
        NEXT_CONTROL_ID,
        UNKNOWN_PATIENT,
        also=[Send("admissions", given(1))],
        setup=[hl7_receiver("pharmacy")],
        counted=["pharmacy"],
    ),
    "mirth-order-and-response": edited(
        Send("orders", given()),
        ("W5", "W6"),
        ("Jane", UNKNOWN),
        setup=[hl7_receiver("lab", b"ORC|OK|W5-K|L801\r")],
        delivered=(2, 4),
    ),
    "mirth-results-to-a-database": Job(
        setup=[sql("clinic.db", file("schema.sql")), compare_by("clinic.db", RESULTS)],
        good=[Send("results", file("tests/batch.hl7"))],
        bad=[_tuesday("results", file("tests/batch.hl7").but("R01|4", "R01|5").but("PID|1||8", "PID|1||9"))],
        repair=[sql("clinic.db", "INSERT INTO patient VALUES (3, '9')"), release_all],
        counted=["results"],
        delivered=(2, 4),
    ),
}

BROKERS = {
    "route-rabbitmq-by-content": Job(
        servers=["broker"],
        setup=[partners.order_queues],
        good=[partners.queued_order(file("order.json"))],
        bad=[partners.queued_order(file("order.json").but(*CUT_JSON))],
        repair=[partners.queued_order(file("order.json").but(*NEXT_ORDER))],
        refuses_sender=True,
    ),
}

JOBS = BROKERS | FILES | DATABASES | APIS | EDI | HL7
