"""A list that a statement compares with one value is refused with a cure. A list as JSON or as an array stays."""

import re
from contextlib import suppress

import pytest
from esb_plugins.adapters.sql.list_parameters import find_comparisons, find_exclusions, find_list_paths
from esb_plugins.adapters.sql.statements import bind_names
from support.file_bus import file_bus
from support.servers.databases import mariadb_server, postgresql_server
from support.sql_drivers import ODBC_MARKS, OWN_MARKS, chosen_database
from support.sql_targets import delivery, opened, outcomes, response
from support.waiting import until

from esb import Incoming, Rejected
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.incidents import find_problems
from esb.admin.monitoring.status import read_status
from esb.message.doubt_names import name_doubt
from esb.message.guesses import noting_guesses

DATABASES = [pytest.param(name, marks=marks) for name, marks in (OWN_MARKS | ODBC_MARKS).items()]
on_all = pytest.mark.parametrize("db", DATABASES, indirect=True)


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request, tmp_path):
    server = chosen_database(request, tmp_path)
    name = getattr(request, "param", "")
    document = "jsonb" if "postgresql" in name else "json"
    collation = "COLLATE utf8mb4_unicode_ci" if "mariadb" in name else ""
    server.run(f"""DROP TABLE IF EXISTS t; CREATE TABLE t (n int, sku varchar(9) {collation}, note text, doc {document});
INSERT INTO t (n, sku) VALUES (1, 'A'), (2, '7'), (3, 'C')""")
    return server


def numbers(db, condition="1 = 1"):
    return db.run(f"SELECT n FROM t WHERE {condition} ORDER BY n")


async def doubts_of(db, statement, value):
    """Delivers a value as a lane does, which parks it at the first doubt."""
    doubts = []

    def park(guess):
        doubts.append(name_doubt(guess.meaning))
        raise Rejected(guess.meaning)

    sent = delivery({"x": value})
    sent.exchange.hold = park
    async with opened(db, statement=statement) as target:
        with suppress(Rejected):
            await target.deliver(sent)
    return doubts[:1]


async def cured(db, statement, body):
    """The statement with the cure that its refusal names."""
    async with opened(db, statement=statement) as target:
        with pytest.raises(Rejected, match="the field x is a list or a map") as refusal:
            await target.deliver(delivery(body))
    assert numbers(db, "note IS NULL") == ["1", "2", "3"]
    cure = str(refusal.value).partition(". Hint: write ")[2]
    return re.sub(r"(NOT )?IN \(:x\)", cure, statement)


@on_all
@pytest.mark.parametrize(
    ("keys", "left"), [(["A", "7"], ["1", "2"]), ([7], ["2"]), ([], [])], ids=["strings", "number", "empty"]
)
async def test_a_list_in_not_in_deletes_nothing_and_its_cure_deletes_the_others(db, keys, left):
    statement = await cured(db, "DELETE FROM t WHERE sku NOT IN (:x)", {"x": keys})
    async with opened(db, statement=statement) as target:
        await target.deliver(delivery({"x": keys}))
    assert numbers(db) == left


@on_all
async def test_an_empty_list_in_not_in_is_parked_but_changes_nothing_in_in_or_a_query(db):
    delete = await cured(db, "DELETE FROM t WHERE sku NOT IN (:x)", {"x": ["A"]})
    query = await cured(db, "SELECT n FROM t WHERE sku NOT IN (:x)", {"x": ["A"]})
    update = await cured(db, "UPDATE t SET note = 'seen' WHERE sku IN (:x)", {"x": ["A"]})
    assert [await doubts_of(db, statement, []) for statement in (delete, query, update)] == [["empty-list"], [], []]
    assert numbers(db) == ["1", "2", "3"]


async def test_null_is_parked_where_it_would_match_every_row(db):
    statement = "DELETE FROM t WHERE sku NOT IN (SELECT value FROM json_each(:x))"
    assert await doubts_of(db, statement, None) == await doubts_of(db, statement, "[]") == ["empty-list"]
    assert await doubts_of(db, f"{statement} AND :x <> ''", None) == []
    assert await doubts_of(db, "DELETE FROM t WHERE n = 0 AND NOT sku = hex(:x)", None) == []
    assert numbers(db) == ["1", "2", "3"]


@pytest.mark.parametrize(
    "items", ["json_each(:x, '$.a.skus')", "json_each(json_extract(:x, '$.a.skus'))", "json_each(:x -> 'a' -> 'skus')"]
)
async def test_an_empty_or_missing_list_inside_a_document_is_parked(db, items):
    statement = f"DELETE FROM t WHERE sku NOT IN (SELECT value FROM {items})"
    for document in ({"a": {"skus": []}}, {"a": {"n": 1}}, {"n": 1}, '{"a": {"skus": []}}'):
        assert await doubts_of(db, statement, document) == ["empty-list"], document
    assert numbers(db) == ["1", "2", "3"]
    assert await doubts_of(db, statement, {"a": {"skus": ["A"], "notes": []}}) == []
    assert numbers(db) == ["1"]


@pytest.mark.parametrize(
    ("items", "path"),
    [
        ("jsonb_array_elements_text(:x::jsonb -> 'skus')", ("skus",)),
        ("json_array_elements(CAST(:x AS json) #> '{a,skus}')", ("a", "skus")),
        ("JSON_TABLE(:x, '$.rows[*].sku' COLUMNS (v text PATH '$.v')) j", ("rows",)),
        ("JSON_TABLE(:x, '$[*]' COLUMNS (v text PATH '$.sku')) j", ()),
        ("OPENJSON(:x) WITH (v text '$.sku')", ()),
        ("json_each(:x, '$.old-skus')", ()),
        ("json_each(COALESCE(:x, '[]')) WHERE value ->> 'sku' = sku", ()),
    ],
)
def test_the_path_of_a_list_inside_a_document_is_found_in_each_dialect(items, path):
    sql = bind_names(f"DELETE FROM t WHERE sku NOT IN (SELECT v FROM {items})", "postgresql")[0]
    assert find_list_paths(sql, "postgresql") == {0: path}


@pytest.mark.parametrize(
    "condition", ["<> ALL(string_to_array(:x, ','))", "NOT IN (SELECT * FROM string_to_table(:x, ','))"]
)
@pytest.mark.parametrize("db", [pytest.param("postgresql", marks=OWN_MARKS["postgresql"])], indirect=True)
async def test_an_empty_text_is_parked_where_the_statement_splits_it_into_a_list(db, condition):
    statement = f"DELETE FROM t WHERE sku {condition}"
    assert await doubts_of(db, statement, "") == ["empty-list"]
    assert numbers(db) == ["1", "2", "3"]


@pytest.mark.parametrize(
    ("text", "excluded"),
    [
        ("DELETE FROM t WHERE day = :d AND sku <> ALL(:x) AND kind = ANY(:k)", {1}),
        ("DELETE FROM t WHERE sku != ALL (CAST(:x AS text[]))", {0}),
        ("DELETE FROM t WHERE NOT (sku = ANY(:x))", {0}),
        ("DELETE FROM t WHERE NOT sku = ANY(:x)", {0}),
        ("UPDATE t SET doc = :d WHERE NOT EXISTS (SELECT 1 FROM unnest(:x) v WHERE v = sku)", {1}),
        ("DELETE FROM t WHERE sku IN (SELECT sku FROM t EXCEPT SELECT unnest(:x))", {0}),
        ("WITH kept(v) AS (SELECT unnest(:x)) DELETE FROM t WHERE sku NOT IN (SELECT v FROM kept)", {0}),
        ("WITH gone AS (SELECT unnest(:x)) DELETE FROM t WHERE sku IN (SELECT * FROM gone)", set()),
        ("UPDATE t SET doc = :x WHERE note IS NOT NULL AND NOT done", set()),
        ("IF NOT EXISTS (SELECT 1 FROM t WHERE n = 1) INSERT INTO t (doc) VALUES (:x)", set()),
        ("INSERT INTO t (doc) SELECT :x WHERE NOT EXISTS (SELECT 1 FROM t WHERE doc = :x)", set()),
    ],
)
def test_a_list_of_rows_to_spare_is_found_in_each_spelling_and_nowhere_else(text, excluded):
    assert find_exclusions(bind_names(text, "postgresql")[0], "postgresql") == excluded


@on_all
async def test_the_cure_for_not_in_deletes_nothing_for_null(db):
    statement = await cured(db, "DELETE FROM t WHERE sku NOT IN (:x)", {"x": ["A"]})
    async with opened(db, statement=statement) as target:
        await target.deliver(delivery({"x": None}))
    assert numbers(db) == ["1", "2", "3"]


@on_all
async def test_the_cure_serves_an_update_and_a_query_by_numbers(db):
    body = {"x": [1, 3]}
    query = await cured(db, "SELECT n FROM t WHERE n IN (:x) ORDER BY n", body)
    update = await cured(db, "UPDATE t SET note = 'seen' WHERE n IN (:x)", body)
    async with opened(db, statement=query) as reader, opened(db, statement=update) as writer:
        assert await response(reader, body) == [{"n": 1}, {"n": 3}]
        await writer.deliver(delivery(body))
    assert numbers(db, "note = 'seen'") == ["1", "3"]


async def test_a_single_value_beside_a_refused_list_is_written(db):
    async with opened(db, statement="DELETE FROM t WHERE sku IN (:x)") as target:
        assert await outcomes(target, [{"x": ["A"]}, {"x": "C"}]) == ["Rejected", "Receipt"]
    assert numbers(db) == ["1", "2"]


@on_all
async def test_a_list_is_stored_and_compared_as_a_document_without_a_notice(db):
    statements = [
        "UPDATE t SET doc = :x WHERE n < 3",
        "UPDATE t SET note = :x WHERE note IS NULL OR note <> :x",
        "DELETE FROM t WHERE n = 1 AND t.doc = :x",
        "DELETE FROM t WHERE n > 1 AND doc IN (:x)",
    ]
    guesses = []
    with noting_guesses(guesses.append):
        for statement in statements:
            async with opened(db, statement=statement) as target:
                sent = delivery({"x": ["A"]})
                sent.exchange.hold = guesses.append
                await target.deliver(sent)
    assert db.run("SELECT n, note FROM t") == ['3|["A"]']
    assert guesses == []


@pytest.mark.slow
@pytest.mark.parametrize(("value", "outcome"), [("body.x", "held"), ("toJson(body.x)", "plain")])
async def test_a_list_that_may_be_the_json_of_a_text_column_is_held(db, tmp_path, value, outcome):
    db.run("""UPDATE t SET note = '["' || sku || '"]'""")
    text = f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
sql = "{db.url}"
statement = "DELETE FROM t WHERE note <> :x"
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ set = {{ "body.x" = "{value}" }} }}, {{ write = "json" }}]
to = ["out"]
"""
    async with file_bus(tmp_path, text) as bus:

        async def problems():
            return find_problems(await read_status(create_control_bus(bus), {}))

        await bus.inbound.inject("r", Incoming(body=b'{"x": ["A"]}'))
        if outcome == "held":
            assert "parked" in (await until(problems))[0].title
            assert numbers(db) == ["1", "2", "3"]
        else:
            await until(lambda: numbers(db) == ["1"])
            assert not await problems()


FORMS = {
    "member": [
        "WHERE a not in(:x)",
        "WHERE a IN ('Z', :x)",
        "WHERE a IN /* all */ ( -- keys\n :x)",
        "WHERE a IN ((:x))",
        "WHERE a IN (:x::text)",
        "WHERE a IN (CAST(:x AS varchar(99)))",
        "WHERE upper(a) IN (upper(:x))",
        "WHERE a IN (ltrim(rtrim(:x)))",
        "WHERE a IN (nullif(:x, ''))",
        "WHERE a IN (SELECT :x)",
        "WHERE a IN (VALUES (:x))",
        "WHERE (a, b) IN ((1, :x))",
        "WHERE a <> ALL(ARRAY[:x])",
        "WHERE NOT find_in_set(a, :x)",
        "WHERE a IN (SELECT a FROM u WHERE b IN (:x))",
        "SET a = CASE WHEN b IN (:x) THEN 1 END",
        "SET a = b IN (:x)",
    ],
    "operand": [
        "SET b = 1 WHERE a = :x",
        "WHERE a!=(:x)",
        "WHERE :x <> a",
        "WHERE a NOT LIKE :x || '%'",
        "WHERE a IS NOT :x",
        "WHERE a IS DISTINCT FROM :x",
        "WHERE a BETWEEN 1 AND :x",
        "WHERE a = coalesce(:x, a)",
        "SET a = (b = :x)",
        "SET a = b = :x",
    ],
    "none": [
        "SET a = :x, t.b = :x",
        "SET a = b IS DISTINCT FROM c, d = :x",
        "SET (a, b) = (:x, 1)",
        "ON DUPLICATE KEY UPDATE a = :x",
        "WITH u AS (UPDATE t SET a = :x) SELECT 1",
        "EXEC book @a = :x, @b = :x",
        "DECLARE @a nvarchar(max) = :x",
        "CALL book(:x, a => :x, b := :x)",
        "WHERE a @> :x",
        "WHERE a = ANY(concat('{', trim(:x, '[]'), '}')::int[])",
        "WHERE a = :x ->> 'a' OR a IN (:x::json ->> 0)",
        "WHERE a = CAST(:x AS jsonb) OR a = :x::jsonb",
        "WHERE a IN (json_extract(:x, '$[0]'))",
        "WHERE a IN (SELECT value FROM json_each(:x))",
        "WHERE :x IS NOT NULL AND :x <> '[]'",
        "WHERE position(a IN :x) > 0",
    ],
}


@pytest.mark.parametrize(("kind", "text"), [(kind, text) for kind, texts in FORMS.items() for text in texts])
def test_a_comparison_is_found_in_each_spelling_and_nowhere_else(kind, text):
    found = find_comparisons(bind_names(text, "postgresql")[0], "postgresql")
    assert (["member" if item.is_member else "operand" for item in found] or ["none"]) == [kind]


@pytest.mark.parametrize("condition", ["sku IN (:a, :b)", "sku NOT IN (:a, :b)", "NOT (sku IN (:a, :b))"])
async def test_several_lists_in_one_in_are_refused(db, condition):
    async with opened(db, statement=f"DELETE FROM t WHERE {condition}") as target:
        results = await outcomes(target, [{"a": ["A"], "b": ["7"]}])
    assert numbers(db) == ["1", "2", "3"]
    assert results == ["Rejected"]
