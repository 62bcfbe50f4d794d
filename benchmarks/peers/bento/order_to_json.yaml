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
    - mapping: from "${MAPPINGS}/order_to_json.blobl"

output:
  http_client:
    url: "${SINK}"
    verb: POST
    headers: { Content-Type: application/json }
    timeout: 120s
    max_in_flight: 64
