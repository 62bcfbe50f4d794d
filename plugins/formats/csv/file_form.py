"""Completes the options of a read by the form that a file shows: its encoding, its delimiter and its title.

A stored part is the header and one row, in the delimiter of their file. That keeps `1.250` ambiguous when the part is
read again. Its header shows the delimiter without the configuration, which may have changed by then.
"""

import json
import re
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from esb_plugins.formats.csv.read_options import SAMPLE_BYTES, ReadOptions
from msgspec.structs import replace

from esb import CsvDialect, CsvRecord, DecodeError, HeaderRule, cell_number

_DELIMITER: Final = re.compile(r"[,;\t|]")


def peek_bytes(chunks: Iterable[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Returns the beginning of a stream, and the whole stream."""
    stream = iter(chunks)
    first_chunks: list[bytes] = []
    size = 0
    for chunk in stream:
        first_chunks.append(chunk)
        size += len(chunk)
        if size >= SAMPLE_BYTES:
            break
    return b"".join(first_chunks), chain(first_chunks, stream)


def find_form(start: bytes, options: ReadOptions) -> ReadOptions:
    """Detects the encoding, the delimiter and the title from the beginning of a file, and returns the options with
    them.

    They are equal to the given ones if the file has the declared form.
    """
    options = replace(options, encoding=HeaderRule.find_encoding(start, options.encoding))
    if not options.finds_delimiter and not (options.finds_title and options.named):
        return options
    rule = options.rule
    text = start[:SAMPLE_BYTES].decode(options.encoding, "replace")
    if _has_usual_header(text, options):
        return options
    found = rule.find_in_text(
        text,
        None if options.finds_delimiter else options.dialect.delimiter,
        dialect=options.dialect,
        above=None if options.finds_title else options.skip_first + options.head,
        comment=options.comment,
    )
    return replace(options.with_delimiter(found.delimiter), skip_first=options.skip_first + found.title_lines)


def describe_form(raw: bytes, options: ReadOptions) -> str:
    """Returns, as TOML, the delimiter, encoding and `skip_first` that a CSV file or a stored part has, and the read
    does not declare.
    """
    found = find_form(raw, options)
    if found == options:
        found = find_part_form(raw, options)
    settings = (
        ("delimiter", found.dialect.delimiter, options.dialect.delimiter),
        ("encoding", found.encoding, options.encoding),
        ("skip_first", found.skip_first, options.skip_first),
    )
    return ", ".join(f"{name} = {json.dumps(value)}" for name, value, declared in settings if value != declared)


def _has_usual_header(text: str, options: ReadOptions) -> bool:
    """Returns whether the first line is plainly a header with the expected delimiter.

    This quick test spares most messages the search for their form.
    """
    line = text.partition("\n")[0]
    delimiter = options.dialect.delimiter
    if not options.finds_title or options.comment or set(_DELIMITER.findall(line)) != {delimiter}:
        return False
    return not options.named or options.rule.count_names(line.split(delimiter)) > 0


def find_part_form(raw: bytes, options: ReadOptions) -> ReadOptions:
    """Returns the options for reading a split CSV row that was stored with its header, whose delimiter they take."""
    if raw[:3] == BOM_UTF8:
        options = replace(options, encoding=HeaderRule.find_encoding(raw, options.encoding))
    if not options.finds_delimiter:
        return options
    text = raw[:SAMPLE_BYTES].decode(options.encoding, "replace")
    return options.with_delimiter(find_part_delimiter(text, options))


def find_part_delimiter(text: str, options: ReadOptions) -> str:
    """Returns the delimiter of a header. It is a comma, unless only another one stands outside of quotes."""
    line = text.partition("\n")[0].partition("\r")[0]
    quote = options.dialect.quote
    if quote and quote in line:
        quote_re = re.escape(quote)
        unquoted = re.sub(rf"(?<![^,;\t|]) *{quote_re}(?>[^{quote_re}]|{quote_re}{quote_re})*+{quote_re}", "", text)
        line = unquoted.partition("\n")[0].partition("\r")[0]
    delimiter = "" if "," in line else CsvDialect.find_delimiter(line)
    if not delimiter or delimiter == options.dialect.escape:
        return ","
    rule = options.rule
    if rule.count_names([line]) or not (quote or rule.count_names(line.split(delimiter))):
        return ","  # the name of a single column
    return delimiter


def check_numbers(record: CsvRecord, options: ReadOptions) -> None:
    """Raises DecodeError for a number in a head or foot line that is ambiguous, because the delimiter was only
    detected.

    These cells go to `source`, where a text cannot carry its decimal mark.
    """
    if not options.finds_delimiter:
        return
    for cell in record.cells:
        try:
            cell_number(cell.strip(), options.decimal, options.dialect.delimiter)
        except ValueError as error:
            raise DecodeError(f"line {record.line}: {error}", code="M293", line=record.line) from None


def part_header(text: str, names: Sequence[str], options: ReadOptions) -> str:
    """Returns the header line that is stored with each row of a split CSV file, written so that it shows the delimiter.

    If necessary its names are put in quotes. Raises DecodeError if even that does not help, as with a single name.
    """
    delimiter, quote = options.dialect[:2]
    if find_part_delimiter(text, options) == delimiter:
        return text
    cells = [f"{quote}{name.replace(quote, quote * 2)}{quote}" for name in names]
    separator = f"{delimiter} " if options.dialect.has_spaces(text) else delimiter
    quoted = separator.join(cells) + "\n"
    if find_part_delimiter(quoted, options) != delimiter:
        message = f"the header does not show its delimiter. Write delimiter = {json.dumps(delimiter)}"
        raise DecodeError(message, code="M218", line=options.skip_first + 1)
    return quoted
