# A GET for each row of a CSV file.
http: { enabled: false }
logger: { level: WARN }

input:
  read_until:
    check: "false"
    restart_input: true
    input:
      file:
        paths: ["drop/*"]
        scanner: { csv: {} }
        delete_on_finish: true

pipeline:
  threads: 8
  processors:
    - branch:
        request_map: |
          meta sku = this.sku
          root = ""
        processors:
          - http: { url: "${API}?sku=${! @sku }", verb: GET }
        result_map: root.article = this

output:
  file: { path: out/all.jsonl, codec: lines }
