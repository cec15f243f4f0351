#!/usr/bin/env bash
# Tests the image and compose.yaml on real containers, under failures. It pulls nothing: the base images are made from this
# machine's programs, so it needs Linux.
#
#   deploy/docker/test.sh [BINARY]      default: target/release/drachma
#
# It needs Docker or Podman (ENGINE chooses), and Compose 2, as `docker compose` or `docker-compose`. Without them it ends with
# status 77. It removes what it has created, and does not touch a cluster that you have started from compose.yaml.
set -euo pipefail

root=$(realpath "$(dirname "$0")/../..")
binary=$(realpath "${1:-$root/target/release/drachma}")
[ -x "$binary" ] || { echo "there is no $binary: run \`cargo build --release\`" >&2; exit 2; }

# shellcheck source=../testing.sh
source "$root/deploy/testing.sh"

engine=$(find_engine) || skip "neither Docker nor Podman runs here"
if works docker compose version; then compose_program=("$(command -v docker)" compose)
elif works docker-compose version; then compose_program=(docker-compose)
else skip "there is no \`docker compose\` or \`docker-compose\`"
fi

work=$(mktemp -d)
project=drachma-test-$$
background=()
export COMPOSE_PROJECT_NAME=$project DRACHMA_IMAGE=localhost/$project PROMETHEUS_IMAGE=localhost/$project-prometheus
unset COMPOSE_FILE COMPOSE_PROFILES DRACHMA_CONFIG DRACHMA_ENDPOINTS DRACHMA_IDENTITY

compose() { "${compose_program[@]}" --progress quiet "$@"; }
everything() { compose --profile '*' "$@"; }
container() { everything ps --all --quiet "$1"; }
drachma() { "$binary" "$@"; }

clean_up() {
  local status=$?
  set +e
  cd "$work/deploy/docker" && {
    [ $status -eq 0 ] || everything logs --tail 15
    everything down --volumes --timeout 1
  }
  [ ${#background[@]} -eq 0 ] || kill "${background[@]}"
  works "$engine" network rm "$project-placeholder"
  for image in "$PROMETHEUS_IMAGE" "$DRACHMA_IMAGE" "localhost/$project-base"; do works "$engine" rmi "$image"; done
  rm -rf "$work"
  exit $status
}
trap clean_up EXIT

# Accounts 101 to 120 get 1 in each round. They are in many shards, so in both groups later.
rounds=0
pay() {
  rounds=$((rounds + 1))
  local account
  for account in {101..120}; do echo "transfer 1 $account 1 --id ${rounds}0$account"; done >"$work/payments"
  eventually "the payments of round $rounds have committed" send_payments
  echo "20 payments committed"
}
send_payments() { drachma shell --timeout 10s <"$work/payments"; }
leader() { drachma leader | awk '$1 == "g1" { print $2 }'; }
# This machine's disk may be nearly full.
healthy() { eventually "the cluster is healthy" drachma cluster health --ignore disk_low; }
addresses() {
  local node
  for node in n{1..6}; do
    "$engine" inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$(container "$node")"
  done
}
# Callers check its output, because Podman 4 loses the exit status of `run --rm`.
init() { compose run --rm -T cli cluster init --record cluster.id "$@"; }
recorded_id() { compose run --rm -T --entrypoint cat cli cluster.id; }
founders_wait() {
  local node
  for node in n1 n2 n3; do
    eventually "$node waits" prints "$node has no data, and waits" compose exec -T $node drachma-ready
    compose exec -T $node bash -c "test ! -e $node" || fail "$node has created a data directory"
  done
}
query() { curl -sS "http://127.0.0.1:$PROMETHEUS_PORT/api/v1/$1"; }

# A copy, so that owner.pem does not land in the repository. Users in the containers must be able to read it.
cp -r "$root/deploy" "$root"/LICENSE-* "$work/"
chmod -R a+rX "$work/deploy"
cd "$work/deploy/docker"
rm -f .env ./*.pem compose.override.yaml
N1_PORT=$(free_port $((20000 + RANDOM % 10000)))
N2_PORT=$(free_port $((N1_PORT + 1)))
N3_PORT=$(free_port $((N2_PORT + 1)))
PROMETHEUS_PORT=$(free_port $((N3_PORT + 1)))
N1_HTTP_PORT=$(free_port $((PROMETHEUS_PORT + 1)))
N2_HTTP_PORT=$(free_port $((N1_HTTP_PORT + 1)))
N3_HTTP_PORT=$(free_port $((N2_HTTP_PORT + 1)))
export N{1,2,3}_PORT N{1,2,3}_HTTP_PORT PROMETHEUS_PORT

if [ "$engine" = podman ]; then
  export DOCKER_HOST=unix://$work/podman.sock
  podman system service --time 0 "$DOCKER_HOST" 2>"$work/podman.log" &
  background+=($!)
  eventually "Podman listens" test -S "$work/podman.sock"
  # Podman leaves the timers of health checks to systemd.
  if [ ! -d /run/systemd/system ]; then
    while sleep 2; do
      podman ps --quiet --filter "label=com.docker.compose.project=$project" --filter health=starting |
        xargs -r -n 1 podman healthcheck run || true
    done >/dev/null 2>&1 &
    background+=($!)
  fi
fi

step "Build the image"
import_base
mkdir "$work/binary"
cp "$binary" "$work/binary/drachma"
BUILDAH_FORMAT=docker "$engine" build --quiet --file Dockerfile --tag "$DRACHMA_IMAGE" --build-context "binary=$work/binary" \
  --build-arg "BASE_IMAGE=localhost/$project-base" --build-arg "BUILD_IMAGE=localhost/$project-base" "$work"
everything config --quiet

step "Start, and pay from the host, with the commands of the guide"
# shellcheck disable=SC2329 # The guide calls it.
docker() { shift; compose "$@"; }
commands=$(sed -n '/^cd deploy\/docker$/,/^```$/p' "$root/docs/operations/containers.md" |
  sed "\$d; s/7201/\$N1_PORT/; s/7202/\$N2_PORT/; s/7203/\$N3_PORT/")
[ -n "$commands" ] || fail "the guide has no commands that start the containers"
cd "$work"
eval "$commands"
unset -f docker
prints '^5.00$' drachma balance alice --ledger test
drachma account create 1 --rule none >/dev/null
drachma account create {101..120} >/dev/null
pay
prints '^5.00$' drachma balance alice --ledger test --endpoints "127.0.0.1:$N3_PORT"
prints '^5.00' compose run --rm -T cli balance alice --ledger test
if works env -u DRACHMA_IDENTITY "$binary" balance alice --ledger test; then fail "a client without a certificate was served"; fi
prints '^10001' compose exec -T n1 id -u
prints 'Read-only file system' compose exec -T n1 touch /file

step "Repeat init"
cluster=$(recorded_id)
prints "^$cluster +exists " init

step "Pay over HTTP"
if works type -P curl; then
  compose cp setup:/var/lib/drachma/tls/owner.token .
  http() { curl -sS "http://127.0.0.1:$1/v1/$2" -H "Authorization: Bearer $(cat owner.token)" -H 'Content-Type: application/json' "${@:3}"; }
  prints '"scale":2' http "$N1_HTTP_PORT" ledgers/EUR -X PUT -d '{"scale":2}'
  prints '"outcome":"committed"' http "$N2_HTTP_PORT" transactions -H 'Idempotency-Key: first' -d '{
    "create":[{"ledger":"EUR","name":"bank","rule":"none"},{"ledger":"EUR","name":"alice"}],
    "transfers":[{"ledger":"EUR","from":"bank","to":"alice","amount":"5.00"}]}'
  prints '"balance":"5.00"' http "$N3_HTTP_PORT" ledgers/EUR/accounts/alice
else
  echo "skipped: the HTTP API needs curl"
fi

step "Kill the leader's container"
node=$(leader)
"$engine" kill "$(container "$node")" >/dev/null
pay
compose up --wait
healthy

step "Replace a container whose volume is lost"
compose rm --stop --force n2 setup
"$engine" volume rm "${project}_n2" >/dev/null
pay
compose up --detach
eventually "n2 runs without a vote" prints 'not admitted' drachma cluster health
prints "^$cluster +exists " init
eventually "n2 is admitted" drachma group member replace-disk n2
healthy
pay

step "Cut the leader off from the network"
node=$(leader)
"$engine" network disconnect "${project}_default" "$(container "$node")"
pay
eventually "$node fails its health check" prints 'not ready' "$engine" exec "$(container "$node")" drachma-ready
if works "$engine" exec "$(container "$node")" drachma-ready; then fail "the health check passes without a quorum"; fi
"$engine" network connect --alias "$node" "${project}_default" "$(container "$node")"
healthy
pay

step "Add the second group"
compose --profile second-group up --detach
pay
eventually "g2 has half of the shards" prints '^g2 .* n4 n5 n6 +32 ' drachma group list
eventually "the group is added" prints '^exited 0' everything ps --all --format '{{.State}} {{.ExitCode}}' add-second-group
healthy
pay

step "Restart all containers with new addresses"
addresses >"$work/addresses"
subnet=$("$engine" network inspect "${project}_default" | grep -Eo '([0-9]+\.){3}[0-9]+/[0-9]+' | head -n 1)
everything down
"$engine" network create --subnet "$subnet" "$project-placeholder" >/dev/null
compose --profile second-group up --detach
if addresses | grep -Fxf "$work/addresses"; then fail "a container has an old address"; fi
healthy
pay

step "Add a user"
compose run --rm -T cli access cert user payments --role poster
compose cp setup:/var/lib/drachma/tls/payments.pem .
drachma balance {101..120} --identity payments.pem --timeout 10s >/dev/null

step "Monitor"
if works type -P prometheus curl; then
  # The user and paths of the official image.
  mkdir -p "$work/prometheus/prometheus"
  chmod 777 "$work/prometheus/prometheus"
  import_image prometheus prometheus --change 'USER 65534' --change 'ENTRYPOINT ["prometheus"]' \
    --change 'CMD ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]'
  compose up --detach prometheus
  eventually "Prometheus scrapes six nodes" prints ',"6"\]' query 'query?query=count(drachma_build_info)'
  compose stop n5
  eventually "the alert for n5 is pending" prints 'DrachmaRedundancyLost[^}]*"node":"n5"' query alerts
  "$engine" start "$(container n5)" >/dev/null
  healthy
  echo "Prometheus scrapes all nodes, and notices a stopped one"
else
  echo "skipped: the metrics need prometheus and curl"
fi

step "Audit"
drachma cluster audit --timeout 30s | tee "$work/audit"
grep -Eq '^clean +yes +6 ' "$work/audit" || fail "the audit is not clean on six replicas"
for account in {101..120}; do
  prints "^$rounds\$" drachma balance "$account" --timeout 10s || fail "account $account was not paid once in each round"
done

step "Lose the volumes of all founders: no new cluster takes their place"
everything down
"$engine" volume rm "${project}_n"{1,2,3} >/dev/null
prints 'n3 has lost its volume' compose run --rm -T setup
compose up --detach
founders_wait
prints "^error: .* $cluster, but none of its nodes has data" init
# This client does not know the cluster's id, so it would accept an empty ledger.
exits 3 drachma account create 1 --rule none
compose restart n1 n2 n3
founders_wait
[ "$(recorded_id)" = "$cluster" ] || fail "the record has changed"

step "Replace the cluster on purpose"
prints ' created ' init --replace "$cluster"
[ "$(recorded_id)" != "$cluster" ] || fail "the new cluster has the old id"

step "Lose all volumes, including the record: the nodes still wait"
everything down --volumes
compose up --detach
founders_wait

step "Passed"
