#!/usr/bin/env bash
# Runs a command beside a temporary Kubernetes of one machine, which needs no registry.
#
#   lab.sh --check                 ends with status 77 and the reason if it cannot run here
#   lab.sh PAUSE COMMAND...        PAUSE is the archive of an image that only sleeps, for the pods' sandboxes
#
# The command gets KUBECONFIG, and loads its images with `ctr images import`. Everything runs in Linux namespaces of its
# own, has no route to the outside, and ends with the command. Network policies are not enforced.
#
# It needs root, cgroup v1, and these packages:
#   conda-forge   kubernetes-server, kubernetes-node and kubernetes-client 1.34, etcd, coredns
#   Debian        containerd, runc, containernetworking-plugins (or CNI_PATH), iptables, conntrack, iproute2, openssl
set -euo pipefail
# shellcheck source=../../testing.sh
source "$(dirname "$0")/../../testing.sh"

plugins=${CNI_PATH:-/usr/lib/cni}
address=10.77.0.1
pod_network=10.77.0.0/24
service_network=10.96.0.0/24
isolated=(unshare --net --mount --uts --cgroup --pid --fork --kill-child --mount-proc)

check_machine() {
  local program
  local advice="or give the test a cluster with --context"
  for program in kube-{apiserver,controller-manager,scheduler,proxy} kubelet kubectl etcd coredns containerd ctr runc \
    iptables conntrack ip openssl "$plugins/bridge"; do
    works type -P "$program" || skip "there is no $program: install the packages that $0 names, $advice"
  done
  works "${isolated[@]}" true || skip "the temporary Kubernetes needs namespaces: run as root, $advice"
  grep -q :memory: /proc/self/cgroup || skip "the temporary Kubernetes needs cgroup v1: boot with that, $advice"
}

start() { "$@" >"$1.log" 2>&1 & }

# Hides the machine's own containers from the kubelet, and protects its kernel settings.
isolate() {
  local directory controllers setting
  hostname lab
  umount --recursive /sys/fs/cgroup
  for directory in /run /var/log /var/lib /sys/fs/cgroup; do mount -t tmpfs none $directory; done
  while IFS=: read -r _ controllers _; do
    [ -n "$controllers" ] || continue
    mount --mkdir -t cgroup -o "${controllers/name=/none,name=}" none "/sys/fs/cgroup/${controllers#name=}"
  done </proc/self/cgroup
  for directory in /proc/sys/kernel /proc/sys/vm; do mount --bind -o ro $directory $directory; done
  # The kubelet insists on these values, so it reads them from ordinary files.
  for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    echo "${setting#*=}" >"${setting#*/}"
    mount --bind "$PWD/${setting#*/}" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /

  ip link set lo up
  # Without its own MAC address, a bridge borrows that of a pod, and changes it when the pod ends.
  ip link add cni0 address 02:00:00:00:00:01 type bridge
  ip address add $address/24 dev cni0
  ip link set cni0 up
  ip route add $service_network dev cni0
}

start_containerd() {
  mkdir network
  cat >network/lab.conflist <<END
{"cniVersion": "0.4.0", "name": "lab", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "subnet": "$pod_network"}}]}
END
  cat >containerd.toml <<END
version = 2
root = "$PWD/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "$PWD/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:lab"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "$plugins", conf_dir = "$PWD/network" }
END
  start containerd --config containerd.toml
  eventually "containerd runs" ctr version
  ctr images import --index-name localhost/pause:lab "$pause" >/dev/null
}

start_control_plane() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >tokens.csv
  openssl genrsa -out accounts.key 2048 2>/dev/null
  cat >"$KUBECONFIG" <<END
apiVersion: v1
kind: Config
current-context: lab
contexts: [{ name: lab, context: { cluster: lab, user: admin } }]
users: [{ name: admin, user: { token: "$token" } }]
clusters: [{ name: lab, cluster: { server: "https://$address:6443", certificate-authority: certs/apiserver.crt } }]
END
  start etcd --data-dir etcd --unsafe-no-fsync
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --advertise-address $address \
    --service-cluster-ip-range $service_network --token-auth-file tokens.csv --authorization-mode RBAC \
    --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
  eventually "the API server is ready" kubectl get --raw /readyz
  start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --root-ca-file certs/apiserver.crt \
    --service-account-private-key-file accounts.key --flex-volume-plugin-dir "$PWD/plugins"
  start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
}

start_machine() {
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
featureGates: { KubeletInUserNamespace: true }
cgroupsPerQOS: false
enforceNodeAllocatable: []
# By default, a changed Secret takes over a minute to reach its pods.
syncFrequency: 10s
failSwapOn: false
oomScoreAdj: 0
evictionHard: { memory.available: 1Mi }
imageGCHighThresholdPercent: 100
volumePluginDir: $PWD/plugins
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
END
  start kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --root-dir "$PWD/kubelet" --node-ip $address
  kubelet=$!
  eventually "the kubelet is ready" kubectl wait --for=condition=Ready node/lab
  start kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr $pod_network --conntrack-max-per-core 0 --oom-score-adj 0
  # As in many clusters, a pod's old address may be served for 30 seconds.
  cat >Corefile <<END
.:53 {
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG lab
    ttl 30
  }
  cache 30
}
END
  start coredns
}

# A released volume is never bound again, so each new claim gets an empty one.
create_volumes() {
  local n
  # So large that no node warns about its disk; only what is written takes memory.
  mount --mkdir -t tmpfs -o size=64g none volumes
  for n in {1..60}; do
    # As the most careless provisioners leave it.
    mkdir -m 777 "volumes/$n"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: volume-$n }
spec:
  capacity: { storage: 100Gi }
  accessModes: [ReadWriteOnce]
  local: { path: $PWD/volumes/$n }
  nodeAffinity:
    required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: Exists }] }] }
END
  done | kubectl create -f - >/dev/null
}

# The containers would end with this process anyway, but their cgroups would stay.
remove_containers() {
  works kill "$kubelet" || true
  ctr tasks list --quiet | works xargs -r ctr tasks delete --force || true
}

if [ "${1:?see the head of $0}" != --isolated ]; then
  check_machine
  [ "$1" != --check ] || exit 0
  state=$(mktemp -d)
  trap 'rm -rf "$state"' EXIT
  "${isolated[@]}" "$0" --isolated "$state" "$@"
  exit
fi

[ $$ -eq 1 ] || fail "--isolated is only for this script's own use"
state=$2
pause=$(realpath "$3")
export KUBECONFIG=$state/kubeconfig KUBECACHEDIR=$state/cache no_proxy='*' NO_PROXY='*'
export CONTAINERD_ADDRESS=/run/containerd/containerd.sock CONTAINERD_NAMESPACE=k8s.io
cd "$state"
trap 'tail -n 5 "$state"/*.log' EXIT
isolate
start_containerd
start_control_plane
start_machine
create_volumes
trap remove_containers EXIT
echo "Kubernetes is ready after $SECONDS s"
cd "$OLDPWD"
"${@:4}"
