"""No module can turn the content of a message into code or objects."""

import ast

from support.source_rules import Source, apply_rule, list_sources

BUILDERS = {"pickle", "cPickle", "dill", "marshal", "shelve", "yaml", "jsonpickle"}
RUNNERS = {"eval", "exec", "compile", "__import__"}
ALLOWED = {
    ("esb/engine/planner_pool/child.py", "pickle"),
    ("esb/engine/planner_pool/config_copy.py", "pickle"),
    ("esb/engine/planner_pool/process.py", "pickle"),
    ("esb/expressions/program.py", "exec"),
    ("esb/expressions/program.py", "compile"),
    ("esb/plugin/local_files.py", "exec"),
    ("esb/plugin/local_files.py", "compile"),
    ("plugins/formats/xml/patch.py", "marshal"),
    ("plugins/formats/yaml/reader.py", "yaml"),
    ("plugins/formats/yaml/writer.py", "yaml"),
}
"""The one generator of code: from a parsed and checked expression or field list, never from a message. The
importer of plugins runs the bytes whose owner and hash it has checked. Of YAML's
library only events are used, which build nothing. The XML writer only compares the bytes of `marshal.dumps`.
The bus and its planners load only the pickles that the other has made, from a private socket. A body is bytes in them."""


def dangers(source: Source) -> set[str]:
    found: set[str] = set()
    for node in source.nodes:
        if isinstance(node, ast.Import):
            found |= {item.name for item in node.names} & BUILDERS
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            found |= {node.module} & BUILDERS
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            found |= {node.func.id} & RUNNERS
    return found


def test_no_module_makes_code_or_objects_of_data() -> None:
    found = {(file, word) for file, words in apply_rule(dangers, list_sources()).items() for word in words}
    assert found - ALLOWED == set()
