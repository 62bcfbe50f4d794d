# Files from a folder to an SFTP server. Each is written under its final name.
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

output:
  sftp:
    address: "${SFTP_ADDRESS}"
    credentials: { username: "${SFTP_USER}", private_key_file: "${KEY}" }
    path: ${BOX}/${! @path.filepath_split().index(-1) }
    codec: all-bytes
