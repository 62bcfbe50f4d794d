# A query to PostgreSQL for each row of a CSV file.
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
        processors:
          - sql_raw:
              driver: postgres
              dsn: "${DATABASE}?sslmode=disable"
              query: SELECT label FROM labels WHERE sku = $1
              args_mapping: root = [this.sku]
              conn_max_idle: 8
        result_map: root.article = this.index(0)

output:
  file: { path: out/all.jsonl, codec: lines }
