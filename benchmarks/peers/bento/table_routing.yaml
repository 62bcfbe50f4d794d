# HTTP in, HTTP out, without a buffer: nothing is saved, and the sender is answered after the delivery.
http: { enabled: false }
logger: { level: WARN }

input:
  http_server:
    address: "127.0.0.1:${PORT}"
    path: /orders
    timeout: 120s

pipeline:
  processors:
    # The benchmark writes targets.blobl, whose map `target` has the 2,000 rows as a constant.
    - mapping: |
        import "./targets.blobl"
        let header = content().parse_xml().Message.Header
        meta to = ($header.Receiver + "/" + $header.Type).apply("target")

output:
  http_client:
    url: "${SINK}/${! @to }"
    verb: POST
    headers: { Content-Type: application/xml }
    timeout: 120s
    max_in_flight: 64
