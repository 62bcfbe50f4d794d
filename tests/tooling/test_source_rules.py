"""The remembered findings of a rule never hide a fault."""

import runpy

import pytest
from support import source_rules
from support.source_rules import Source, apply_rule

RULE = "seen = []\ndef find(source, word):\n    seen.append(source.name)\n    return [word] * source.text.count({})"


@pytest.fixture
def load_rule(tmp_path, monkeypatch):
    monkeypatch.setattr(source_rules, "FINDINGS", tmp_path / "findings")

    def load(counted="word"):
        (tmp_path / "rule.py").write_text(RULE.format(counted))
        module = runpy.run_path(str(tmp_path / "rule.py"))
        return module["find"], module["seen"]

    return load


def test_only_a_changed_file_is_read_again_and_a_fault_stays_one(load_rule):
    rule, seen = load_rule()
    assert apply_rule(rule, [Source("eval", "a"), Source("", "b")], "eval") == {"a": ["eval"]}
    assert apply_rule(rule, [Source("eval", "a"), Source("eval", "b")], "eval") == {"a": ["eval"], "b": ["eval"]}
    assert seen == ["a", "b", "b"]


def test_another_rule_or_argument_reads_all_files_again(load_rule):
    sources = [Source("exec", "a")]
    assert apply_rule(load_rule()[0], sources, "eval") == {}
    assert apply_rule(load_rule()[0], sources, "exec") == {"a": ["exec"]}
    assert apply_rule(load_rule("'ex'")[0], sources, "eval") == {"a": ["eval"]}
