# esb routes the RabbitMQ queue `orders` to the demo's two targets, and serves its web page on http://127.0.0.1:9090.
# Start it with `docker compose up --build`. docs/tasks/deployment.md says what it needs first.
# More by profile: embedded (a bus without a broker), rabbit-cluster (a bus on three RabbitMQ nodes), prometheus (with our
# alerts). deploy/compose/routes.toml has `homes = true`, which a group of several nodes needs.

# The whole folder, because the mount of a single file keeps its old content when git or an editor replaces the file.
x-project: &project ./deploy/compose:/etc/esb:ro

x-bus: &bus
  image: esb:local
  pull_policy: never
  restart: unless-stopped
  read_only: true
  command: ["esb", "run", "-f", "/etc/esb/routes.toml"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck: &bus-health
    test: ["CMD", "esb", "status", "--running", "-f", "/etc/esb/routes.toml"]
    interval: 10s
    timeout: 5s
    start_period: 20s
  # Longer than [bus] drain, 30s.
  stop_grace_period: 40s

x-target: &target
  image: esb:local
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  volumes: ["./examples/demo/targets.py:/bus/targets.py:ro"]

x-rabbit: &rabbit
  image: rabbitmq:4-management
  restart: unless-stopped
  environment: &rabbit-user
    RABBITMQ_DEFAULT_USER: esb
  secrets: [rabbitmq_password]
  # RabbitMQ reads the password of its first user from no file; where there is none, it is "guest".
  command:
    - sh
    - -ec
    - |
      RABBITMQ_DEFAULT_PASS=$$(cat /run/secrets/rabbitmq_password)
      export RABBITMQ_DEFAULT_PASS="$${RABBITMQ_DEFAULT_PASS:?the secret rabbitmq_password is empty}"
      exec docker-entrypoint.sh rabbitmq-server
  healthcheck:
    # As root, an early check would create an Erlang cookie that the server cannot read.
    test: ["CMD", "gosu", "rabbitmq", "rabbitmq-diagnostics", "-q", "check_port_connectivity"]
    interval: 10s
    timeout: 10s
    start_period: 60s
  stop_grace_period: 60s

x-rabbit-node: &rabbit-node
  <<: *rabbit
  profiles: [rabbit-cluster]
  environment:
    <<: *rabbit-user
    # The same on all nodes; set it in .env, which is not committed.
    RABBITMQ_ERLANG_COOKIE: ${RABBITMQ_COOKIE:-}

services:
  esb:
    <<: *bus
    # The control API and the web page listen under this name.
    hostname: esb
    secrets: [esb_admin_key, rabbitmq_password]
    depends_on: {rabbitmq: {condition: service_healthy}}
    volumes: [*project, "data:/bus/var", "tmp:/tmp"]
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:9090:9090"]
  shop:
    <<: *target
    # Builds the image of all services: Compose fails when several build one name at the same time.
    build: .
    command: ["python", "/bus/targets.py", "9001", "0", "0.0.0.0"]
    healthcheck: &target-health
      test: ["CMD", "python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:9001/taken', timeout=3)"]
      interval: 10s
      timeout: 5s
  ledger:
    <<: *target
    command: ["python", "/bus/targets.py", "0", "9002", "0.0.0.0"]
    healthcheck:
      <<: *target-health
      test: ["CMD", "python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:9002/taken', timeout=3)"]

  rabbitmq:
    <<: *rabbit
    hostname: rabbitmq
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    ports: ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]

  esb-embedded:
    <<: *bus
    profiles: [embedded]
    hostname: esb-embedded
    # Each bus has one node, which is called esb whatever its host name is.
    environment: {ESB_ENV: embedded, ESB_NODE: esb}
    secrets: [esb_admin_key]
    volumes: [*project, "data-embedded:/bus/var", "tmp-embedded:/tmp"]
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:9092:9090"]

  esb-cluster:
    <<: *bus
    profiles: [rabbit-cluster]
    hostname: esb-cluster
    environment: {ESB_ENV: cluster, ESB_NODE: esb}
    secrets: [esb_admin_key, rabbitmq_password]
    depends_on:
      rabbit-1: {condition: service_healthy}
      rabbit-2: {condition: service_healthy}
      rabbit-3: {condition: service_healthy}
    volumes: [*project, "data-cluster:/bus/var", "tmp-cluster:/tmp"]
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:9093:9090"]
  rabbit-1:
    <<: *rabbit-node
    hostname: rabbit-1
    volumes: ["./deploy/rabbitmq/cluster.conf:/etc/rabbitmq/conf.d/20-cluster.conf:ro", "rabbit-1:/var/lib/rabbitmq"]
    ports: ["127.0.0.1:5673:5672", "127.0.0.1:15673:15672"]
  rabbit-2:
    <<: *rabbit-node
    hostname: rabbit-2
    volumes: ["./deploy/rabbitmq/cluster.conf:/etc/rabbitmq/conf.d/20-cluster.conf:ro", "rabbit-2:/var/lib/rabbitmq"]
    ports: ["127.0.0.1:5674:5672"]
  rabbit-3:
    <<: *rabbit-node
    hostname: rabbit-3
    volumes: ["./deploy/rabbitmq/cluster.conf:/etc/rabbitmq/conf.d/20-cluster.conf:ro", "rabbit-3:/var/lib/rabbitmq"]
    ports: ["127.0.0.1:5675:5672"]

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [prometheus]
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    secrets: [esb_admin_key]
    volumes: ["./deploy/prometheus:/etc/prometheus:ro", "prometheus:/prometheus"]
    ports: ["127.0.0.1:9091:9090"]
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9090/-/healthy"]
      interval: 10s
      timeout: 5s

secrets:
  esb_admin_key: {file: ./deploy/secrets/admin_key}
  rabbitmq_password: {file: ./deploy/secrets/rabbitmq_password}
volumes:
  data: {}
  data-embedded: {}
  data-cluster: {}
  # Temporary files are on disk, and are not encrypted. With `encrypt` or `pgp`, use a tmpfs or an encrypted disk.
  tmp: {}
  tmp-embedded: {}
  tmp-cluster: {}
  rabbitmq: {}
  rabbit-1: {}
  rabbit-2: {}
  rabbit-3: {}
  prometheus: {}
