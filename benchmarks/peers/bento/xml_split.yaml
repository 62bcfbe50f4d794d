# An XML file is parsed as a whole, and split in memory.
http: { enabled: false }
logger: { level: WARN }

input:
  read_until:
    check: "false"
    restart_input: true
    input:
      file:
        paths: ["drop/*"]
        scanner: { to_the_end: {} }
        delete_on_finish: true

pipeline:
  processors:
    - mapping: root = content().parse_xml().Stock.Item
    - unarchive: { format: json_array }
    - mutation: |
        root.qty = this.qty.number()
        root.price = this.price.number()

output:
  file: { path: out/all.jsonl, codec: lines }
