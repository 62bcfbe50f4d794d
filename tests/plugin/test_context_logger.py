"""The logger of a context names its component."""

from support.plugin_context import FakeServices, make_context

from esb.cli.logging_setup import subject_fields


def test_a_line_has_the_subject_the_component_and_the_fields_of_its_call(tmp_path, caplog):
    context = make_context(FakeServices(folder=tmp_path), "target.erp")
    context.logger("fax").warning("page %d is torn", 2, extra={"message_id": "m-1"})
    context.logger().warning("no paper")
    first, second = caplog.records
    assert (first.name, first.getMessage(), second.name) == ("esb.fax", "page 2 is torn", "esb.plugins")
    assert subject_fields(first).items() >= {"esb.target": "erp", "esb.message_id": "m-1"}.items()
    assert subject_fields(second).keys() == {"event.code", "esb.target"}
