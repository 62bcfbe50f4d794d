# A GET is passed on to nginx.
http: { enabled: false }
logger: { level: WARN }

input:
  http_server:
    address: "127.0.0.1:${PORT}"
    path: /old/{rest:.*}
    allowed_verbs: [GET]
    sync_response:
      status: ${! @http_status_code }

pipeline:
  threads: 16
  processors:
    - http:
        url: ${SINK}/${! @rest }?currency=${! @currency }
        verb: GET

output:
  sync_response: {}
