# Files to RabbitMQ: a message a row; a file is deleted when all of its rows are confirmed, and the folder is read again
# (before 1.19 without a pause between).
http: { enabled: false }
logger: { level: WARN }

input:
  read_until:
    check: "false"
    restart_input: true
    input:
      file:
        paths: ["${DROP}/*.csv"]
        scanner: { csv: {} }
        delete_on_finish: true

output:
  amqp_0_9:
    urls: ["${BROKER}"]
    exchange: ""
    key: rows
    message_id: ${! json("id") }
    content_type: application/json
    metadata: { exclude_prefixes: [""] }
    persistent: true
    mandatory: true
    max_in_flight: 1000
