# file_to_sql.yaml with the mapping of esb's job: three cells become numbers. Bento has no exact decimals.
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
  sql_insert:
    driver: postgres
    dsn: "${BROKER}?sslmode=disable"
    table: sales
    columns: [id, customer, country, sku, qty, price, sold_on, note]
    args_mapping: |
      root = [
        this.id.int64(), this.customer, this.country, this.sku, this.qty.int64(), this.price.number(), this.sold_on,
        this.note
      ]
    batching: { count: 500, period: 100ms }  # the last rows of a file wait so long
    max_in_flight: 8
    conn_max_idle: 8
