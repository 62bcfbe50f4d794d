"""`esb check` reads the WSDL of each source and target."""

import subprocess
import sys
from pathlib import Path

import pytest
from support.soap_server import FILES

from esb.cli.authoring.check import check_config
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

WSDL = FILES["contracts/orders.wsdl"].decode()
IMPORT = '<xs:import namespace="urn:common" schemaLocation="types/common.xsd"/>'


def errors(folder: Path, target: str = 'operation = "PlaceOrder"', source: str = "", **files: str | bytes) -> str:
    text = f"""esb = 2
defaults = {{ owner = "a", safe_to_repeat = true }}
target.erp = {{ soap = "contracts/orders.wsdl", {target} }}
route.orders = {{ from = {{ soap = "contracts/orders.wsdl"{source} }}, to = ["erp"] }}
"""
    named = {f"contracts/{name.replace('_', '.')}": content for name, content in files.items()}
    problems = check_config(write_config(folder, text, FILES | named), load_plugins())[1]
    return "\n".join(str(problem) for problem in problems if problem.severity == "error")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "source", "output"),
    [
        ('operation = "Place"', "", 'no operation "Place". Hint: it has Notify, Old, PlaceOrder, Price'),
        ('operation = "Notify", port = "Http"', "", 'no port "Http". Hint: it has Soap11, Soap12'),
        ('operation = "Notify", mtom = ["Scans"]', "", 'no element "Scans"'),
        ('operation = "Notify", url = "erp"', "", "the address of the service"),
        (
            'operation = "Notify"',
            ', operation = "PlaceOrder"',
            'has a response, and the route has none for it. Hint: write reply = "from:',
        ),
        ('operation = "Notify"', ', path = "/{x}"', "is not a fixed path"),
    ],
)
def test_options_that_do_not_fit_the_wsdl_are_named(tmp_path, target, source, output):
    assert output in errors(tmp_path, target, source)


@pytest.mark.parametrize(
    ("location", "output"),
    [
        ("http://127.0.0.1:9/common.xsd", 'file not found: "contracts/common.xsd". Hint: nothing is fetched'),
        ("../../common.xsd", "outside the folder"),
    ],
)
def test_an_import_is_a_file_of_the_configuration(tmp_path, location, output):
    assert output in errors(tmp_path, orders_wsdl=WSDL.replace("types/common.xsd", location))


def test_a_wsdl_is_read_as_tools_save_it(tmp_path):
    standard = "".join(
        f'<xs:import namespace="{name}" schemaLocation="{name}"/>'
        for name in ("http://www.w3.org/2005/05/xmlmime", "http://schemas.xmlsoap.org/soap/encoding/")
    )
    with_mime = WSDL.replace(IMPORT, IMPORT + standard).replace(
        'type="xs:base64Binary"', 'xmlns:m="http://www.w3.org/2005/05/xmlmime" type="m:base64Binary"'
    )
    begin, service = WSDL.index("<types>"), WSDL.index("<service ")
    importing = (
        f'{WSDL[:begin]}<import namespace="urn:orders" location="http://127.0.0.1:9/parts.wsdl"/>{WSDL[service:]}'
    )
    for wsdl in (
        with_mime,
        importing,
        WSDL.replace("utf-8", "utf-16").replace("\n", "\r\n").encode("utf-16"),
        "\ufeff" + WSDL,
    ):
        assert errors(tmp_path, orders_wsdl=wsdl, parts_wsdl=WSDL[:service] + "</definitions>") == ""
    assert "is not a WSDL 1.1" in errors(tmp_path, orders_wsdl="<html/>")


def test_a_schema_in_the_wsdl_may_use_a_namespace_that_only_another_one_imports(tmp_path):
    wsdl = WSDL.replace(IMPORT, "").replace("<types>", f"<types><xs:schema>{IMPORT}</xs:schema>")
    assert errors(tmp_path, orders_wsdl=wsdl) == ""


def test_a_broken_schema_is_named_by_its_file(tmp_path):
    broken = FILES["contracts/types/common.xsd"].replace(b"xs:string", b"xs:text")
    output = errors(tmp_path, **{"types/common.xsd": broken})
    assert "a schema in contracts/types/common.xsd cannot be used" in output and "Name" in output


def test_only_signatures_need_the_extra(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "xmlsec", None)
    monkeypatch.delitem(sys.modules, "esb_plugins.adapters.soap.signature", raising=False)
    assert errors(tmp_path) == ""
    assert "pip install 'xmlsec>=1.3.18'" in errors(tmp_path, 'operation = "Notify", trust = ["erp.pem"]')


BESIDE_A_PARSER = """
import threading, {module}
from lxml import etree

reading, may_end = threading.Event(), threading.Event()

class Slow:
    def read(self, size):
        if reading.is_set():
            return b""
        reading.set()
        may_end.wait()
        return b"<a/>"

class Includes(etree.Resolver):
    def resolve(self, url, public_id, context):
        may_end.set()
        other.join()
        return self.resolve_string(schema(f'<element name="{{url}}"/>'), context)

def schema(content):
    return f'<schema xmlns="http://www.w3.org/2001/XMLSchema">{{content}}</schema>'

parser = etree.XMLParser()
parser.resolvers.add(Includes())
root = etree.fromstring(schema('<include schemaLocation="one"/><include schemaLocation="two"/>'), parser)
other = threading.Thread(target=etree.parse, args=[Slow()])
other.start()
reading.wait()
etree.XMLSchema(root).assertValid(etree.Element("two"))
"""


@pytest.mark.parametrize("module", ["esb_plugins.adapters.soap.schemas", "esb.config.contracts.xsd_checker"])
@pytest.mark.slow
def test_a_schema_gets_all_its_files_when_another_thread_ends_parsing_meanwhile(tmp_path, module):
    """In a new process, because the state of lxml is that of the process."""
    command = [sys.executable, "-c", BESIDE_A_PARSER.format(module=module)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
