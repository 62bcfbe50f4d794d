"""`esb check` warns of a path whose spelling matches nothing, and the spelling that it gives has the effect."""

import json
import re
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import pytest
from lxml import etree
from support.dry_runs import run_command
from support.small_configs import found, registry

import esb
from esb import Reply
from esb.config.loader import load_with_problems
from esb.message.masking.masks import Mask
from esb.message.trees.path_spelling import FormatNames, find_misspelling
from esb.network.callers.claims import claim_at
from esb.testing.harness import open_config_harness, write_config

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[secrets]\nfield-key = "file:key"\n'
FILES = {
    "key": "a-key-that-only-these-tests-ever-use",
    "lookups/d.csv": "id,name\n1,bolt\n",
    "contracts/c@1.toml": '[field]\n"Order.Result" = { type = "int" }\n',
}
XML = '<Order xmlns:n="urn:n"><Line id="01"><n:Qty>007</n:Qty></Line></Order>'
JSON = '{"Order": {"Line": [{"Qty": "007"}]}}'
HL7 = "MSH|^~\\&|A|B|C|D|2026||ORU^R01|1|P|2.5\rOBX|007\r"
ASTM = "H|\\^&\rP|1\rO|1\rR|1|^^^GLU|007\rL|1\r"
QTY = "Order.Line.Qty"
FOREIGN = (
    "Order/Line/Qty",
    "/Order/Line/Qty",
    "$.Order.Line.Qty",
    ".Order.Line.Qty",
    "body.Order.Line.Qty",
    "Order.Line[0].Qty",
    "Order.Line[].Qty",
    "Order.Line[id=01].Qty",
    "Order.Line.*.Qty",
    "Order.Line.0.Qty",
    "Order.Line.Qty ",
    "$['Order']['Line']['Qty']",
)
STARS = ("Order.Line[*].Qty", "Order.Line.Qty[*]", "$.Order.Line[*].Qty")
OF_XML = ("Order.Line.n:Qty", "Order. Line.Qty", "/n:Order/n:Line[1]/n:Qty/text()")
IN_BODY = ("body.Order/Line/Qty", "body./Order/Line/Qty", "body.$.Order.Line.Qty", "body.Order.Line.*.Qty")
IN_BODY += ("body.Order.Line.0.Qty",)
IN_XML_BODY = (*IN_BODY, "body.Order.Line.n:Qty")
ONE_SLASH = ("body.Order/Result",)


class Trial(NamedTuple):
    """Steps with PATH in them, a body, a right path, and its wrong spellings."""

    steps: str
    body: str
    right: str
    wrong: Sequence[str]


def edits(step: str) -> list[Trial]:
    return [
        Trial(f'{{ read = "json" }}, {step}', JSON, f"body.{QTY}", IN_BODY),
        Trial(f'{{ read = "xml" }}, {step}', XML, f"body.{QTY}", IN_XML_BODY),
        Trial(f'{{ read = "xml" }}, {step}', XML, "body.Order.Line.@id", ["body.Order.Line@id", "body.Order/Line/@id"]),
        Trial(f'{{ read = "csv" }}, {step}', "Qty,b\n007,1\n", "body.rows.Qty", ["body.rows/Qty", "body.rows.*.Qty"]),
        Trial(f'{{ read = "hl7" }}, {step}', HL7, "body.OBX.1", ["body.OBX/1"]),
        Trial(f'{{ read = "astm" }}, {step}', ASTM, "body.L.2", ["body.L-2"]),
    ]


def result_into(step: str) -> list[Trial]:
    return [Trial(f'{{ read = "json" }}, {step}', JSON, "body.Order.Result", ONE_SLASH)]


def response_lists(step: str) -> list[Trial]:
    return [Trial(f'{{ read = "json" }}, {{ {step}, into = "body.r", arrays = [PATH] }}', JSON, QTY, FOREIGN)]


TRIALS = {
    "step.read types": [
        Trial('{ read = "json", types = { PATH = "int" } }', JSON, QTY, FOREIGN + STARS),
        Trial('{ read = "hl7", types = { PATH = "int" } }', HL7, "OBX.1", ["OBX/1", "body.OBX.1"]),
    ],
    "step.read arrays": [Trial('{ read = "yaml", arrays = [PATH] }', JSON, QTY, FOREIGN)],
    "codec.xml types": [
        Trial('{ read = "xml", types = { PATH = "int" } }', XML, QTY, FOREIGN + STARS + OF_XML),
        Trial('{ read = "xml", types = { PATH = "int" } }', XML, "Order.Line.@id", ["Order.Line@id", "Order/Line/@id"]),
    ],
    "codec.xml arrays": [Trial('{ read = "xml", arrays = [PATH] }', XML, QTY, FOREIGN + OF_XML)],
    "codec.json arrays": [Trial('{ read = "json", arrays = [PATH] }', JSON, QTY, FOREIGN)],
    "codec.jsonl arrays": [Trial('{ read = "jsonl", arrays = [PATH] }', JSON, QTY, FOREIGN)],
    "codec.csv types": [
        Trial('{ read = "csv", types = { PATH = "int" } }', "a,b\n7,1\n", "a", ["rows.a", "body.rows[*].a", "$.a"])
    ],
    "codec.xlsx types": [
        Trial(
            '{ read = "csv" }, { write = "xlsx" }, { read = "xlsx", types = { PATH = "text" } }',
            "a,b\n7,1\n",
            "a",
            ["rows[*].a"],
        )
    ],
    "step.enrich arrays": response_lists('enrich = "asked", with = "x"'),
    "step.ask arrays": response_lists('ask = "asked"'),
    "step.hash hash": edits("{ hash = [PATH] }"),
    "step.tokenize tokenize": edits("{ tokenize = [PATH] }")[:2],
    "step.encrypt encrypt": edits("{ encrypt = [PATH] }")[:2],
    "step.decrypt decrypt": edits(f'{{ tokenize = ["body.{QTY}"] }}, {{ decrypt = [PATH] }}')[:2],
    "step.remove remove": edits("{ remove = [PATH] }"),
    "step.set set": [Trial('{ read = "json" }, { set = { PATH = "1" } }', JSON, "body.Order.Line[*].Qty", IN_BODY[3:])],
    "step.split split": [Trial('{ read = "json" }, { split = PATH }', JSON, "body.Order.Line", ["body.Order/Line"])],
    "step.repair set": [
        Trial(
            '{ read = "json" }, { repair = "c@1", set = { PATH = "1" } }',
            '{"Order": {"Result": "x"}}',
            "body.Order.Result",
            ONE_SLASH,
        )
    ],
    "step.map into": result_into('{ map = "m", into = PATH }'),
    "step.enrich into": result_into('{ enrich = "asked", with = "x", into = PATH }'),
    "step.ask into": result_into('{ ask = "asked", into = PATH }'),
    "step.template into": result_into('{ template = "text", text = "x", into = PATH }'),
    "step.decide into": result_into('{ decide = "d", into = PATH }'),
    "step.loop into": result_into('{ loop = "asked", while = "false", most = 2, into = PATH }'),
    "step.saga into": result_into('{ saga = [{ ask = "asked", undo = "asked" }], into = PATH }'),
}
SECTIONS = """[target.asked]
memory = "asked"
[map.m]
x = "1"
[decision.d]
csv = "d.csv"
when = { id = "1" }
"""
TRIED_BELOW = {
    "bus hide",
    *(f"auth {key}" for key in ("caller_claim", "scope_claim", "groups_claim", "fields")),
    *(f"{adapter} secrets" for adapter in ("source.poll", "target.http", "target.soap")),
    *(f"{kind}.soap mtom" for kind in ("source", "target")),
    *("source.poll page", "step.enrich page"),
    "step.check check",
    "step.read shape",
}
REFUSED = {"codec.xml cdata", "step.hl7_ack fields"}
"""Another spelling is an error of `esb check`, or has the same effect."""
WITHOUT_PATHS = {
    *("defaults missing", "route missing", "policy missing", "route order_by", "case when", "batch result_key"),
    *("source successor", "auth resource", "auth claims", "source.http http", "source.http form"),
    *(f"source.{name} order" for name in ("file", "ftp", "s3", "sftp", "smb")),
    *(f"source.{name} done" for name in ("ftp", "sftp", "smb")),
    *("source.as2 path", "source.poll cursor", "step.enrich cursor"),
    *("source.soap operation", "source.soap path", "target.soap ok", "target.read_file name", "target.http upload"),
    *(f"target.sql {key}" for key in ("lines", "arguments", "statement", "ignore")),
    *(f"step.{name} key" for name in ("decrypt", "encrypt", "hash", "tokenize")),
    *("step.gather into", "codec.csv delimiter", "codec.csv quote", "codec.json nulls", "codec.jsonl nulls"),
    *(f"codec.xml {key}" for key in ("mode", "max_size", "root", "empty", "order")),
    *(f"codec.{name} registry" for name in ("avro", "json_schema", "protobuf")),
    *("codec.protobuf unknown", "codec.fixed layout", "codec.hl7 newline", "codec.x12 separators"),
}
"""Their descriptions speak of fields or paths, but they take a word, an expression, a file, a column or a parameter."""


def routes(steps: Sequence[str]) -> str:
    text = ""
    for number, do in enumerate(steps):
        text += (
            f'[route.r{number}]\nfrom = {{ memory = "r{number}" }}\ndo = [{do}, {{ write = "json" }}]\nto = ["out"]\n'
        )
    return text + '[target.out]\nmemory = "out"\n'


def hints(text: str, **files: str) -> list[str]:
    return [problem.hint for problem in found(HEAD + text, **files) if problem.code == "W956"]


def advised(text: str, **files: str) -> str:
    """The spelling that the only warning gives."""
    advice = hints(text, **files)
    assert len(advice) == 1, found(HEAD + text, **files)
    return advice[0].split('"')[1]


def test_each_option_whose_description_names_a_path_or_a_field_is_listed_here() -> None:
    words = tomllib.loads((Path(esb.__file__).parent / "config/tools/words.toml").read_text())
    described = {
        f"{section} {key}"
        for section, keys in words.items()
        for key, entry in keys.items()
        if re.search(r"\b(path|field|element|claim)s?\b", entry["about"]) and entry["example"][0] in "\"'[{"
    }
    components = registry().components.items()
    declared = {f"{kind}.{name} {key}" for (kind, name), component in components for key in component.path_options}
    assert described - {*TRIALS, *TRIED_BELOW, *REFUSED, *WITHOUT_PATHS} == set()
    assert declared - {*TRIALS, *TRIED_BELOW} == set()


@pytest.mark.slow
@pytest.mark.parametrize("option", TRIALS)
@pytest.mark.soak(ci_step=4)
async def test_a_wrong_spelling_is_named_and_the_advised_one_has_the_effect(option: str, tmp_path: Path) -> None:
    tried = [(trial, path) for trial in TRIALS[option] for path in (trial.right, *trial.wrong)]
    steps = [trial.steps.replace("PATH", json.dumps(path)) for trial, path in tried]
    _, problems = load_with_problems(write_config(tmp_path, HEAD + SECTIONS + routes(steps), FILES), registry(), {})
    assert [str(problem) for problem in problems if problem.severity == "error"] == []
    advice = {problem.place.split(".")[1]: problem.hint for problem in problems if problem.code == "W956"}
    assert list(advice) == [f"r{number}" for number, (trial, path) in enumerate(tried) if path != trial.right]

    meant = {route: hint.split('"')[1] for route, hint in advice.items()}
    corrected = [(trial, meant[f"r{number}"]) for number, (trial, path) in enumerate(tried) if path != trial.right]
    runs = list(dict.fromkeys((trial.steps, trial.body, path) for trial, path in tried + corrected))
    results = dict(zip(runs, await deliver(runs, tmp_path), strict=True))
    for trial, path in corrected:
        assert results[trial.steps, trial.body, path] == results[trial.steps, trial.body, trial.right] != [], path
    for trial, path in tried:
        is_right = results[trial.steps, trial.body, path] == results[trial.steps, trial.body, trial.right]
        assert is_right == (path == trial.right), path


async def deliver(runs: Sequence[tuple[str, str, str]], folder: Path) -> list[list[str]]:
    """The bodies that the target gets for each of the steps, a body and a path. Encrypted values look alike."""
    steps = [do.replace("PATH", json.dumps(path)) for do, _, path in runs]
    file = write_config(folder, HEAD + SECTIONS + routes(steps), FILES)
    (folder / "key").chmod(0o600)
    config, _ = load_with_problems(file, registry(), {})
    results = []
    async with open_config_harness(config, registry(), folder) as harness:
        harness.targets["asked"].answer(*[Reply(body=JSON.encode(), media_type="application/json")] * len(runs))
        for number, (_, body, _) in enumerate(runs):
            harness.targets["out"].forget()
            await harness.send(f"r{number}", body)
            await harness.settled()
            results.append([re.sub(r'"enc[^"]+"', '"enc"', sent.decode()) for sent in harness.targets["out"].bodies])
    return results


@pytest.mark.parametrize(
    "path",
    [
        "body.customer.birthday",
        "customer.birthday",
        "$.customers[*].birthday",
        "$..birthday",
        "*.birthday",
        "/customer/birthday",
        "customer/@birthday",
        "@birthday",
        "c:birthday",
        "birthday[*]",
        "customer['birthday']",
        " birthday",
    ],
)
def test_a_path_in_hide_is_named_and_the_advised_name_hides_the_value(path: str) -> None:
    name = advised(f"[bus]\nhide = [{json.dumps(path)}]\n")
    for body in ('{"customer": {"birthday": "1980"}}', '<customer birthday="1980"/>', "<birthday>1980</birthday>"):
        assert "1980" in Mask([path]).body(body)
        assert "1980" not in Mask([path, name]).body(body)
    assert hints(f"[bus]\nhide = {json.dumps([path, name])}\n") == []


@pytest.mark.parametrize("key", ["caller_claim", "scope_claim", "groups_claim"])
def test_the_advised_path_of_a_claim_finds_it(key: str) -> None:
    login = '[auth.a]\noidc = "https://login.example.org"\nid = "esb"\nsecret = "secret:field-key"\n' + key
    claims = {"realm": {"roles": ["a"]}}
    for path in ("$.realm.roles", "realm/roles", "realm.roles[*]"):
        assert claim_at(claims, path) is None
        assert claim_at(claims, advised(f'{login} = "{path}"\n')) == ["a"]
    assert hints(f'{login} = "https://example.org/roles"\n') == []


@pytest.mark.parametrize(
    "section",
    [
        '[target.t]\nhttp = "POST https://erp.example.org"\nsecrets = { PATH = "secret:field-key" }\n',
        '[route.r]\nto = []\n[route.r.from]\npoll = "POST https://erp.example.org"\nevery = "1m"\n'
        'secrets = { PATH = "secret:field-key" }\n',
        '[auth.a]\nlogin = "POST https://erp.example.org"\nfields = { PATH = "{body.token}" }\n',
    ],
)
def test_the_advised_path_of_a_secret_is_its_field_in_the_request(section: str) -> None:
    from esb_plugins.adapters.http.body_secrets import write_secrets

    def written(path: str) -> object:
        return json.loads(write_secrets(b'{"logins": [{"key": ""}]}', "application/json", {path: "s"})[0])

    for path in ("logins[0].key", "$.logins.0.key", "/logins/0/key"):
        assert written(path) != {"logins": [{"key": "s"}]}
        assert written(advised(section.replace("PATH", json.dumps(path)))) == {"logins": [{"key": "s"}]}
    assert hints(section.replace("PATH", '"logins[0][key]"')) == []


def test_the_advised_paths_of_soap_find_their_elements() -> None:
    from esb_plugins.adapters.http.body_secrets import write_secrets
    from esb_plugins.adapters.soap.mtom import find_attachments

    target = '[target.t]\nsoap = "contracts/s.wsdl"\noperation = "Put"\n'
    source = '[bus]\nhttp = "127.0.0.1:8080"\n[route.r]\nto = []\n[route.r.from]\nsoap = "contracts/s.wsdl"\n'
    body = etree.fromstring("<Body><Order><Scan>QQ==</Scan></Order></Body>")
    for section in (target, source):
        assert find_attachments(body, ["Order.Scan"]) == []
        assert len(find_attachments(body, [advised(section + 'mtom = ["Order.Scan"]\n')])) == 1
    path = advised(target + 'secrets = { "body.Order/Key" = "secret:field-key" }\n')
    assert (
        write_secrets(b"<Order/>", "text/xml", {path.removeprefix("body."): "s"})[0] == b"<Order><Key>s</Key></Order>"
    )


@pytest.mark.parametrize("steps", ['{ read = "xml" }, { check = "c@1" }', '{ read = "json", shape = "c@1" }'])
def test_a_line_of_a_field_list_is_named_at_the_step_that_uses_it(steps: str) -> None:
    contract = '[field]\n"Order/Line/Qty" = { type = "int", class = "pii" }\n'
    assert advised(routes([steps]), **{"contracts__c@1": contract}) == QTY
    assert hints(routes([steps]), **{"contracts__c@1": contract.replace("/", ".")}) == []


@pytest.mark.parametrize(
    "steps",
    [
        '{ read = "csv", types = { "km/h" = "int", "x[*]" = "int", body = "text", "No." = "int", rows = "int" } }',
        '{ read = "csv" }, { split = "rows" }, { hash = ["body.km/h"] }, { set = { "body.EUR/kg" = "1" } }',
        '{ read = "form", types = { "ids[]" = "int", "user[0][age]" = "int" } }',
        '{ read = "json", types = { body = "text", "@id" = "int", "dc:date" = "date", "years.2026.sum" = "int" } }',
        '{ read = "json", types = { "Size [cm]" = "int", "No." = "int", "https://example.org/age" = "int" } }',
        '{ read = "json", arrays = ["", "lines[*]", "lines[*].tags[*]"] }',
        """{ read = "json" }, { hash = ["body['a/b']", "body.body.iban", "body.l[unit=km/h].x", "body.y.2026"] }""",
        '{ read = "xml", types = { "body.Größe" = "int", "a.b-c.@xml:lang" = "text" }, arrays = ["body.p[*]"] }',
        '{ read = "xml", prefixes = true, types = { "o:Order.o:Qty" = "int" } }, { remove = ["body.o:Order.o:Note"] }',
        '{ read = "xml" }, { set = { "body.Order.x:Note" = "1" } }, { remove = ["body.Order.Line[@t=a:b].#text"] }',
        '{ read = "hl7", types = { "PID-7" = "date" } }, { remove = ["body.Z*", "body.PID-3.1"] }',
        '{ read = "json" }, { map = "m" }, { set = { "body.EUR/kg" = "1" } }',
    ],
)
def test_names_that_a_format_really_has_are_not_named(steps: str) -> None:
    hide = '[bus]\nhide = ["Date of birth", "No.", "Name / Title", "user[age]", "customer.iban"]\n'
    problems = found(HEAD + hide + '[map.m]\nx = "1"\n' + routes([steps]))
    assert [str(item) for item in problems if item.code == "W956" or item.severity == "error"] == []


@pytest.mark.parametrize("path", ["//Qty", "$..Qty", "*.Qty", "Order.Order Line.Qty", "Order.Q*"])
def test_no_spelling_is_guessed_for_a_path_that_lacks_names(path: str) -> None:
    fault = find_misspelling(path, "fields", FormatNames(is_xml=True))
    assert (fault.is_certain, fault.meant) == (True, "")


@pytest.mark.parametrize("option", ['types = { Qty = "int" }', 'arrays = ["Line[*]"]'])
def test_a_name_of_xml_without_its_root_is_named(option: str) -> None:
    steps = f'{{ read = "xml", {option} }}'
    assert hints(routes([steps])) == ["write each name from the root, with dots between them"]


async def test_a_json_field_may_have_such_a_name(tmp_path: Path) -> None:
    steps = '{ read = "json", types = { PATH = "int" } }'
    runs = [
        (steps, '{"a/b": "07"}', "a/b"),
        (steps, '{"x[*]": "07"}', "x[*]"),
        (steps, '{"body":{"n":"07"}}', "body.n"),
    ]
    results = await deliver(runs, tmp_path)
    assert results == [['{"a/b":7}'], ['{"x[*]":7}'], ['{"body":{"n":7}}']]


def test_the_finding_fails_the_check_until_it_is_waived(tmp_path: Path) -> None:
    steps = '{ read = "json", types = { PATH = "int" } }'
    text = HEAD + routes([steps.replace("PATH", '"a/b"')])
    code, output = run_command("check", "-f", str(write_config(tmp_path, text, FILES)))
    assert code == 2
    assert '"a/b" in types has no effect, unless a field is really named "a/b". This blocks the start' in output
    assert 'Hint: write "a.b"' in output
    text += '[[waive]]\ncode = "W956"\nat = "route.r0"\nreason = "the name"\nuntil = 2999-12-31\n'
    assert "unless a field" not in run_command("check", "-f", str(write_config(tmp_path, text, FILES)))[1]


@pytest.mark.parametrize(
    "sections",
    [
        '[target.t]\nmemory = "t"\naccepts = "c@1"\n[route.r]\nfrom = { memory = "r" }\n'
        'do = [{ read = "json" }]\nto = ["t"]\n',
        '[topic.t]\ncontract = "c@1"\n[route.r]\nfrom = { memory = "r" }\ndo = [{ read = "json" }]\nto = ["topic:t"]\n',
    ],
    ids=["target", "topic"],
)
def test_a_line_of_a_field_list_is_named_at_its_receiver(sections: str) -> None:
    contract = '[field]\n"Order/Line/Qty" = { type = "int", class = "pii" }\n'
    assert advised(sections, **{"contracts__c@1": contract}) == QTY
    assert hints(sections, **{"contracts__c@1": contract.replace("/", ".")}) == []


@pytest.mark.parametrize("path", ["Order/Line/Qty", "$.Order.Line[0].Qty"])
async def test_the_advised_path_in_parse_xml_makes_a_list(path: str, tmp_path: Path) -> None:
    steps = """{ read = "json" }, { set = { "body.x" = 'parseXml(body.x, [PATH])' } }"""
    meant = advised(routes([steps.replace("PATH", json.dumps(path))]))
    assert hints(routes([steps.replace("PATH", json.dumps(meant))])) == []
    body = json.dumps({"x": XML})
    [before], [after] = await deliver([(steps, body, path), (steps, body, meant)], tmp_path)
    assert '"Qty":"007"' in before
    assert '"Qty":["007"]' in after


@pytest.mark.parametrize(
    "section",
    [
        '[route.r]\nto = []\n[route.r.from]\npoll = "POST https://erp.example.org"\nevery = "1m"\n'
        'body = "a=1"\nitems = "body.data"\npage = PATH\n',
        '[target.t]\nhttp = "POST https://erp.example.org"\n'
        + routes(
            ['{ read = "json" }, { enrich = "t", with = "x", into = "body.r", items = "body.data", page = PATH }']
        ),
    ],
    ids=["poll", "enrich"],
)
def test_the_field_of_a_page_number_is_named(section: str) -> None:
    assert advised(section.replace("PATH", '"body.paging/number"')) == "body.paging.number"
    for right in ('"body.paging.number"', '"page[number]"'):
        assert hints(section.replace("PATH", right)) == []


def test_the_advice_for_a_star_names_both_of_its_meanings(tmp_path: Path) -> None:
    steps = ['{ read = "xml" }, { encrypt = ["body.Order.*.Note"] }']
    _, problems = load_with_problems(write_config(tmp_path, HEAD + SECTIONS + routes(steps), FILES), registry(), {})
    [hint] = [problem.hint for problem in problems if problem.code == "W956"]
    assert '"body.Order[*].Note" if the star means the items of a list' in hint
    assert "write the name of that field in its place" in hint
