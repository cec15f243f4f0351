#!/usr/bin/env bash
# Checks the Helm chart without a cluster: it renders with every option, and refuses wrong values.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=../testing.sh
source ../testing.sh
works type -P helm || skip "there is no helm (conda-forge: kubernetes-helm)"

work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
helm package chart --destination "$work" >/dev/null
chart=$(echo "$work"/*.tgz)

# render VALUES: they have the format of --set.
render() { helm template ledger "$chart" --kube-version 1.34.0 --set "$1"; }

# expect COUNT PATTERN VALUES: fails unless that many lines match.
expect() {
  local found
  render "$3" >"$work/rendered"
  found=$(grep -Ec -- "$2" "$work/rendered") || true
  [ "$found" = "$1" ] || fail "with $3, $found lines instead of $1 match \`$2\`"
}

all='groups=3,removedGroups={g2},zones={a,b,c},clusterId=0123456789abcdef0123456789abcdef,storage.className=ssd'
all+=,backup.url=s3://b/new,backup.keySecret=key,backup.credentialsSecret=bucket,backup.env.AWS_ALLOW_HTTP=true
all+=,webhooks.shop.url=https://shop.example,webhooks.shop.secret=hook,nodeSelector.pool=ledger
all+=,prometheus.monitor=true,prometheus.rules=true,prometheus.labels.release=monitoring
restoring=$all,restore.url=s3://b/old
least=replicas=1,antiAffinity=false,tls.create=false,admin.enabled=false,networkPolicy.enabled=false

for values in groups=1 "$all" "$restoring" "$least"; do
  helm lint "$chart" --strict --quiet --kube-version 1.34.0 --set "$values"
  expect 0 'cluster\W+init' "$values"
  expect 0 '^ *- "?--create' "$values"
done
[ "$(render "$all")" = "$(render "$all")" ] || fail "the same values give different manifests"
if grep -rw lookup chart/templates; then fail "lookup finds nothing under helm template and Argo CD"; fi

expect 6 'key: n[123789]\.pem' "$all"
expect 0 '\bn[456]\b' "$all"
expect 1 'minAvailable: 5$' "$all"
expect 2 'zone = "c"' "$all"
expect 1 'leader_zones = \["b"\]$' "$all,config.placement.leader_zones={b}"
expect 1 'key_change_seconds = 604800$' "$all"
expect "$(grep -c -- '- alert:' ../prometheus/alerts.yml)" '- alert:' "$all"
expect 2 'targetLabel: cluster, replacement: "ledger"' "$all"
# The nodes, the backup and the webhook are expected, also while a restore keeps the last two from running.
expect 3 'expr: absent\(up\{namespace="default", instance=~"ledger-(n\[0-9\]\+-0|backup-\.\*|webhook-shop-0)"' "$restoring"
expect 0 's3://b/new|shop\.example' "$restoring"
# During a restore, only the Job gets the old id.
expect 1 0123456789abcdef "$restoring"
expect 1 'CLUSTER_ID, value: "0123456789abcdef' "$restoring"
expect 1 '^ +from:' networkPolicy.clients=null,networkPolicy.monitors=null
# The Job may change the CA only while it is told to replace it.
expect 1 'verbs: \[get, patch\]' "$all"
expect 2 'verbs: \[get, patch\]' tls.replaceCa=trust

for wrong in group=2 groups=0 replicas=2 'zones={a,b}' 'zones={a,a,b}' 'removedGroups={g1}' clusterId=ledger \
  storage.size=100 config.tls.mode=off backup.url=/backups webhooks.shop.url=https://shop.example \
  'config.placement.ranges[0].first=1' backup.env.LIMIT=10000000 tls.replaceCa=yes \
  "$all,webhooks.shop.args={--from,now}"; do
  if works render "$wrong"; then fail "the chart accepts $wrong"; fi
done
