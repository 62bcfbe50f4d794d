"""A target with `like` takes the keys of another target."""

from pathlib import Path

import pytest
from support.config_schema import fits
from support.small_configs import lint_messages, loaded, registry, written

from esb.config.loader import load
from esb.config.tools.diff import compare_configs
from esb.config.tools.effective_values import effective_config, flatten
from esb.config.tools.hot_reload_rules import same_target

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.base]
http = "POST http://127.0.0.1:9/erp"
headers = { A = "1", B = "2" }
timeout = "5s"
limit = "10/s"
[target.erp]
like = "base"
id_header = "Key"
[route.orders]
from = { memory = "in" }
to = ["erp"]
"""
LIKE = 'like = "base"\n'


def with_own(keys: str, text: str = CONFIG) -> str:
    return text.replace(LIKE, LIKE + keys + "\n")


def with_lent(keys: str, text: str = CONFIG) -> str:
    return text.replace("[target.erp]", keys + "\n[target.erp]")


def test_own_keys_win_and_tables_are_merged() -> None:
    erp = loaded(with_own('timeout = "7s"\nheaders = { B = "3", C = "4" }')).targets["erp"]
    assert (erp.main_value, erp.timeout, str(erp.limit)) == ("POST http://127.0.0.1:9/erp", 7, "10/s")
    assert erp.options.headers == {"A": "1", "B": "3", "C": "4"}


def test_false_takes_a_key_back() -> None:
    text = with_own("limit = false\ntimeout = false\nheaders = { A = false }")
    erp = loaded(text).targets["erp"]
    assert (erp.limit, erp.timeout, erp.options.headers) == (None, 30, {"B": "2"})
    assert fits(text)


def test_a_misspelt_key_is_not_taken_back() -> None:
    assert [line[:9] for line in lint_messages(with_own("limt = false"))] == ["11:1 E110"]
    assert not fits(with_own("limt = false"))


def test_the_state_and_the_promises_of_a_target_are_not_inherited() -> None:
    text = with_lent('about = "a"\noff = "b"\npaused = "c"\nonly_reads = true')
    erp = loaded(text).targets["erp"]
    assert (erp.about, erp.off, erp.paused, erp.only_reads) == ("", None, None, False)
    assert [line.split()[1:3] for line in lint_messages(text)] == [[f"{at}:1", "W309"] for at in (10, 11, 12)]


def test_a_target_that_only_lends_its_keys_gets_no_warning() -> None:
    assert lint_messages(CONFIG, whole=True) == []


def test_another_adapter_takes_only_the_keys_of_all_targets() -> None:
    erp = loaded(with_own('memory = "m"')).targets["erp"]
    assert (erp.component.name, erp.timeout) == ("memory", 5)


def test_a_chain_passes_keys_on_and_an_own_policy_wins() -> None:
    more = '[policy.p]\nexpires = "1h"\n[target.far]\nlike = "erp"\npolicy = "p"\n'
    far = loaded(with_lent('expires = "2h"') + more).targets["far"]
    assert (far.timeout, far.id_header, far.expires) == (5, "Key", 3600)


def test_inherited_dead_letters_get_their_route() -> None:
    config = loaded(with_lent('dead_letters = "dead"\n[target.dead]\nmemory = "dead"'))
    assert config.routes["erp-dead-letters"].to[0].target == "dead"


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (LIKE, 'like = "bose"\n', '10:8 E206 target "erp": no target named "bose"; did you mean "base"?'),
        (LIKE, "like = [1]\n", '10:8 E112 target "erp": like names one target; write like = "NAME"'),
        (
            LIKE,
            'like = "erp"\n',
            '10:8 E275 target "erp": like leads in a circle: erp -> erp; remove like from one of these targets',
        ),
        ('limit = "10/s"', 'like = "erp"', '10:8 E275 target "erp": like leads in a circle: base -> erp -> base'),
        ('B = "2"', 'B = "{bdy.x}"', '6:28 E221 target "erp": '),
    ],
)
def test_an_error_is_reported_where_it_stands(old: str, new: str, expected: str) -> None:
    found = lint_messages(CONFIG.replace(old, new))
    assert any(line.startswith(expected) for line in found), found


def test_an_environment_changes_the_lender_and_the_borrower(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    prod = '[target.base]\nheaders.B = "9"\n[target.erp]\nhttp = "POST http://127.0.0.1:9/prod"\n'
    config = load(written(tmp_path, with_own('headers = { C = "4" }'), **{"routes.prod": prod}), registry())
    assert config.targets["erp"].options.headers == {"A": "1", "B": "9", "C": "4"}
    origins = {key: value.origin for key, value in flatten(effective_config(config, registry()))}
    assert [origins[f"target.erp.{key}"] for key in ("headers.A", "headers.B", "headers.C", "http")] == [
        "routes.toml:6", "routes.prod.toml:2", "routes.toml:11", "routes.prod.toml:4",
    ]  # fmt: skip


def test_an_inherited_path_means_the_folder_of_the_lender(tmp_path: Path) -> None:
    text = 'esb = 2\ninclude = ["parts/*.toml"]\n[target.b]\nlike = "a"\n'
    config = load(written(tmp_path, text, parts__a='[target.a]\nfile = "out"\n'), registry())
    assert config.folder_of(config.targets["b"]) == config.folder_of(config.targets["a"]) == tmp_path / "parts"


def test_a_change_of_the_lender_is_a_change_of_the_borrower() -> None:
    before, after = loaded(CONFIG), loaded(CONFIG.replace('"5s"', '"6s"'))
    assert [change.name for change in compare_configs(before, after)] == ["base", "erp"]
    assert not same_target(before, after, "erp")


def test_like_in_place_of_the_same_keys_is_no_change() -> None:
    spelt_out = CONFIG.replace(LIKE, CONFIG.partition("[target.base]\n")[2].partition("[target.erp]")[0])
    assert compare_configs(loaded(spelt_out), loaded(CONFIG)) == []
