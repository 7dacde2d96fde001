# The suite with a container per role: run `docker compose up` and open http://127.0.0.1:5000/.
# `PORT=8080 docker compose up` publishes it on another port.
# Then `docker compose run --rm load` runs a load test and accounts for every request; its report is on the panel.
# `docker compose --profile metrics up` adds Prometheus, and Grafana at http://127.0.0.1:3000/.
# `export MESSAGES_URL=amqp://suite:suite@rabbitmq:5672//` and `docker compose --profile rabbitmq up` switch the broker to RabbitMQ.
# Settings and alert channels go in suite.env, and deploy/compose.targets.yaml adds named targets (docs/operations.md).
name: experimento

x-part: &part
  image: experimento-de-disponibilidad
  pull_policy: never # `api` builds it: parallel builds of one tag can collide
  env_file: [{path: suite.env, required: false}]
  environment: &environment # these take precedence over suite.env
    MONITOR_PORT: "5000" # inside the container; PORT chooses the published one
    BROKER_URL: ${MESSAGES_URL:-redis://broker:6379/0}
    STORE_URL: redis://broker:6379/0
  depends_on:
    broker: {condition: service_healthy}
  read_only: true
  tmpfs: [/tmp, "/data:mode=1777"] # podman 4.3 rejects uid=; the suite makes its own private folder inside
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s
  restart: unless-stopped

services:
  broker: # reachable only from this project's network
    image: valkey/valkey:9-alpine
    # The script repairs what a power cut damaged. The image's own entry point then gives up root.
    command: [sh, /repair-broker.sh, docker-entrypoint.sh,
      valkey-server, --appendonly, "yes", --appendfsync, "no", --save, "", --maxmemory-policy, noeviction]
    volumes: ["broker:/data", "./deploy/kubernetes/repair-broker.sh:/repair-broker.sh:ro,z"]
    healthcheck: {test: [CMD, valkey-cli, ping], interval: 5s}
    restart: unless-stopped

  api:
    <<: *part
    build: .
    command: [up, api, --host, 0.0.0.0]
    environment:
      <<: *environment
      MONITOR_ALLOW_PUBLIC: "sí" # `ports` binds to localhost only; otherwise set MONITOR_TOKEN
      MONITOR_HOSTS: api # the host name that Prometheus uses
      VAR_DIR: /api/var # keeps each accepted check until it has ended
    ports: ["127.0.0.1:${PORT:-5000}:5000"]
    volumes: ["api:/api", "runs:/runs"]
    healthcheck: # the image's own check, `status`, passes before the API listens
      test: >- # a shell command, because podman 4.3 splits the items of a list at their spaces
        no_proxy=127.0.0.1 venv/bin/python -c
        'from urllib.request import urlopen; urlopen("http://127.0.0.1:5000/health/ready")'
      interval: 5s
      start_period: 60s

  monitor:
    <<: *part
    command: [up, monitor]
    volumes: ["logs:/logs:ro"] # for `verify` and `trail`, which the manual's alias runs here

  platform:
    <<: *part
    command: [up, platform]

  callcenter: # --callcenter 4, or `docker compose up --scale callcenter=4`, scales a slow receptor
    <<: *part
    command: [up, callcenter]

  logs: # single instance: it writes both files
    <<: *part
    command: [up, logs]
    volumes: ["logs:/logs"]

  load: # shares the API's network and the log files, to reconcile each check
    <<: *part
    profiles: [load]
    command: [load, --threads, "100", --requests, "10"]
    network_mode: service:api
    depends_on: # not the workers: `run` would scale each back to one container
      api: {condition: service_healthy}
    volumes: ["logs:/logs", "runs:/runs"]
    restart: "no"

  rabbitmq:
    profiles: [rabbitmq]
    image: rabbitmq:4-alpine
    environment: {RABBITMQ_DEFAULT_USER: suite, RABBITMQ_DEFAULT_PASS: suite} # reachable only from this network
    hostname: rabbitmq # RabbitMQ keys its data by host name
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    restart: unless-stopped

  prometheus:
    profiles: [metrics]
    image: prom/prometheus:v3.13.5 # the long-term series, supported until July 2027
    command: [--config.file=/suite/compose.yml, --storage.tsdb.path=/prometheus]
    volumes: ["./deploy/prometheus:/suite:ro", "prometheus:/prometheus"]
    restart: unless-stopped

  grafana:
    profiles: [metrics]
    image: grafana/grafana:13.4.1 # supported until March 2028
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true"}
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboard.json:/dashboards/suite.json:ro
    restart: unless-stopped

volumes: {api: , broker: , logs: , runs: , rabbitmq: , prometheus: }
