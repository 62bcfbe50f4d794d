# Files from an SFTP server into a folder. Each is deleted on the server when it is written.
http: { enabled: false }
logger: { level: WARN }

input:
  sftp:
    address: "${SFTP_ADDRESS}"
    credentials: { username: "${SFTP_USER}", private_key_file: "${KEY}" }
    paths: ["${BOX}/*.json"]
    delete_on_finish: true
    watcher: { enabled: true, minimum_age: 0s, poll_interval: 100ms, cache: seen }

cache_resources:
  - { label: seen, memory: {} }

output:
  file:
    path: out/${! @sftp_path.filepath_split().index(-1) }
    codec: all-bytes
