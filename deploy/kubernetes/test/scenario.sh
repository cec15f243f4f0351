#!/usr/bin/env bash
# Follows docs/operations/containers.md#run-on-kubernetes while a shop pays. ../test.sh runs it in an empty directory.
#
#   scenario.sh BINARY REPOSITORY ARCHIVES CONTEXT LOAD-IMAGE
#
# The functions k, drachma and change come from the guide, which reads some variables that look unused here.
# shellcheck disable=SC2034
set -Eeuo pipefail
shopt -s inherit_errexit

here=$(realpath "$(dirname "$0")")
root=$(realpath "$here/../../..")
# shellcheck source=../../testing.sh
source "$root/deploy/testing.sh"
[ $# -eq 5 ] && [ "$(kubectl config current-context)" = "$4" ] || fail "run deploy/kubernetes/test.sh instead"
binary=$1
repository=$2
archives=$3
load_image=$5

guide=$root/docs/operations/containers.md
chart=$root/deploy/kubernetes/chart
version=next
bucket=s3://ledger
receiver=http://shop.shop.svc:8081/hook
nodes=app.kubernetes.io/component=node
all_agree='0 missing entries, 0 extra entries, 0 wrong balances'

# begin TITLE: starts a step. The guide waits in loops without an end, so `sleep` limits the step's time.
begin() { step "$1"; deadline=$((SECONDS + 900)); }
sleep() { [ $SECONDS -lt "$deadline" ] || fail "the step has timed out"; command sleep "$@"; }

# follow HEADING: runs a section of the guide.
follow() { eval "$(commands "$guide" "$1")"; }

start_pod() {
  sed "s|TOOLS_IMAGE|$repository-tools|" "$here/$1" | kubectl -n shop create -f -
  kubectl -n shop wait --for=condition=Ready pod --all --timeout=5m
}
shop() { kubectl -n shop exec shop -- curl --silent --show-error --fail-with-body --max-time 180 "127.0.0.1:8080/$1"; }

# check_books FAILED: fails unless the shop has paid since the last check, its count of failed payments matches this
# pattern, the ledger agrees with its books, and a webhook has announced each payment.
check_books() {
  local report
  eventually "the cluster is healthy" drachma cluster health
  report=$(shop check) || fail "the shop cannot check its books: $report"
  echo "shop: $report"
  [[ $report =~ ^[1-9][0-9]*\ paid,\ $1\ failed,.*\;\ $all_agree$ ]] || fail "expected $1 failed payments, $all_agree"
  eventually "each payment is announced" prints '^0 payments lack a webhook$' shop webhooks
}
audit() { eventually "$1 replicas agree" prints "^clean +yes +$1 " drachma cluster audit --timeout 30s; }

# field NODE PATH, fields PATH: print a field of one node's pod, or of all.
field() { k get pod "drachma-$1-0" -o "jsonpath={$2}"; }
fields() { k get pods -l $nodes -o "jsonpath={.items[*]$1}"; }
containers() { fields '.status.containerStatuses[0].containerID'; }
is_replaced() { local uid; uid=$(field "$1" .metadata.uid) && [ "$uid" != "$2" ]; }
await_ready() { eventually "$1 is ready" k wait --for=condition=Ready "pod/drachma-$1-0"; }
leader() { drachma leader | awk '$1 == "g1" { print $2 }'; }

# crash NODE: sends SIGKILL from the node's machine, because even a forced deletion lets it shut down gracefully.
crash() {
  local container machine
  container=$(field "$1" '.status.containerStatuses[0].containerID')
  machine=$(field "$1" .spec.nodeName)
  [[ $container =~ [0-9a-f]{64}$ ]] || fail "$1 has no container"
  kubectl -n shop run crash --image "$repository-tools" --image-pull-policy IfNotPresent --restart Never \
    --overrides "{\"spec\": {\"hostPID\": true, \"nodeName\": \"$machine\"}}" \
    --command -- bash -c "kill -KILL \$(grep -l '${BASH_REMATCH[0]}' /proc/[0-9]*/cgroup | grep -Eo '[0-9]+')"
  eventually "$1 was killed" prints '^137$' field "$1" '.status.containerStatuses[0].lastState.terminated.exitCode'
}

evict() {
  kubectl create --raw "/api/v1/namespaces/drachma/pods/drachma-$1-0/eviction" -f - >/dev/null \
    <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"drachma-$1-0\"}}"
}

# refuses REASON COMMAND...: fails unless the chart's Job stops this command of Helm, and logs the reason.
refuses() {
  local job=app.kubernetes.io/component=certificates
  exits 1 "${@:2}"
  prints "$1" k logs -l $job
  k delete jobs --all --cascade=foreground
}

# Prints the fingerprints of the certificates that the nodes present, on both ports.
certificates() {
  # shellcheck disable=SC2016
  k exec deployment/drachma-admin -- bash -ec 'for address in drachma-n{1..6}-0.drachma-nodes:{7100,7101}; do
    openssl s_client -connect $address </dev/null 2>/dev/null | openssl x509 -noout -fingerprint
  done'
}

secret() { k get secret "drachma-$1" -o "jsonpath={.data.$2\.pem}" | base64 --decode; }

# issued OPTION...: runs `openssl x509` with these options on each certificate that the chart has issued.
issued() {
  local file
  for file in nodes/n{1..6} users/{owner,backup,webhook,prometheus} https/tls-combined; do
    secret "${file%/*}" "${file#*/}" | openssl x509 -noout "$@"
  done
}

# The guide calls this where its reader gives ca.pem to the applications.
update_applications() {
  kubectl -n shop patch secret shop --patch "{\"data\": {\"ca.pem\": \"$(base64 --wrap 0 ca.pem)\"}}"
  until [ "$(kubectl -n shop exec shop -- bash -c 'echo "$(</etc/shop/ca.pem)"')" = "$(<ca.pem)" ]; do sleep 2; done
}

# Reads the metrics of n1 with the files that Prometheus gets.
scrape() {
  secret users prometheus | k exec -i deployment/drachma-admin -- bash -c 'cat >prometheus.pem &&
    curl --silent --show-error --fail --cacert /etc/drachma/tls/ca.pem --cert prometheus.pem \
      --connect-to ::drachma-n1-0.drachma-nodes: https://node.drachma:9100/metrics'
}

# is_backed_up SINCE: whether the backup says that it has everything before this value of SECONDS.
is_backed_up() {
  local elapsed=$((SECONDS - $1 - 1))
  k exec deployment/drachma-backup -- curl --silent 127.0.0.1:9100/metrics |
    awk -v elapsed=$elapsed '/^drachma_backup_age_seconds/ && $NF < elapsed { found = 1 } END { exit !found }'
}

clean_up() {
  local status=$?
  set +e
  trap - ERR
  if [ $status -ne 0 ]; then
    kubectl get pods,pvc,pdb -n drachma -o wide
    kubectl events -n drachma --types Warning | tail -n 15
    kubectl logs -n drachma -l app.kubernetes.io/instance=drachma --all-containers --ignore-errors --prefix --tail 25
    kubectl -n shop logs shop --tail 30
  fi
  works kubectl delete namespace drachma shop --wait=false
  exit $status
}

begin "Load the images, and start the bucket's store"
taken=$(kubectl get namespace drachma shop --ignore-not-found -o name)
[ -z "$taken" ] || fail "the test deletes the namespaces drachma and shop, so it needs a cluster without them"
trap clean_up EXIT
trap '[ $BASH_SUBSHELL -gt 0 ] || echo "FAILED: $BASH_COMMAND" >&2' ERR
for archive in "$archives"/*.tar; do $load_image "$archive"; done
kubectl create namespace shop
eventually "pods can be created" kubectl -n shop get serviceaccount default
start_pod store.yaml
kubectl -n shop exec s3 -- curl --silent --show-error --fail -X POST 127.0.0.1:8888/buckets/ledger/ >/dev/null

begin "Install and pay"
[ "$(commands "$guide" "Install and pay" | tr ';&|' '\n' | grep -c .)" -le 5 ] || fail "it takes over five commands"
(
  # shellcheck disable=SC2016
  trial=$(sed -n 's/^For a trial on one machine, add `--set \([^`]*\)`.*/\1/p' "$guide")
  store=backup.env.AWS_ENDPOINT_URL=http://s3.shop.svc:8333,backup.env.AWS_ALLOW_HTTP=true
  # shellcheck disable=SC2329
  helm() { command helm "$@" --set "${trial:?the guide has no values for a trial}" --set "$store"; }
  follow "Install and pay"
)
# This warns of the pods that exist, and refuses later ones.
restrict() { kubectl label namespace drachma pod-security.kubernetes.io/enforce=restricted --warnings-as-errors; }
restrict
follow "Record the cluster's id"
prints '^access.toml https.pem node.pem$' k exec drachma-n1-0 -- bash -c 'cd /etc/drachma/tls && echo *'

begin "Open the shop, back up, and send webhooks"
follow "Connect an application"
drachma ledger define shop --scale 0
drachma account create bank customer-{0..7} --ledger shop --rule none
kubectl -n shop create secret generic shop --from-file payments.token --from-file ca.pem
start_pod shop.yaml
before=$(containers)
AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret AWS_REGION=us-east-1 follow "Back up to a bucket"
follow "Send webhooks"
[ "$(containers)" = "$before" ] || fail "a change of values has restarted a node"
check_books 0

begin "Point the backup at an empty location: the chart creates none"
change --set backup.url="$bucket/mistyped" --wait=false
eventually "the backup fails" prints 'there is no backup' k logs deployment/drachma-backup
prints 'there is no backup' drachma backup verify "$bucket/mistyped"
change --set backup.url="$bucket/first"

begin "Kill the leader, and then delete the next leader's pod by force"
node=$(leader)
crash "$node"
await_ready "$node"
check_books '[0-9]+'
node=$(leader)
k delete pod "drachma-$node-0" --force --grace-period 0
await_ready "$node"
check_books '[0-9]+'

begin "Evict all pods as fast as the budget allows"
last=$(field n3 .metadata.uid)
eventually "n1 is evicted" evict n1
prints 'would violate the pod.s disruption budget' evict n2
eventually "n2 is evicted" evict n2
prints 'would violate the pod.s disruption budget' evict n3
eventually "n3 is evicted" evict n3
eventually "n3 has a new pod" is_replaced n3 "$last"
await_ready n3
check_books 0

begin "Upgrade"
follow "Restart or upgrade"
prints "^($repository:$version ?){3}$" fields '.spec.containers[0].image'
check_books 0

begin "Lose a volume"
volume() { k get pvc data-drachma-n2-0 -o 'jsonpath={.spec.volumeName}'; }
before=$(volume)
follow "Replace a lost claim"
[ "$(volume)" != "$before" ] || fail "n2 still has its volume"
await_ready n2
audit 3
check_books 0

begin "Add a group"
follow "Grow by a group"
audit 6
check_books 0

begin "Refuse changes that would stop nodes, or bring in a second CA"
before=$(containers)
refuses 'would stop n4' change --set groups=1
refuses 'access\.toml' change --set 'tls.extraAccess=[[user'
k get secret drachma-ca -o 'jsonpath={.data.ca\.pem}' >encoded-ca
set_ca() { k patch secret drachma-ca --patch "{\"data\": {\"ca.pem\": \"$1\"}}"; }
set_ca "$(echo another | base64)"
refuses 'have different CAs' change --set tls.generation=2
set_ca "$(<encoded-ca)"
[ "$(containers)" = "$before" ] || fail "a refused change has stopped a node"
check_books 0

begin "Replace the CA"
before=$(containers)
dates=$(issued -dates)
old_ca=$(openssl x509 -noout -subject <ca.pem)
refuses 'has not been taken' change --set tls.replaceCa=retire
follow "Replace the CA"
new_ca=$(openssl x509 -noout -subject <ca.pem)
[ "$new_ca" != "$old_ca" ] && [ "$(grep -c BEGIN ca.pem)" = 1 ] || fail "the shop still trusts the old CA"
[ "$(issued -issuer | sort -u)" = "issuer=${new_ca#subject=}" ] || fail "a certificate is not from the new CA"
[ "$(issued -dates)" = "$dates" ] || fail "a certificate has changed its lifetime"
[ "$(containers)" = "$before" ] || fail "the replacement has restarted a node"
eventually "Prometheus can read the metrics" scrape
eventually "the backup has continued" is_backed_up $SECONDS
check_books 0

begin "Renew the certificates"
certificates >old-certificates
before=$(containers)
follow "Renew certificates"
until certificates >new-certificates && ! grep -qFf old-certificates new-certificates; do sleep 5; done
[ "$(containers)" = "$before" ] || fail "the renewal has restarted a node"
secret ca ca | cmp - ca.pem
secret users owner | openssl x509 -noout -checkend $((3650 * 86400))
check_books 0

begin "Lose all volumes: neither the chart nor init creates an empty ledger"
follow "Keep these outside the namespace"
# A restore loses the payments after the backup's end, so the shop waits for the continuous backup.
shop pause
eventually "the backup has every payment" is_backed_up $SECONDS
k delete pvc --all --wait=false
# The admin pod goes too, so that only the values know the cluster's id.
k delete pods --all
shop resume
# The nodes are not ready as long as there is no cluster.
change --wait=false
for node in n{1..6}; do
  eventually "$node waits" prints "$node has no data, and waits" k exec "drachma-$node-0" -- drachma-ready
done
cluster=$(grep ^clusterId values.yaml | grep -Eo '[0-9a-f]{32}')
prints "$cluster" drachma cluster init
exits 1 drachma cluster init

begin "Delete the namespace, and restore from the bucket"
kubectl delete namespace drachma
shop forget
(
  # The namespace is restricted before the chart arrives, so that this also covers the restore's init containers.
  # shellcheck disable=SC2329
  helm() { restrict && command helm "$@"; }
  follow "Restore a lost namespace"
)
audit 6
prints '\b5\.00\b' drachma balance alice --ledger test
# The shop has kept trying, with its old token and CA, and must have noticed the outage.
check_books '[1-9][0-9]*'
shop repeat
eventually "the new backup verifies" drachma backup verify "$bucket/second" --key /etc/drachma/backup.key
check_books 0

begin "Lose two of a group's three volumes, and recover"
follow "Keep these outside the namespace"
# The shop does not resend payments that have committed, so the survivor must have them all.
shop pause
audit 6
k delete pvc data-drachma-n{1,2}-0 --wait=false
k delete pod drachma-n{1,2}-0
survivors="n3 n4 n5 n6" follow "Recover from a lost majority"
shop resume
"$binary" backup recover merge salvage --yes
(
  cd salvage/backup
  find . -type f -printf '%P\n' | while read -r object; do
    kubectl -n shop exec -i s3 -- curl --silent --show-error --fail --form file=@- \
      "127.0.0.1:8888/buckets/ledger/merged/$object" <"$object" >/dev/null
  done
)
drachma backup verify "$bucket/merged" --max-age off
kubectl delete namespace drachma
# The guide describes in words how this restore differs.
eval "$(commands "$guide" "Restore a lost namespace" | sed -e '/backup restore/s| --key [^ ]*||' \
  -e 's|restore.url="$bucket/first"|&,backup.keySecret=|' -e 's|restore.url=,|&backup.keySecret=backup-key,|' \
  -e 's|/first|/merged|' -e 's|/second|/third|')"
audit 6
check_books '[1-9][0-9]*'

begin "Prove that the shop notices a lost and a doubled payment"
shop plant
prints '; 2 missing entries, 2 extra entries, 3 wrong balances$' shop check

step "Passed"
