"""The products: where each is found on this machine, what it lacks, and how it is started for a job."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import urlsplit

from despatch_advices import TARGET_BY_KEY
from full_store import copy_full_store
from jobs import DOCUMENT_JOBS, FILE_TO_SQL, FULL_STORE, JOBS, TABLE_ROUTING
from support.servers.databases import PASSWORD

HERE = Path(__file__).resolve().parent
NEEDS = ("faststream", "aio_pika", "aiohttp", "aiokafka", "httptools", "lxml", "msgspec", "uvicorn", "uvloop")
"""What the FastStream jobs import."""
RETAIN = 'retain = { body = "2s", journey = "4s" }'
LONG_RETAIN = 'retain = { body = "365d", journey = "365d" }'
USUAL_JOBS = tuple(name for name in JOBS if name != FULL_STORE.name)
ID_COLUMN = "delivery_id text UNIQUE"
KEEP_PLACES = frozendict(
    from_queue='queue = "orders"',
    from_file='split = "rows"',
    lookup='"from:route:prices"',
    lookup_direct='"from:prices"',
    passed_request='"from:old"',
)
"""The text of a job's table that `keep` may follow."""
SALE_MAP = """[map.sale]
id = 'int(body.id)'
customer = 'body.customer'
country = 'body.country'
sku = 'body.sku'
qty = 'int(body.qty)'
price = 'decimal(body.price)'
sold_on = 'body.sold_on'
note = 'body.note'
"""
"""Three cells become numbers, as in bento/file_to_sql_mapped.yaml."""
NO_CLOUD = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "unused", "AWS_SECRET_ACCESS_KEY": "unused"}
"""Bento's SQL components contain a client of AWS, which must not search for credentials."""


@dataclass(frozen=True)
class Place:
    """Where a job runs: a folder of its own, and the addresses that it may use. The names of its topics begin with
    `prefix`."""

    folder: Path
    broker: str
    port: int
    sink: str
    prefix: str = ""

    @property
    def environment(self) -> dict[str, str]:
        names = {"BROKER": self.broker, "PREFIX": self.prefix, "SINK": self.sink, "PGPASSWORD": PASSWORD}
        return {**names, "PORT": str(self.port), "DROP": str(self.folder / "drop")}


@dataclass(frozen=True)
class Product:
    """`keeps` is what holds a message once its sender is told that it is taken; `missing` says what has to be
    installed, "" for nothing; `command` is for a job, by the name of its routes; `jobs` are those that it does, and in
    `slow_jobs` it is far behind. `consumers` is the number of its members in a group of Kafka. Its table in
    PostgreSQL has the further columns and constraints `table_elements`, which refuse a row if it `is_refused`. If it
    `replaces`, each file takes the place of the rows before it."""

    name: str
    keeps: str
    missing: str
    command: Callable[[str, Place], list[str]]
    jobs: Sequence[str] = USUAL_JOBS
    slow_jobs: Sequence[str] = ()
    is_ours: bool = False
    consumers: int = 1
    environment: Mapping[str, str] = field(default_factory=dict)
    table_elements: Sequence[str] = ()
    is_refused: Callable[[int], bool] = lambda number: False
    replaces: bool = False
    optional_jobs: Sequence[str] = ()
    """Further jobs, which it does only if `--product` names it."""


def esb(python: str = sys.executable, routes: Path = HERE / "routes") -> Product:
    """This bus; its tables are in `routes` with the usual ports, which are exchanged for free ones."""

    def command(job: str, place: Place) -> list[str]:
        text = (routes / f"{job}.toml").read_text()
        (place.folder / "routes.toml").write_text(with_addresses(text, place))
        if "include = " in text:
            shutil.copytree(routes / "documents", place.folder, dirs_exist_ok=True)
        if job == TABLE_ROUTING.name:
            write_targets_for_esb(place.folder)
        return [str(Path(python).parent / "esb"), "run"]

    return Product("esb", "its outbox", "", command, is_ours=True, table_elements=[ID_COLUMN])


def esb_of_checkout(checkout: Path) -> Product:
    """The esb of another checkout, with the configurations of its own benchmarks: it may not read those of this one."""
    other = esb(str(checkout / ".venv" / "bin" / "python"), checkout / "benchmarks" / "peers" / "routes")
    return replace(other, name=f"esb of {checkout.name}", is_ours=False)


def write_targets_for_esb(folder: Path) -> None:
    rows = "".join(f"{key},{target}\n" for key, target in TARGET_BY_KEY.items())
    (folder / "lookups").mkdir()
    (folder / "lookups" / "targets.csv").write_text(f"key,to\n{rows}")


def esb_counting(python: str = sys.executable) -> Product:
    """This bus with `keep = "undelivered"`, for the jobs that have a place for that key."""

    def command(job: str, place: Place) -> list[str]:
        started = esb(python).command(job, place)
        table = place.folder / "routes.toml"
        text = table.read_text().replace(', keep = "all"', "")
        table.write_text(text.replace(KEEP_PLACES[job], f'{KEEP_PLACES[job]}, keep = "undelivered"'))
        return started

    return Product("esb keeping undelivered", "its outbox", "", command, list(KEEP_PLACES), is_ours=True)


def esb_with_workers(python: str = sys.executable) -> Product:
    """This bus as two processes, which share the partitions, the queue or the connections."""

    def command(job: str, place: Place) -> list[str]:
        return [*esb(python).command(job, place), "--workers", "2"]

    return replace(
        esb(python),
        name="esb with 2 workers",
        command=command,
        jobs=["from_kafka"],
        optional_jobs=[job.name for job in DOCUMENT_JOBS],
        consumers=2,
    )


def esb_with_store(kept: int, cache: Path) -> Product:
    """This bus with so many messages in its store at the start. It prunes none. `cache` is a folder for the store."""

    def command(job: str, place: Place) -> list[str]:
        started = esb().command(job, place)
        table = place.folder / "routes.toml"
        table.write_text(table.read_text().replace(RETAIN, LONG_RETAIN))
        if kept:
            copy_full_store(table, kept, cache)
        return started

    name = f"esb with {kept:,} kept" if kept else "esb with an empty store"
    return Product(name, "its outbox", "", command, [FULL_STORE.name], is_ours=kept > 0)


def esb_to_sql(name: str, changes: Mapping[str, str]) -> Product:
    """This bus at `file_to_sql`. Each text of its routes that is a key of `changes` is replaced by the value."""

    def command(job: str, place: Place) -> list[str]:
        started = esb().command(job, place)
        table = place.folder / "routes.toml"
        for text, other in changes.items():
            table.write_text(table.read_text().replace(text, other))
        return started

    return Product(name, "its outbox", "", command, [FILE_TO_SQL.name], is_ours=True)


def ways_to_sql() -> list[Product]:
    """This bus with other usual settings for a large file."""
    id_column = 'id_column = "delivery_id"'
    no_ids = {id_column: "safe_to_repeat = true"}
    upsert = {id_column: 'upsert = "id"'}
    keys = {"[route.sales]": '[route.sales]\nkeys = { sale = "{body.id}" }'}
    mapped = {"[route.sales]": f"{SALE_MAP}\n[route.sales]", "{ write": '{ map = "sale" }, { write'}
    return [
        esb_to_sql("esb with a map", mapped | no_ids),
        replace(esb_to_sql("esb replacing with a map", mapped | {id_column: 'replace = "all"'}), replaces=True),
        esb_to_sql("esb without IDs", no_ids),
        replace(esb_to_sql("esb with upsert", upsert), table_elements=["PRIMARY KEY (id)"]),
        replace(
            esb_to_sql("esb with bad rows", no_ids),
            table_elements=["CHECK (id % 1000 <> 321)"],
            is_refused=lambda number: number % 1000 == 321,
        ),
        replace(esb_to_sql("esb with keys", keys), table_elements=[ID_COLUMN]),
    ]


def bare_copy() -> Product:
    """The floor of `file_to_sql`."""
    command = [sys.executable, str(HERE / "bare_copy.py")]
    return Product("COPY", "the file", "", lambda job, place: command, [FILE_TO_SQL.name])


def bare_loop() -> Product:
    """The floor of the MLLP jobs."""
    command = [sys.executable, str(HERE / "bare_mllp.py")]
    return Product("bare loop", "one SQLite table", "", lambda job, place: command, ["from_mllp", "from_mllp_one"])


def jobs_with_files(folder: Path) -> list[str]:
    return [name for name in USUAL_JOBS if any(folder.glob(f"{JOBS[name].routes}.*"))]


def in_batches(product: Product, consumers: int) -> Product:
    """The product with code of our own that converts and sends a whole batch of records."""
    name = f"{product.name} in batches"
    batches = {"BATCHES": "1"}
    return replace(product, name=name, jobs=["from_kafka"], slow_jobs=(), consumers=consumers, environment=batches)


def with_addresses(table: str, place: Place) -> str:
    """The table with the addresses of a place."""
    text = table.replace("amqp://127.0.0.1:5672/", place.broker.replace("guest:guest@", ""))
    text = text.replace("postgresql://esb@127.0.0.1:5432/postgres", place.broker)
    text = text.replace("127.0.0.1:9092", place.broker).replace('"shop.', f'"{place.prefix}')
    text = text.replace("127.0.0.1:8080", f"127.0.0.1:{place.port}").replace("http://127.0.0.1:9090/orders", place.sink)
    return text.replace("127.0.0.1:9090", urlsplit(place.sink).netloc)


def camel(which: Callable[[str], str | None] = shutil.which) -> Product:
    """Apache Camel; Maven builds it once."""
    absent = [name for name in ("mvn", "java") if which(name) is None]

    def command(job: str, place: Place) -> list[str]:
        built = HERE / "camel" / "target" / "classpath"
        words = [str(which("mvn")), "-q", "-B", "compile", "dependency:build-classpath", f"-Dmdep.outputFile={built}"]
        changed = max(newest(HERE / "camel" / "src"), (HERE / "camel" / "pom.xml").stat().st_mtime)
        if not built.exists() or changed > built.stat().st_mtime:
            subprocess.run(words, cwd=HERE / "camel", check=True, stdout=sys.stderr)
            built.touch()  # Maven does not write an unchanged file
        path = f"{HERE / 'camel' / 'target' / 'classes'}:{built.read_text()}"
        return [
            str(which("java")),
            "-Xmx1g",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp",
            path,
            "peers.Jobs",
            job,
        ]

    jobs = [name for name in USUAL_JOBS if JOBS[name] not in (FILE_TO_SQL, *DOCUMENT_JOBS)]
    slow_jobs = ["from_queue", "from_kafka", "from_file"]
    return Product("Camel", "the broker", " and ".join(absent), command, jobs, slow_jobs, consumers=16)


def newest(folder: Path) -> float:
    return max(path.stat().st_mtime for path in folder.rglob("*"))


def bento(program: str = "", which: Callable[[str], str | None] = shutil.which) -> Product:
    """Bento, by its program."""
    found = which(program or "bento")

    def command(job: str, place: Place) -> list[str]:
        if job == TABLE_ROUTING.name:
            write_targets_for_bento(place.folder)
        return [str(found), "-c", str(HERE / "bento" / f"{job}.yaml")]

    missing = "" if found else program or "bento"
    keeps = "the broker or the sender; in from_http its SQLite buffer"
    jobs = jobs_with_files(HERE / "bento")
    environment = {**NO_CLOUD, "MAPPINGS": str(HERE / "bento" / "mappings")}
    return Product("Bento", keeps, missing, command, jobs, slow_jobs=["from_http"], environment=environment)


def write_targets_for_bento(folder: Path) -> None:
    (folder / "targets.blobl").write_text(f"map target {{\n  root = {json.dumps(TARGET_BY_KEY)}.get(this)\n}}\n")


def with_map(product: Product) -> Product:
    """Bento at `file_to_sql` with the mapping that esb has there."""
    return replace(
        product,
        name="Bento with a map",
        command=lambda job, place: product.command(f"{job}_mapped", place),
        jobs=[FILE_TO_SQL.name],
    )


def faststream(python: str = "", lacks: Callable[[str], str] | None = None) -> Product:
    """FastStream, by the Python that has it. It has no source of files."""
    python = python or sys.executable

    def command(job: str, place: Place) -> list[str]:
        return [python, str(HERE / "faststream" / f"{job}.py")]

    missing, jobs = (lacks or lacking)(python), jobs_with_files(HERE / "faststream")
    return Product("FastStream", "the broker", missing, command, jobs, slow_jobs=jobs, consumers=16)


def lacking(python: str) -> str:
    """Which of the packages that Python does not have."""
    code = f"import importlib.util as u; print(*(n for n in {NEEDS} if u.find_spec(n) is None))"
    try:
        done = subprocess.run([python, "-c", code], capture_output=True, text=True, check=False, cwd="/")
    except OSError:
        return python
    return ", ".join(done.stdout.split()) if done.returncode == 0 else python


def found(kept: int, cache: Path, options: Mapping[str, str] = os.environ) -> list[Product]:
    """All of them, esb first: PEERS_BENTO and PEERS_FASTSTREAM name a program and a Python that are not on the path."""
    java, python = camel(), faststream(options.get("PEERS_FASTSTREAM", ""))
    go = bento(options.get("PEERS_BENTO", ""))
    peers = [java, in_batches(java, 2), go, with_map(go), python, in_batches(python, 1)]
    stores = [esb_with_store(kept, cache), esb_with_store(0, cache)]
    return [esb(), esb_counting(), esb_with_workers(), *ways_to_sql(), *stores, *peers, bare_loop(), bare_copy()]
