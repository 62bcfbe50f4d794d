# RabbitMQ queue to queue: persistent and confirmed; acknowledged when the output has its confirm.
http: { enabled: false }
logger: { level: WARN }

input:
  amqp_0_9:
    urls: ["${BROKER}"]
    queue: orders
    prefetch_count: 1000

pipeline:
  processors:
    - mapping: from "${MAPPINGS}/order_to_json.blobl"

output:
  amqp_0_9:
    urls: ["${BROKER}"]
    exchange: ""
    key: converted
    message_id: ${! @amqp_message_id }
    content_type: application/json
    metadata: { exclude_prefixes: [""] }
    persistent: true
    mandatory: true
    max_in_flight: 1000
