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
    - mapping: |
        let order = content().string().parse_xml().Order
        let total = $order.Total.number()
        meta queue = if $total >= 10000 { "big" } else if ["DE", "AT", "CH"].contains($order.Country) { "local" } else { "rest" }
        root.id = $order."-id"
        root.country = $order.Country
        root.customer = $order.Customer.Name
        root.total = $total
        root.lines = $order.Lines.Line.map_each(l -> {"sku": l.Sku, "qty": l.Qty.number(), "price": l.Price.number()})

output:
  amqp_0_9:
    urls: ["${BROKER}"]
    exchange: ""
    key: ${! @queue }
    message_id: ${! @amqp_message_id }
    content_type: application/json
    metadata: { exclude_prefixes: [""] }
    persistent: true
    mandatory: true
    max_in_flight: 1000
