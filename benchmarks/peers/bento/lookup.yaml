# A GET is answered with one row of PostgreSQL.
http: { enabled: false }
logger: { level: WARN }

input:
  http_server:
    address: "127.0.0.1:${PORT}"
    path: /prices/{sku}
    allowed_verbs: [GET]

pipeline:
  threads: 16
  processors:
    - sql_raw:
        driver: postgres
        dsn: "${BROKER}?sslmode=disable"
        query: SELECT sku, price FROM prices WHERE sku = $1 AND currency = $2
        args_mapping: root = [@sku, @currency]
        conn_max_idle: 16
    - mapping: root = this.index(0)

output:
  sync_response: {}
