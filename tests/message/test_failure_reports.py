"""A refusal inside a response with a success status is recognised in each form, and a success is not taken for one."""

import pytest

from esb.message.trees.failure_reports import judge_first_page, judge_report


def soap(content: str, namespace: str = "http://schemas.xmlsoap.org/soap/envelope/") -> str:
    return f'<s:Envelope xmlns:s="{namespace}"><s:Header><Id>1</Id></s:Header><s:Body>{content}</s:Body></s:Envelope>'


TRACE = "line 1, in create " * 5000
REFUSALS = {
    "only an error": '{"errors": ["unknown"]}',
    "error and message": '{"error": "invalid", "message": "unknown", "field": "customer"}',
    "flag": '{"Error": true, "code": 17}',
    "OAuth": '{"error": "invalid_grant", "error_description": "expired"}',
    "code": '{"errorCode": "E17", "requestId": "r-1"}',
    "capital": '{"Success": false, "id": 7}',
    "prefix": '{"isSuccess": false}',
    "snake": '{"is_success": "False"}',
    "JSend": '{"status": "fail", "data": {"customer": "unknown"}}',
    "status": '{"statusCode": 422, "message": "unknown"}',
    "wrapped": '{"d": {"CreateResult": {"Success": false}}}',
    "JSON-RPC": f'{{"jsonrpc": "2.0", "id": 1, "error": {{"code": 0, "message": "no", "data": "{TRACE}"}}}}',
    "JSON-RPC 1": '{"result": null, "id": 1, "error": "unknown"}',
    "JSON-RPC 1 without a result": '{"id": 1, "error": ["UserError", ["unknown"]]}',
    "JSON-RPC batch": '[{"jsonrpc": "2.0", "id": 1, "result": 7}, {"jsonrpc": "2.0", "id": 2, "error": {"code": 1}}]',
    "GraphQL": '{"data": {"a": {"id": 7}, "b": null}, "errors": [{"message": "no"}], "extensions": {"cost": 1}}',
    "GraphQL batch": '[{"data": {"a": 1}}, {"data": null, "errors": [{"message": "no"}]}]',
    "SOAP 1.1": soap("<s:Fault><faultcode>s:Client</faultcode><faultstring>no</faultstring></s:Fault>"),
    "SOAP 1.2": soap("<s:Fault><s:Code/></s:Fault>", "http://www.w3.org/2003/05/soap-envelope"),
    "SOAP result": soap("<Created><CreateResult><Success>false</Success></CreateResult></Created>"),
    "XML-RPC": "<methodResponse><fault><value><struct/></value></fault></methodResponse>",
    "XML error": '\ufeff\n<?xml version="1.0"?><Error><Code>InternalError</Code></Error>',
    "XML text": "<error>unknown</error>",
    "XML verdict": "<order><id>7</id><success> false </success></order>",
    "XML attribute": '<response success="false"/>',
    "XML problem": '<problem xmlns="urn:ietf:rfc:7807"><title>no credit</title></problem>',
}
SUCCESSES = {
    "nothing": "",
    "text": "error",
    "null": '{"id": 7, "error": null}',
    "false": '{"error": false, "message": "created"}',
    "zero": '{"ErrorCode": "000", "ErrorMessage": "OK"}',
    "empty error": '{"error": {"code": 0, "message": ""}, "message": "created"}',
    "warnings": '{"Success": true, "errors": ["late"]}',
    "good status": '{"status": "ok", "errors": ["late"], "message": "created"}',
    "record": '{"id": 7, "error": "E17"}',
    "record with a text": '{"id": 7, "machine": "press", "error": true, "message": "hot"}',
    "record without an id": '{"machine": "press", "error": "E17"}',
    "status of a record": '{"id": 7, "status": "failed"}',
    "status of a wrapped record": '{"data": {"id": 7, "status": "failed"}}',
    "inner record": '{"job": {"success": false}}',
    "records": '[{"id": 7, "error": "E17", "success": false}]',
    "JSON-RPC": '{"jsonrpc": "2.0", "id": 1, "result": null, "error": null}',
    "GraphQL": '{"data": {"a": {"error": "E17"}}, "errors": []}',
    "SOAP": soap("<GetResponse><Machine>press</Machine><Fault>E17</Fault></GetResponse>"),
    "XML": "<response><errors/><error>0</error><message>created</message></response>",
    "XML record": '<event id="7"><machine>press</machine><error>E17</error></event>',
    "XML records": "<result><item><ok>false</ok></item><item><ok>true</ok></item></result>",
    "broken XML": "<error>",
    "entities": '<!DOCTYPE a [<!ENTITY e "unknown">]><error>&e;</error>',
    "deep XML": "<result>" * 5000 + "<error/>" + "</result>" * 5000,
}


@pytest.mark.parametrize("body", REFUSALS.values(), ids=REFUSALS)
def test_a_refusal_is_recognised(body):
    assert judge_report(200, body.encode())


@pytest.mark.parametrize("body", SUCCESSES.values(), ids=SUCCESSES)
def test_a_success_is_no_refusal(body):
    assert not judge_report(200, body.encode())


def test_problem_details_are_a_refusal_by_their_media_type():
    assert judge_report(200, b'{"title": "No credit"}', "Application/Problem+JSON; charset=utf-8")


def test_a_wrong_character_set_hides_no_refusal():
    assert judge_report(200, '{"error": "ungültig"}'.encode("latin-1"))


@pytest.mark.parametrize("body", ['[{"IsSuccess": false}]', "<r><i><ok>true</ok></i><i><Ok>false</Ok></i></r>"])
def test_a_failed_item_counts_only_in_a_batch(body):
    assert judge_report(200, body.encode(), is_batch=True)
    assert not judge_report(200, body.encode())


def test_a_field_that_a_route_reads_is_left_to_that_route():
    body = b'{"Success": false, "error": "unknown"}'
    assert not judge_report(200, body, reads_field={"Success"}.__contains__)
    assert not judge_report(200, body, reads_field={"error"}.__contains__)
    assert judge_report(200, body, reads_field={"id"}.__contains__)


def test_the_empty_page_of_a_web_application_is_no_answer():
    page = b'<html><title>Shop</title><noscript>No JS</noscript><div id="app">%b</div><script src="/a.js"></script>'
    assert judge_first_page(page % b"", is_unread=True)
    assert not judge_first_page(page % b"Thank you", is_unread=True)
    assert not judge_first_page(b"<html><body></body></html>", is_unread=True)
