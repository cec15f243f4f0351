# A Drachma cluster on one machine; see docs/operations/containers.md.
#
#   docker compose up --detach                                    three nodes
#   docker compose run --rm cli cluster init --record cluster.id  once: makes them a cluster
#   docker compose --profile second-group up --detach             three more, as a second group
#   docker compose --profile monitoring up --detach               Prometheus and Grafana
#
# No service creates a cluster, so `up` never replaces missing volumes with an empty ledger.
name: drachma

x-drachma: &drachma
  image: ${DRACHMA_IMAGE:-drachma:local}
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  environment:
    DRACHMA_CONFIG: /etc/drachma/cluster.toml

x-config: &config ./cluster.toml:/etc/drachma/cluster.toml:ro,z

x-node: &node
  <<: *drachma
  restart: unless-stopped
  # The node's memory budget. Without it, each node would plan with all of the host's memory.
  mem_limit: ${NODE_MEMORY:-1g}
  # As in the Dockerfile, because Podman's default image format has no health checks.
  healthcheck: { test: [CMD, drachma-ready], interval: 5s, timeout: 3s, start_period: 1m }
  depends_on:
    setup: { condition: service_completed_successfully }

x-joining-node: &joining-node
  <<: *node
  profiles: [second-group]
  depends_on:
    setup-second-group: { condition: service_completed_successfully }

# Runs as root, to give each volume to its user, and without a network.
x-setup: &setup
  <<: *drachma
  entrypoint: [bash, /etc/drachma/setup.sh]
  user: "0:0"
  cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID]
  network_mode: none
  healthcheck: { disable: true }

x-setup-script: &setup-script ./setup.sh:/etc/drachma/setup.sh:ro,z

x-cli: &cli
  <<: *drachma
  healthcheck: { disable: true }
  volumes: [*config, "admin:/var/lib/drachma"]

services:
  setup:
    <<: *setup
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
      args: [BUILD_IMAGE, BASE_IMAGE]
    command: [nodes]
    volumes:
      - *config
      - *setup-script
      - admin:/var/lib/drachma
      - n1:/volumes/n1
      - n2:/volumes/n2
      - n3:/volumes/n3

  # One published port is enough to reach all nodes. With three, the host's clients survive the loss of a container.
  # The second port of each node has the HTTP API and the console.
  n1:
    <<: *node
    command: node --id n1
    volumes: [*config, "n1:/var/lib/drachma"]
    ports: ["127.0.0.1:${N1_PORT:-7201}:7101", "127.0.0.1:${N1_HTTP_PORT:-7200}:7100"]
  n2:
    <<: *node
    command: node --id n2
    volumes: [*config, "n2:/var/lib/drachma"]
    ports: ["127.0.0.1:${N2_PORT:-7202}:7101", "127.0.0.1:${N2_HTTP_PORT:-7199}:7100"]
  n3:
    <<: *node
    command: node --id n3
    volumes: [*config, "n3:/var/lib/drachma"]
    ports: ["127.0.0.1:${N3_PORT:-7203}:7101", "127.0.0.1:${N3_HTTP_PORT:-7198}:7100"]

  # The command line, as the cluster's owner: docker compose run --rm cli status
  cli:
    <<: *cli
    profiles: [cli]

  setup-second-group:
    <<: *setup
    profiles: [second-group]
    command: [joining]
    depends_on:
      setup: { condition: service_completed_successfully }
    volumes:
      - *config
      - *setup-script
      - admin:/var/lib/drachma
      - n4:/volumes/n4
      - n5:/volumes/n5
      - n6:/volumes/n6
      - targets:/targets
  n4:
    <<: *joining-node
    command: node --id n4 --address n4:7101
    volumes: [*config, "n4:/var/lib/drachma"]
  n5:
    <<: *joining-node
    command: node --id n5 --address n5:7101
    volumes: [*config, "n5:/var/lib/drachma"]
  n6:
    <<: *joining-node
    command: node --id n6 --address n6:7101
    volumes: [*config, "n6:/var/lib/drachma"]
  # Only until it has succeeded: a later `up` must not undo a placement that you have chosen.
  add-second-group:
    <<: *cli
    profiles: [second-group]
    entrypoint: [bash, -c]
    command: ["test -e g2.added || { drachma group add g2 n4 n5 n6 && touch g2.added; }"]
    restart: on-failure:5
    depends_on:
      n4: { condition: service_healthy }
      n5: { condition: service_healthy }
      n6: { condition: service_healthy }

  setup-monitoring:
    <<: *setup
    profiles: [monitoring]
    command: [monitoring]
    depends_on:
      setup: { condition: service_completed_successfully }
    volumes:
      - *config
      - *setup-script
      - admin:/var/lib/drachma
      - prometheus-identity:/identity
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    profiles: [monitoring]
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    depends_on:
      setup-monitoring: { condition: service_completed_successfully }
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro,z
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro,z
      - prometheus-identity:/identity:ro
      - targets:/targets:ro
      - prometheus:/prometheus
  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    profiles: [monitoring]
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    depends_on: [prometheus]
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    # Visitors may look but not log in, so there is no default password.
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/drachma.json
    volumes:
      - ./monitoring/grafana-datasource.yml:/etc/grafana/provisioning/datasources/drachma.yml:ro,z
      - ./monitoring/grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/drachma.yml:ro,z
      - ../grafana:/etc/grafana/dashboards:ro,z

volumes:
  # The CA's key, owner.pem, owner.token, and the record of the cluster's id.
  admin:
  n1:
  n2:
  n3:
  n4:
  n5:
  n6:
  prometheus:
  prometheus-identity:
  # The nodes that Prometheus scrapes besides n1 to n3.
  targets:
