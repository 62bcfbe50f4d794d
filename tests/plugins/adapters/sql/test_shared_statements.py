"""The orders of a transaction share their statements, and end as if each was written alone."""

import asyncio
import random
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace
from support.fault_proxy import CHUNK, Proxy
from support.servers.databases import PASSWORD, Server, mariadb_server, postgresql_server
from support.sql_drivers import OWN_MARKS
from support.sql_targets import delivery, opened, outcomes

pytestmark = pytest.mark.slow

SERVERS = {"postgresql": postgresql_server, "mariadb": mariadb_server}
GENERATED = {"postgresql": "serial", "mariadb": "integer AUTO_INCREMENT"}
LINES = {"table": "orders", "lines": {"lines": "items.head", "notes": "notes.head"}}
STATE = """SELECT number, city, rush FROM orders ORDER BY id;
    SELECT number, sku, price, unit FROM items JOIN orders ON head = id ORDER BY nr;
    SELECT number, note FROM notes JOIN orders ON head = id ORDER BY id, note; SELECT count(*) FROM picks"""


class CountingProxy(Proxy):
    round_trips = 0
    _is_asking = False

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, to_server: bool) -> None:
        while not reader.at_eof():
            writer.write(await reader.read(CHUNK))
            self.round_trips += to_server and not self._is_asking
            self._is_asking = to_server
        raise ConnectionResetError


@pytest.fixture(scope="module", params=[pytest.param(name, marks=OWN_MARKS[name]) for name in SERVERS])
def db(request: pytest.FixtureRequest) -> Iterator[Server]:
    with SERVERS[request.param]() as server:
        yield server


def create_tables(db: Server, id_type: str = "", number_type: str = "varchar(9)") -> None:
    to_head = "head integer, FOREIGN KEY (head) REFERENCES orders (id)"
    db.run(f"""DROP TABLE IF EXISTS picks, items, notes, orders;
        CREATE TABLE orders (id {id_type or GENERATED[db.kind]} PRIMARY KEY, number {number_type} UNIQUE, city text,
            rush integer DEFAULT 7, total decimal(9,2), did varchar(99) UNIQUE);
        CREATE TABLE items (nr {GENERATED[db.kind]} PRIMARY KEY, sku varchar(9) CHECK (sku <> 'bad'),
            price decimal(9,2), unit varchar(9) DEFAULT 'piece', {to_head});
        CREATE TABLE notes (note integer, {to_head});
        CREATE TABLE picks (item integer, FOREIGN KEY (item) REFERENCES items (nr) ON DELETE CASCADE)""")


@pytest.mark.parametrize("options", [{}, {"id_column": "did"}, {"upsert": "number"}, {"upsert": "id"}], ids=str)
async def test_an_order_takes_far_less_than_a_round_trip(db: Server, options: dict[str, str]) -> None:
    has_ids = options == {"upsert": "id"}
    create_tables(db, "integer" if has_ids else "")
    deliveries = []
    for number in range(200):
        lines = [{"sku": str(number), "price": 1}, {"sku": str(number)}, {"price": 1.5, "sku": str(number)}]
        order: dict[str, Any] = {"number": str(number), "total": number % 3 or 0.5, "lines": lines}
        if has_ids:
            order["id"] = number
        if number % 2 and options != {"upsert": "number"}:
            order["city"] = None
        deliveries.append(delivery(order))
    async with CountingProxy(db.port).serving() as proxy:
        distant = replace(db, url=db.url.replace(str(db.port), str(proxy.port)))
        async with opened(distant, **LINES, **options) as target:
            await target.deliver_many(deliveries[:100])
            proxy.round_trips = 0
            await target.deliver_many(deliveries if options else deliveries[100:])
    assert proxy.round_trips < 50
    assert db.run("SELECT count(*) FROM items JOIN orders ON head = id AND sku = number") == ["600"]


def random_order(chance: random.Random) -> dict[str, Any]:
    def some(**fields: Any) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if chance.random() < 0.6}

    skus = chance.choices(["x", "y", "bad"], [50, 50, 1], k=chance.randrange(4))
    lines = [{"sku": sku, **some(price=chance.choice([1, 2.5, None]), unit="kg")} for sku in skus]
    order = {"number": chance.choice("aAä") + str(chance.randrange(20)), **some(city=chance.choice("uv"), rush=1)}
    if chance.random() < 0.9:
        order |= {"lines": lines, "notes": [{"note": chance.randrange(9)}]}
    return order


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 6))])
@pytest.mark.parametrize("options", [{}, {"upsert": "number"}], ids=str)
async def test_rows_and_refusals_equal_those_of_single_orders(db: Server, options: dict[str, str], seed: int) -> None:
    chance = random.Random(seed)
    deliveries = [delivery(random_order(chance)) for _ in range(150 if seed else 35)]
    ends = []
    for size in (1, 5):
        create_tables(db)
        results = []
        async with opened(db, **LINES, **options) as target:
            for begin in range(0, len(deliveries), size):
                if begin == 20:
                    db.run("INSERT INTO picks SELECT nr FROM items ORDER BY nr LIMIT 4")
                results += await target.deliver_many(deliveries[begin : begin + size])
        ends.append((list(map(repr, results)), db.run(STATE)))
    assert ends[0] == ends[1]


async def test_the_later_of_two_spellings_of_a_key_replaces_the_lines(db: Server) -> None:
    create_tables(db, number_type="uuid")
    key = "123e4567-e89b-12d3-a456-426614174000"
    orders = [{"number": key, "lines": [{"sku": "old"}]}, {"number": key.replace("-", ""), "lines": [{"sku": "new"}]}]
    async with opened(db, **LINES, upsert="number") as target:
        assert await outcomes(target, [orders]) == ["Receipt"]
    assert db.run("SELECT sku FROM items") == ["new"]


async def test_a_line_cannot_refer_to_a_later_order(db: Server) -> None:
    create_tables(db)
    db.run("ALTER TABLE notes ADD FOREIGN KEY (note) REFERENCES orders (id)")
    async with opened(db, **LINES) as target:
        assert await outcomes(target, [{"id": 1, "notes": [{"note": 2}]}, {"id": 2}]) == ["Rejected", "Receipt"]


async def test_a_trigger_of_another_user_sees_the_lines_of_earlier_orders(db: Server) -> None:
    create_tables(db)
    trigger = "CREATE TRIGGER counting BEFORE INSERT ON orders FOR EACH ROW"
    count = "NEW.rush = (SELECT count(*) FROM notes)"
    if db.kind == "mariadb":
        db.run(f"{trigger} SET {count}; GRANT SELECT, INSERT ON shop.* TO clerk@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'")
    else:
        db.run(f"""CREATE FUNCTION counting() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {count}; RETURN NEW; END';
            {trigger} EXECUTE FUNCTION counting(); CREATE ROLE clerk LOGIN PASSWORD '{PASSWORD}';
            GRANT SELECT, INSERT ON orders, items, notes TO clerk""")
    async with opened(replace(db, url=db.url.replace("//esb@", "//clerk@")), **LINES) as target:
        await outcomes(target, [{"id": number, "notes": [{"note": 1}]} for number in (1, 2, 3)])
    assert db.run("SELECT rush FROM orders ORDER BY id") == ["0", "1", "2"]
