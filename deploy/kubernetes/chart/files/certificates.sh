#!/bin/bash
# Refuses values that would harm a release. Then takes the requested step of replacing the CA, adds the missing
# certificates to its Secrets, and renews those of an earlier generation. It can be interrupted and repeated.
# templates/certificates.yaml sets the variables, and grants the right to change the CA only for such a step.
set -euo pipefail
umask 077

account=/var/run/secrets/kubernetes.io/serviceaccount
secrets=https://kubernetes.default.svc/api/v1/namespaces/$NAMESPACE/secrets

fail() { echo "error: $1" >&2; exit 1; }

# request OPTION... URL: prints the status of a call to Kubernetes, and writes its body to the file `response`.
request() {
  curl --silent --show-error --max-time 20 --retry 3 --cacert $account/ca.crt --header @authorization \
    --output response --write-out '%{http_code}' "$@"
}

# load SECRET: writes its files to a directory of that name, if the Secret exists.
load() {
  local status data entry='"([^"]+)": *"([^"]*)"(.*)' object='"data": *\{([^}]*)\}'
  status=$(request "$secrets/$RELEASE-$1")
  [ "$status" != 404 ] || return 0
  [ "$status" = 200 ] || fail "cannot read the Secret $RELEASE-$1: $(cat response)"
  mkdir "$1"
  [[ $(cat response) =~ $object ]] || return 0
  data=${BASH_REMATCH[1]}
  while [[ $data =~ $entry ]]; do
    base64 --decode <<<"${BASH_REMATCH[2]}" >"$1/${BASH_REMATCH[1]}"
    data=${BASH_REMATCH[3]}
  done
}

# store SECRET FILE...: adds the files to the Secret. Fails if another Job has created it since `load`.
store() {
  local file status data='' target=(--header 'Content-Type: application/json' "$secrets")
  [ ! -d "$1" ] || target=(--request PATCH --header 'Content-Type: application/merge-patch+json' "$secrets/$RELEASE-$1")
  for file in "${@:2}"; do data+=",\"$file\":\"$(base64 --wrap 0 "$file")\""; done
  status=$(request --data-binary @- "${target[@]}" <<<"{\"metadata\":{\"name\":\"$RELEASE-$1\"},\"data\":{${data#,}}}")
  [[ $status == 20[01] ]] || fail "cannot write the Secret $RELEASE-$1: $(cat response)"
  echo "Stored in $RELEASE-$1: ${*:2}"
}

issue_identity() { drachma access cert renew "$1" --dir . --days 3653 --output json >/dev/null; }

# Some clients refuse a server's certificate that is valid for more than 825 days.
issue_https() {
  local trusted
  trusted=$(<ca.pem)
  # Between the steps `nodes` and `retire`, ca.key belongs to the last certificate instead of the first.
  if [[ -e ca.replacement && $(<ca.replacement) == 'Step: nodes'* ]]; then trusted=-----BEGIN${trusted##*-----BEGIN}; fi
  echo "$trusted" >issuer.crt
  openssl req -config /dev/null -x509 -CA issuer.crt -CAkey ca.key -days 825 -subj "/CN=$RELEASE" \
    -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout https.key -out https.crt \
    -addext "subjectAltName=$HTTPS_NAMES" -addext extendedKeyUsage=serverAuth -addext authorityKeyIdentifier=keyid
  cat https.key https.crt >"$1.pem"
}

# update SECRET ISSUER NAME...: issues and stores each NAME.pem that is missing or of an earlier generation.
update() {
  local name stored=1 files=()
  [ ! -e "$1/generation" ] || stored=$(cat "$1/generation")
  for name in "${@:3}"; do
    if [ ! -e "$1/$name.pem" ] || [ "$stored" -lt "$GENERATION" ]; then
      [ -e ca.key ] || fail "$name.pem needs the cluster's CA: restore the Secret $RELEASE-ca from your copy.
If the CA and all its certificates are lost, clear the value clusterId once, to get a new one"
      "$2" "$name"
      files+=("$name.pem")
    fi
  done
  [ ${#files[@]} -eq 0 ] || store "$1" "${files[@]}" ca.pem generation
}

# has_same_ca SECRET: whether it trusts the CAs of ca.pem, or an interrupted step has yet to bring it there.
has_same_ca() {
  local ours theirs
  ours=$(<ca.pem)
  theirs=$(<"$1/ca.pem")
  case $REPLACE_CA in
    trust) [[ $ours == "$theirs"* ]] ;;
    retire) [[ $theirs == *"$ours" ]] ;;
    *) [ "$ours" = "$theirs" ] ;;
  esac
}

# store_changed SECRET: stores those of its files that differ in the working directory.
store_changed() {
  local file files=()
  for file in "$1"/{*.pem,ca.key,ca.replacement}; do
    [[ -e $file && $(<"$file") != "$(<"${file#*/}")" ]] || continue
    files+=("${file#*/}")
  done
  [ ${#files[@]} -eq 0 ] || store "$1" "${files[@]}"
}

# The command asks the nodes whether the step is safe. The CA is stored first, so that no certificate outlives its key.
replace_ca() {
  local file secret
  for file in {nodes,users,https}/*.pem; do
    [[ ! -e $file || $file == */ca.pem ]] || install -m 600 "$file" .
  done
  drachma access cert replace-ca "$REPLACE_CA" --dir . --yes --timeout 30s
  touch ca/ca.replacement
  for secret in ca nodes users https; do store_changed $secret; done
}

echo "Authorization: Bearer $(cat $account/token)" >authorization
echo "$CONFIG" >cluster.toml
echo "$ACCESS" >access.toml
echo "$GENERATION" >generation
# A mistake in the values fails here, and not at the next restart of a node. Creating throwaway certificates reads
# access.toml, even if the release needs no new one.
drachma cluster config check
install -D -m 600 -t throwaway access.toml
drachma access cert create --dir throwaway --output json >/dev/null
for secret in ca nodes users https; do load $secret; done

# Helm deletes the StatefulSets that the values no longer have, all at once and despite the disruption budget.
for file in nodes/n*.pem; do
  [[ $file =~ n([0-9]+)\.pem$ ]] || continue
  node=n${BASH_REMATCH[1]}
  [ "${node#n}" -le "$LAST_NODE" ] || fail "these values would stop $node, which may have data.
Keep the values groups and replicas, as --reset-then-reuse-values does. To drop a removed group, list it in removedGroups.
If $node has never been in a group, remove $node.pem from the Secret $RELEASE-nodes"
done

[[ -z $REPLACE_CA || -d ca ]] || fail "there is no Secret $RELEASE-ca whose CA could be replaced: clear tls.replaceCa"

# A second CA would split the cluster, so any trace of a first one rules it out.
if [ -d ca ]; then
  install -m 600 ca/ca.* .
  for secret in nodes users https; do
    [ ! -e $secret/ca.pem ] || has_same_ca $secret ||
      fail "the Secrets $RELEASE-ca and $RELEASE-$secret have different CAs: restore $RELEASE-ca from your copy"
  done
elif [[ ! -d nodes && ! -d users && ! -e https/ca.pem && -z $CLUSTER_ID ]]; then
  drachma access cert create --dir . --output json >/dev/null
  store ca ca.key ca.pem
fi

[ -z "$REPLACE_CA" ] || replace_ca

read -ra nodes <<<"$NODE_IDS"
update nodes issue_identity "${nodes[@]}"
update users issue_identity owner backup webhook prometheus
[ -z "$HTTPS_NAMES" ] || update https issue_https tls-combined
