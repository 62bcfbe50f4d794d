"""A merge of two versions of a table keeps both sides' edits, or reports a clash."""

import pytest
from support.table_merges import CONDITIONS, ROW_COUNT, find_faults, make_pair, open_table

from esb.features.tables.merging import Merged, merge_rows
from esb.features.tables.row_identity import identify_rows
from esb.features.tables.table import Row

TIERS = "DE,<=10,a,  DE,<=20,b,  AT,,c,  CH,,d,  ,,e,"


def parse_rows(text: str) -> list[Row]:
    return list(enumerate((row.split(",") for row in text.split()), 1))


def merge(draft: str, other: str, *, base: str = TIERS, prefer_draft: bool = True, is_lookup: bool = False) -> Merged:
    """Merges two files, as for an upload."""
    options = {"key": "country"} if is_lookup else {"when": {"country": "", "kg": ""}}
    table = open_table(options, "country,kg,to,note")
    old = parse_rows(base)
    own = identify_rows(table, old, [cells for _, cells in parse_rows(draft)], len(old) + 1)
    return merge_rows(table, old, own, parse_rows(other), prefer_draft=prefer_draft)


def write_rows(merged: Merged) -> str:
    return "  ".join(",".join(cells) for _, cells in merged.rows)


@pytest.mark.parametrize("pair_count", [500, pytest.param(5000, marks=pytest.mark.soak)])
@pytest.mark.parametrize("is_upload", [False, True], ids=["grid", "upload"])
@pytest.mark.parametrize("options", [CONDITIONS, {"key": "postcode"}], ids=["conditions", "lookup"])
@pytest.mark.soak(ci_step=3)
def test_random_pairs_of_edits_are_merged_rightly_and_few_ask(options: dict, is_upload: bool, pair_count: int) -> None:
    table = open_table(options)
    asking = 0
    for seed in range(pair_count):
        base, draft, other = make_pair(seed)
        own = identify_rows(table, base, [cells for _, cells in draft], ROW_COUNT + 1) if is_upload else draft
        merged = merge_rows(table, base, own, [(number, cells) for number, (_, cells) in enumerate(other, 1)])
        asking += bool(merged.clashes)
        rows = [cells for _, cells in merged.rows]
        assert merged.clashes or not find_faults(base, draft, other, rows, is_ordered=table.has_conditions), seed
    assert asking <= pair_count / 4


@pytest.mark.parametrize("pair_count", [300, pytest.param(5000, marks=pytest.mark.soak)])
def test_each_answer_to_a_clash_of_order_keeps_the_order_that_its_side_chose(pair_count: int) -> None:
    table = open_table()
    for seed in range(pair_count):
        base, draft, other = make_pair(seed)
        for side in (draft, other):
            merged = merge_rows(table, base, draft, other, prefer_draft=side is draft)
            rows = [cells for _, cells in merged.rows]
            places = {id: rows.index(cells) for id, cells in side if cells in rows}
            former = dict(base)
            ids = list(places)
            for at, upper in enumerate(ids):
                chosen = [
                    lower for lower in ids[at + 1 :] if upper not in former or lower not in former or upper > lower
                ]
                assert all(places[upper] < places[lower] for lower in chosen), seed


@pytest.mark.parametrize(
    ("draft", "other", "result"),
    [
        (TIERS.replace("b,", "b,x"), TIERS.replace("<=20", "<=25"), TIERS.replace("<=20,b,", "<=25,b,x")),
        (
            TIERS.replace("b,", "b,x"),
            TIERS.replace("<=20", "<=30").replace("<=10", "<=20"),
            "DE,<=20,a,  DE,<=30,b,x  AT,,c,  CH,,d,  ,,e,",
        ),
        (
            "AT,,c,  DE,<=10,a,  DE,<=20,b,  CH,,d,  ,,e,",
            TIERS.replace("CH", "LI"),
            "AT,,c,  DE,<=10,a,  DE,<=20,b,  LI,,d,  ,,e,",
        ),
        (TIERS.replace("CH", "FR,,f,  CH"),) * 3,
        (
            TIERS.replace("AT,,c,  ", ""),
            f"FR,,f,  {TIERS}".replace("AT,,c,  ", ""),
            "FR,,f,  DE,<=10,a,  DE,<=20,b,  CH,,d,  ,,e,",
        ),
    ],
    ids=["a note and a limit", "shifted limits", "a move and a condition", "the same new row", "the same removal"],
)
def test_edits_that_fit_together_ask_nothing(draft: str, other: str, result: str) -> None:
    merged = merge(draft, other)
    assert (write_rows(merged), merged.clashes) == (result, [])


@pytest.mark.parametrize(
    ("draft", "other"),
    [
        (TIERS.replace("<=20", "<=15"), TIERS.replace("<=20", "<=25")),
        (TIERS.replace("DE,<=20,b,  ", ""), TIERS.replace("<=20", "<=25")),
        (TIERS.replace("DE,<=20,b,  ", ""), TIERS.replace("DE,<=20,b", "FR,<=25,f")),
        (TIERS.replace("DE,<=20,b,  ", ""), "DE,<=10,a,  AT,,c,  CH,,d,  DE,<=25,b,  ,,e,"),
        (TIERS.replace("DE,<=20,b,  ", ""), "DE,<=10,a,  AT,,c,  CH,,d,  DE,<=20,b,  ,,e,"),
        ("AT,,c,  DE,<=10,a,  DE,<=20,b,  CH,,d,  ,,e,", "DE,<=10,a,  DE,<=20,b,  CH,,d,  ,,e,  AT,,c,"),
    ],
    ids=["two limits", "a limit", "a replacement", "a limit and a move", "a move", "two moves"],
)
def test_each_answer_to_a_clash_gives_the_rows_of_its_side(draft: str, other: str) -> None:
    for one, two in ((draft, other), (other, draft)):
        assert merge(one, two).clashes
        assert write_rows(merge(one, two)) == one
        assert write_rows(merge(one, two, prefer_draft=False)) == two


def test_a_new_row_does_not_follow_a_neighbour_that_was_moved() -> None:
    draft = "DE,<=10,a,  DE,<=15,n,  DE,<=20,b,  AT,,c,  CH,,d,  ,,e,"
    other = "DE,<=20,b,  AT,,c,  CH,,d,  DE,<=10,a,  ,,e,"
    (clash,) = merge(draft, other).clashes
    assert (clash["key"], clash["draft"]) == ("DE, <=10", "at the top and above “DE, <=15”")
    assert write_rows(merge(draft, other)) == draft
    assert write_rows(merge(draft, other, prefer_draft=False)) == f"DE,<=15,n,  {other}"


def test_new_rows_at_the_same_place_ask_only_if_they_compete_for_messages() -> None:
    narrow, wide, apart = (TIERS.replace("CH", f"{row}  CH") for row in ("FR,<=5,n,", "FR,,w,", "IT,,i,"))
    assert [clash["draft"] for clash in merge(wide, narrow).clashes] == ["above the other new row, “FR, <=5”"]
    assert "FR,,w,  FR,<=5,n," in write_rows(merge(wide, narrow))
    assert "FR,<=5,n,  FR,,w," in write_rows(merge(wide, narrow, prefer_draft=False))
    assert not merge(apart, narrow).clashes


def test_a_lookup_asks_about_a_removed_row_with_a_corrected_key_but_not_about_its_order() -> None:
    base = "DE,1,a,  AT,2,b,  CH,3,c,"
    assert merge("DE,1,a,  CH,3,c,", base.replace("AT", "AU"), base=base, is_lookup=True).clashes
    assert not merge("AT,2,b,  DE,1,a,  CH,3,c,", "DE,1,a,  CH,3,c,  AT,2,b,", base=base, is_lookup=True).clashes
