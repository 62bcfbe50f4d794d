"""The formats of `routes.toml` (`esb = 1`, `esb = 2`), and the one table of their differences."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from esb.message.guesses import LISTENER, Guess, Listener, ignore_guess, is_noting_guesses

FORMATS: Final = (1, 2)
LATEST_FORMAT: Final = FORMATS[-1]
MAX_NOTES: Final = 200
"""Notices that a bus remembers, of problems and again of information. Further ones are not reported."""
HARMLESS_DIFFERENCES: Final = frozenset(
    {
        "has", "optional", "no value in tables", "day", "time_in_zone", "xml_type_prefix", "avro_branches",
        "connect_types", "binary_values", "strict_times", "passed_names", "jms_names", "counted_control_numbers",
        "text around armor", "encoding of an object",
    }
)  # fmt: skip
"""Differences whose result in format 1 is probably right, so that their notices are information."""


class FormatDifference(Struct, frozen=True):
    """One behaviour that differs between formats 1 and 2 of `routes.toml`: an `example`, and its result in each.

    The texts are Markdown.
    """

    subject: str
    example: str
    in_format_1: str
    in_format_2: str


DIFFERENCES: Final[Mapping[str, FormatDifference]] = {
    # -- operators
    "division": FormatDifference("Numbers", "`body.total / body.qty` of 10 and 4", "2", "2.5"),
    "plus": FormatDifference(
        "Numbers",
        "`body.Net + body.Freight` of the strings 100 and 19",
        "`10019`",
        "`esb check` asks for `decimal()` or `string()`",
    ),
    "equality": FormatDifference(
        "Numbers", '`body.code == 154` for the string `154`; `body.land == "DE"` for ` DE `', "false", "true"
    ),
    "order": FormatDifference(
        "Numbers",
        "`body.Total > body.Limit` of the strings 1000.00 and 500.00",
        "false, character by character",
        "true, as numbers",
    ),
    "foreign thousands": FormatDifference(
        "Numbers",
        'the string `1.075` from a header or `var` as a number, combined with a file with `decimal = ","`',
        "1075",
        'refused; write `decimal(x, ".")`',
    ),
    "lists": FormatDifference(
        "Numbers",
        "`sort`, `min`, `max` and `distinct` of strings that are numbers, dates or empty",
        "character by character, or refused",
        "by their values; no value comes last, and is never the least",
    ),
    "no value in comparisons": FormatDifference(
        "No value",
        '`body.reason != ""` for null; `body.ValidTo < today` for an empty element; '
        '`body.land != "DE"` for an absent field',
        "true; true; a missing field, which makes a case false",
        "false; false; true",
    ),
    "empty item": FormatDifference(
        "No value", "a loop, `each` or `size` over one empty element, `<Tag/>`", "one item", "no item"
    ),
    "has": FormatDifference("No value", "`has(body.note)` for null, an empty string or an empty list", "true", "false"),
    "default": FormatDifference("No value", '`default(body.Discount, "0")` for `<Discount/>`', '`""`', '`"0"`'),
    "optional": FormatDifference(
        "No value", "`optional(body.note)` and `body.?note` for null or an empty string", "that value", "no field; none"
    ),
    # -- keys and tables
    "keys of messages": FormatDifference(
        "Keys and tables",
        '`once`, `order_by`, `partition_by`, `gather`, `resequence`, `keys` or `by` of 100, 100.0 and `" 100"`',
        "three keys; a repeated `once` key with 100.0 for 100 in its JSON or its row is a conflict",
        "one key; such a message is a duplicate",
    ),
    "no value in keys": FormatDifference(
        "Keys and tables",
        "an empty or blank key of `once`, `gather`, `resequence` or `answers`; an absent key of `order_by` or `keys`",
        "the empty key is used; the absent one is refused",
        "the empty key is refused; the absent one counts as empty",
    ),
    "keys of tables": FormatDifference(
        "Keys and tables", '`lookup` or `translate` of the string `"1.50"`, for the code `1.5`', "not found", "found"
    ),
    "no value in tables": FormatDifference(
        "Keys and tables",
        "null or an absent field in `lookup`, `enrich`, `translate`, `groupBy` or a decision table",
        "refused in most places",
        "the same as an empty string",
    ),
    "decision tables": FormatDifference(
        "Keys and tables",
        'in a decision table: `"2000"` for `>= 1000`, 7 for `007`, `2026-12-31T10:00:00Z` for `<= 2026-12-31`',
        "refused, matches, does not match",
        "matches, does not match, matches",
    ),
    "keys of groupBy": FormatDifference("Keys and tables", '`groupBy` of 100 and `"100"`', "two groups", "one group"),
    # -- days and times
    "day": FormatDifference(
        "Dates",
        '`date("01.01.2027", "%d.%m.%Y")`, `plainDate(x)`, `today`',
        "`date()` gives a timestamp at midnight, the others a string",
        "a date: `2027-01-01` in strings, a native date in workbooks, HL7, EDI and databases",
    ),
    "time_in_zone": FormatDifference(
        "Times",
        "`now.getHours()` and `string(now)` at noon in Berlin",
        "11 and `11:00:00Z`: in UTC",
        "12 and `12:00:00+01:00`: in the time zone of the bus, also in templates and writers",
    ),
    "day_of_text": FormatDifference("Dates", '`plainDate("2026-02-28T23:00:00Z")` in Berlin', "28 February", "1 March"),
    "day_as_number": FormatDifference(
        "Dates", "`timestamp(20260301)`", "seconds since 1970", "the start of 1 March 2026"
    ),
    "two_digit_year": FormatDifference(
        "Date formats", "`%y` of 55", "2055: from 1969 to 2068", "1955: from 1950 to 2049"
    ),
    "date_format": FormatDifference(
        "Date formats", '`formatDate(t, "dd.MM.yyyy")`, `%Y-%M-%d`', "used as written, with a warning", "an error"
    ),
    # -- maps
    "calculated_constant": FormatDifference(
        "Maps", '`validTo = "9999-12-31"` or `"0100"` in a map or a `set`', "9956 and 100", "refused by `esb check`"
    ),
    "field_named_text": FormatDifference(
        "Maps", "`code.text = 'body.name'` in a map", "`code` is the string `body.name`", "`code` has a field `text`"
    ),
    "quoted_name": FormatDifference(
        "Maps",
        '`"Sr.No."` and `"service.name"` as keys of a map',
        "nested fields",
        "the first is one name; `esb check` refuses the second",
    ),
    "map_forms": FormatDifference(
        "Maps",
        '`"let go" = 1` when no map uses the name of any `let`; `"..." = 1`',
        "fields, with a warning",
        "a named value and no field; refused by `esb check`",
    ),
    "selector_keys": FormatDifference(
        "Maps", "`body.lines[qty=100]` in `set` or `remove`, for `100.0`", "no match", "a match"
    ),
    # -- functions
    "format": FormatDifference(
        "Functions",
        '`"%.2f".format([body.price])` of 0.125; `"%s".format([body.note])` of null',
        "`0.12`; `null`",
        "`0.13`, as `round` gives; an empty string",
    ),
    "point zero": FormatDifference(
        "Functions",
        '`padLeft(body.no, 8, "0")` and `uuid(body.no)` for the number 4711.0',
        "`004711.0`, and another UUID than for 4711",
        "refused; write `int(x)` or `string(x)`",
    ),
    "index": FormatDifference(
        "Functions",
        '`body.Order.Line.transformList(i, l, {"index": i, "line": l})` for one line',
        "an item for each field of the line",
        "one item with the index 0. For a name such as `n` in place of `i`, `esb check` asks for `i` or `k`",
    ),
    "one element": FormatDifference(
        "Functions",
        '`reverse()` of one XML element; `body.Tags.Tag.indexOf("red")` for one tag `darkred`',
        "its characters in reverse; 4",
        "a list of one, or `esb check` asks which is meant; -1",
    ),
    # -- formats
    "copied_numbers": FormatDifference(
        "Formats",
        '`<Net>100.50</Net>` in CSV with `decimal = ","`, and in xlsx',
        "`100.50`, and a string",
        "`100,50`, and a number",
    ),
    "xml_type_prefix": FormatDifference(
        "Formats",
        '`xsi:type="ns2:Company"`, read with `prefixes = true`',
        "`ns2:Company`",
        "the prefix of `[namespaces]`",
    ),
    "avro_branches": FormatDifference(
        "Formats",
        "a record of Avro that is one of several in a union; writing an object that several of them fit",
        "its fields; the record that was read, else the first",
        "its fields and `@type`; refused without `@type`",
    ),
    "connect_types": FormatDifference(
        "Formats",
        "a date of Debezium in Avro, a `confluent.type.Decimal` in Protobuf, without `connect_types`",
        "`20513`, an object with bytes",
        "`2026-03-01`, a number",
    ),
    "binary_values": FormatDifference(
        "Formats", "bytes in Avro and Protobuf, without `binary`", "bytes", "a Base64 string"
    ),
    "bare_bytes": FormatDifference(
        "Formats", 'a record of a registry with the Avro schema `"bytes"`', "has a length", "has none, as for Confluent"
    ),
    "empty_record": FormatDifference(
        "Formats", "an empty body that is no tombstone of Kafka, read as a record of a registry", "null", "refused"
    ),
    "joined_bodies": FormatDifference(
        "Formats", "two Protobuf messages in one body; bytes after a workbook", "merged; ignored", "refused"
    ),
    "strict_times": FormatDifference(
        "Formats", "a time in a workbook of the strict form", "as in the file: `12:00:00.000`", "`12:00:00`"
    ),
    "xslt_version": FormatDifference(
        "XSLT",
        '`<xsl:value-of select="Line/Sku"/>` for two lines, with `version="2.0"` and nothing else of XSLT 2.0',
        "`A`, by XSLT 1.0, with a warning",
        "`A B`; an error without saxonche",
    ),
    "xslt_unknown_parts": FormatDifference(
        "XSLT",
        '`separator`, `upper-case()` or a function of `msxsl:script` in a stylesheet with `version="1.0"`',
        "a warning; it is ignored, or the message fails",
        "an error of `esb check`",
    ),
    # -- lists
    "further pages": FormatDifference(
        "Lists",
        "a response with a further page or the status 206, for a step, a `response` route or a `poll`",
        "the first page is used as the whole list",
        "the message is held; the source is down",
    ),
    "number of results": FormatDifference(
        "Lists",
        "`each = 'reply[i].ok'` of a `batch` of 4, for a response with 3 or 5 results",
        "the results are given out from the first one",
        "all 4 are parked",
    ),
    # -- addresses
    "secret_in_text": FormatDifference(
        "Addresses",
        "`?key=secret:shop` in a URL, or `secret:shop` in `headers`",
        "these characters are sent, with a warning; `{secret:shop}` sends the secret",
        "the secret is sent. In other strings `esb check` refuses it",
    ),
    "empty_address_part": FormatDifference(
        "Addresses",
        "an empty value in the routing key `orders.{body.land}`, or in the URL `/order-{body.id}`",
        "sent to `orders.` and `/order-`",
        "refused, as in both formats for `/orders/{body.id}`",
    ),
    # -- brokers
    "relayed_keys": FormatDifference(
        "Brokers",
        "from `kafka`, `stomp` or a FIFO queue of `sqs` to one of these, without `key` or `group`",
        "no key and no order, with a warning",
        "the key of the source, and its order",
    ),
    "plain_options": FormatDifference(
        "Brokers",
        "`type` or `reply_to` of `amqp` that is no valid template: `{urn:acme}Order`, a GUID in braces; `body.kind`",
        "sent as it is. A valid template is filled; each string with a brace has a warning",
        "always a template: write `{{` and `}}` for braces; refused by `esb check`",
    ),
    "relayed_packing": FormatDifference(
        "Brokers",
        "a body that is still packed, with the content encoding `gzip` or `zstd`, to a broker",
        "sent without its encoding",
        "sent with it",
    ),
    "passed_names": FormatDifference(
        "Brokers",
        "`pass_headers` of `kafka`, for a header `Tenant` and a correlation id from another broker",
        "`tenant`",
        "`Tenant` and `correlation-id`",
    ),
    "shared_topics": FormatDifference(
        "Brokers",
        "the events of a topic without `shared`, in a bus with `encrypt` and a `broker`",
        "go to the broker in clear, with a warning",
        "stay in the bus; other buses get them only with `shared = true`",
    ),
    "jms_names": FormatDifference(
        "Brokers",
        "esb's own headers at a `stomp` target",
        "`esb-delivery-id`, `esb-hops`",
        "`esb_delivery_id`, `esb_hops`",
    ),
    # -- logins
    "capitals of a person": FormatDifference(
        "Logins", "`Ann@sso` at the provider, and `ann@sso` in `editors` or `approvers`", "two people", "one person"
    ),
    "name of a person": FormatDifference(
        "Logins",
        "the name of a person of `oidc` without `caller_claim`: at Entra ID; at AD FS",
        "`preferred_username`, which can pass to another person; `sub`",
        "`oid`; `upn`",
    ),
    "distribution groups": FormatDifference(
        "Logins",
        "a distribution group of Active Directory, for `ldap` without `distribution_groups`",
        "counts like a security group",
        "does not count, nor do the groups that it is in",
    ),
    "groups by members": FormatDifference(
        "Logins",
        "a group of OpenLDAP that lists a person in `uniqueMember`, and that the person's `memberOf` lacks",
        "counts only for a person without `memberOf`",
        "counts",
    ),
    # -- tests
    "text_in_tests": FormatDifference(
        "Tests",
        "a string in `bodies` or in the `body` of `reply`, for a result with other line ends, another encoding, or "
        "another order of columns or fields",
        "the test fails; `{ file = NAME }` compares by content",
        "the test passes, with a warning for the order of CSV columns or XML elements; "
        "`{ file = NAME, exact = true }` compares every byte",
    ),
    # -- defaults
    "packed_request": FormatDifference(
        "Defaults",
        "a body in gzip whose message has the header `content-encoding`, at a target `http`",
        "sent without that header",
        "sent with `Content-Encoding: gzip`",
    ),
    "stomp_without_body": FormatDifference(
        "Defaults",
        "a JMS message with headers and without a body, at a `stomp` source or as a reply, without `accept_empty`",
        "an empty message; the content of an ObjectMessage may be lost",
        "it stays at the broker",
    ),
    "typed_times": FormatDifference(
        "Defaults", "`--since 2027-03-01T08:00` without `[bus] typed_times`", "8:00 in UTC", "8:00 in `[bus] time_zone`"
    ),
    "forget without a terminal": FormatDifference(
        "Defaults",
        "`esb nodes forget NODE` without a terminal and without `--yes`, if the node held messages",
        "the node is removed, with a warning",
        "refused",
    ),
    "counted_control_numbers": FormatDifference(
        "Defaults",
        "the control numbers of `acknowledge`, and of a `batch` of interchanges, without `counter`",
        "hashes, which may repeat",
        "1, 2, 3 and so on, as with `counter = true`",
    ),
    "text around armor": FormatDifference(
        "Defaults",
        "a line such as `Regards` before or after an armored OpenPGP message, in a step without `drop_unsigned`",
        "is dropped",
        "the body is refused",
    ),
    "encoding of an object": FormatDifference(
        "Defaults",
        "an object of the source `s3` with `Content-Encoding: gzip`, in a route without `read`",
        "stays packed",
        "is unpacked",
    ),
}
"""All differences, by the name that the code uses for each."""


def describe_difference(name: str, place: str) -> str:
    """Returns the sentence which tells a user that a setting behaves differently with `esb = 1` and `esb = 2`.

    It has the example from `DIFFERENCES`.
    """
    item = DIFFERENCES[name]
    example = f"{item.example} (format 1: {item.in_format_1}; format 2: {item.in_format_2})"
    return f"{place} depends on the format, like {example.replace('`', '')}"


class ConfigFormat:
    """The value of the key `esb` in one configuration, which decides which rules apply.

    In format 1 it also collects the places at which format 2 would have given a message another result.
    """

    __slots__ = ("_counts", "_places", "noted", "on_note", "version")

    def __init__(self, version: int = 1) -> None:
        self.version: Final = version
        self._counts: Counter[bool] = Counter()
        self.noted: dict[tuple[str, str], None] = {}
        """Each difference that a message has shown, with its place, in the order of their first occurrence."""
        self._places: set[str] = set()
        self.on_note: Listener = ignore_guess
        """Takes the notices for the running bus, in the thread that makes them."""

    def applies(self, difference: str) -> bool:
        """Whether the rule of format 2 holds for this entry of `DIFFERENCES`."""
        assert difference in DIFFERENCES, difference
        return self.version >= 2

    def is_noted(self, place: str) -> bool:
        """Whether a difference is known at a place, so that the work of looking for one can be spared. A preview always
        looks: it neither sees nor hides the notes of real messages."""
        return place in self._places and not is_noting_guesses()

    def forget(self) -> None:
        """Forgets all noted differences, so that the next message that shows one notes it again."""
        self.noted.clear()
        self._counts.clear()
        self._places.clear()

    def note(self, difference: str, place: str) -> None:
        """Records that format 2 would have given a message another result. `place` is a text of the configuration,
        such as the expression. It never has a value of the message."""
        if self.applies(difference):
            return
        is_harmless = difference in HARMLESS_DIFFERENCES
        if LISTENER.get() is None:
            if (difference, place) in self.noted or self._counts[is_harmless] >= MAX_NOTES:
                return
            self._counts[is_harmless] += 1
            self.noted[difference, place] = None
            self._places.add(place)
        self.report(Guess("", "write esb = 2 and see esb plan", place, True, difference, is_harmless))

    def report(self, guess: Guess) -> None:
        """Gives a notice to the bus that runs this configuration. In a preview only the preview gets it."""
        (LISTENER.get() or self.on_note)(guess)
