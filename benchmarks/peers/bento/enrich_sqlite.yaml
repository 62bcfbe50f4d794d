# A query to SQLite for each row of a CSV file.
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
  threads: 2
  processors:
    - branch:
        processors:
          - sql_raw:
              driver: sqlite
              dsn: "file:${DATABASE_FILE}"
              query: SELECT label FROM labels WHERE sku = $1
              args_mapping: root = [this.sku]
              conn_max_idle: 2
        result_map: root.article = this.index(0)

output:
  file: { path: out/all.jsonl, codec: lines }
