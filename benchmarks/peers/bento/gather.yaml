# A CSV file is split in memory. Its rows are mapped, and joined to one JSON list.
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
    - mapping: root = content().string().parse_csv()
    - unarchive: { format: json_array }
    - mutation: |
        root.qty = this.qty.number()
        root.price = this.price.number()
    - archive: { format: json_array }

output:
  file:
    path: out/${! @path.filepath_split().index(-1) }.json
    codec: all-bytes
