#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: confine.sh NAME control_plane.sh NODES
# Runs a control plane, DNS, an object store and NODES nodes on the network 10.200.0.0/24, which has no link to the host.
# Node N has the address 10.200.0.1N, and its pods are in 10.201.N.0/24. Services are in 10.202.0.0/24.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
nodes=$1
export KUBECONFIG=$WORK/kubeconfig GOMAXPROCS=1

ip link add bridge type bridge
ip address add 10.200.0.1/24 dev bridge
ip link set bridge up
ip route add 10.202.0.0/24 dev bridge
echo 1 >/proc/sys/net/ipv4/ip_forward

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -keyout api.key -out api.crt -subj /CN=api \
  -addext subjectAltName=IP:10.200.0.1,DNS:kubernetes.default.svc 2>/dev/null
token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >tokens.csv
kubectl config set-cluster test --server https://10.200.0.1:6443 --certificate-authority "$WORK/api.crt"
kubectl config set-credentials admin --token "$token"
kubectl config set-context test --cluster test --user admin
kubectl config use-context test

etcd --data-dir /run/etcd --unsafe-no-fsync --heartbeat-interval 500 --election-timeout 2500 &>logs/etcd &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 10.200.0.1 --advertise-address 10.200.0.1 \
  --tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens.csv --authorization-mode RBAC \
  --service-account-key-file api.crt --service-account-signing-key-file api.key --service-account-issuer https://api \
  --service-cluster-ip-range 10.202.0.0/24 --kubelet-preferred-address-types InternalIP \
  --enable-priority-and-fairness=false &>logs/apiserver &
until kubectl get --raw /readyz &>/dev/null; do sleep 2; done

kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --root-ca-file api.crt \
  --flex-volume-plugin-dir /var/flex &>logs/controller-manager &
kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 &>logs/scheduler &

# The nodes route through this namespace, so one proxy serves their Services too.
kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode iptables --hostname-override node1 --conntrack-max-per-core 0 \
  --masquerade-all --oom-score-adj 0 &>logs/proxy &

cat >Corefile <<END
.:53 {
  bind 10.200.0.1
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG
  }
}
END
coredns -conf Corefile &>logs/dns &

mkdir -p store
rclone serve webdav store --addr 10.200.0.1:8000 --dir-cache-time 0s &>logs/store &

for node in $(seq "$nodes"); do
  "$here/confine.sh" "node$node" "$here/node.sh" "$node" "$nodes" &>"logs/node$node" &
  until [[ -e node$node.started ]]; do sleep 0.2; done
  ip link add "node$node" master bridge up type veth peer name eth0 netns "$(<"node$node.pid")"
  ip route add "10.201.$node.0/24" via "10.200.0.1$node"
done
wait
