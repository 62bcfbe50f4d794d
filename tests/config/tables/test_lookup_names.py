"""A file is no name of a lookup."""

from pathlib import Path

from support.small_configs import find_problems, registry, written
from support.written_bodies import route_config


def test_the_hint_for_the_name_of_a_file_is_a_usable_section(tmp_path: Path) -> None:
    config = route_config("""{ set = { "header.a" = 'lookup("customers.csv", "x")' } }""")
    hints = [problem.hint for problem in find_problems(written(tmp_path, config), registry()) if problem.code == "E355"]
    assert hints == ['write "customers" and define it under [lookup.customers]']
