"""A CSV row with wrong quotes comes back by itself, and the rows after it go on."""

import pytest
from support.open_codecs import csv_codec, cut

from esb import BadPart, DecodeError, Part


def read(text: str, size: int = 1000, **options: object) -> tuple[list[str], list[tuple[int | None, str]]]:
    """The first cells of the good rows, and the bad rows with their lines."""
    header = text.split("\n", 1)[0] + "\n"
    good, bad = [], []
    for part in csv_codec(**options).parts(cut(text.encode(), size), "rows"):
        if isinstance(part, Part):
            good.append(part.tree["no"])
        elif isinstance(part, BadPart):
            bad.append((part.line, part.raw.decode().removeprefix(header)))
    return good, bad


@pytest.mark.parametrize(
    "row",
    [
        '2,"Pipe 3" wide",2',
        '2,"Pipe 3"",2',
        '2,"Pipe,2',
        '2,"Pipe" 3,2',
        '2,"3" pipe" and "4" pipe",2',
    ],
)
@pytest.mark.parametrize("size", [1, 1000])
def test_only_the_row_with_wrong_quotes_is_bad(row: str, size: int) -> None:
    text = f'no,name,qty\n1,Bolt,5\n{row}\n3,Nut,9\n4,"Washer",1\n5,"a\nb",1\n'
    assert read(text, size) == (["1", "3", "4", "5"], [(3, f"{row}\n")])


def test_several_rows_with_wrong_quotes_are_bad_one_by_one() -> None:
    text = 'no,name,qty\n1,"5" pipe",1\n2,"6" pipe",1\n3,"Pipe 7"",1\n4,"Pipe 8"",1\n5,Nut,1\n'
    good, bad = read(text)
    assert (good, [line for line, _ in bad]) == (["5"], [2, 3, 4, 5])


@pytest.mark.slow
def test_an_open_quote_in_a_large_file_costs_one_row() -> None:
    text = 'no,name\n1,"open\n' + "2,x\n" * 50_000
    good, bad = read(text, 65_536, max_row="50kB")
    assert (len(good), bad) == (50_000, [(2, '1,"open\n')])


@pytest.mark.parametrize(
    "text",
    [
        'no,name\n1,"5" pipe\nfoo, bar\nend"\n2,x\n',
        'no,name\n1,"5" pipe\nfoo, bar\n",\n2,x\n',
        'no,name\n1,"cut off',
    ],
)
def test_lines_of_a_text_are_never_taken_for_rows(text: str) -> None:
    found = []
    with pytest.raises(DecodeError) as caught:
        found += [part for part in csv_codec().parts([text.encode()], "rows") if isinstance(part, Part)]
    assert (found, caught.value.code, caught.value.line) == ([], "M210", 2)


def test_a_row_that_is_too_long_is_not_one_with_wrong_quotes() -> None:
    with pytest.raises(DecodeError) as caught:
        csv_codec(max_row="12B").decode(b"no,name\n1,a name of many letters\n2,x\n")
    assert (caught.value.code, caught.value.line) == ("M215", 2)
