#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: confine.sh NAME node.sh NUMBER NODES
# Runs containerd and a kubelet, with the images in $WORK/images. See control_plane.sh.
set -euo pipefail
number=$1 nodes=$2
if [[ $$ != 1 || -w /etc || -w /proc/sys/vm/swappiness ]]; then
  echo "node.sh would change the host; run it through confine.sh" >&2
  exit 2
fi

touch "node$number.started"
until ip link set eth0 up 2>/dev/null; do sleep 0.2; done
ip address add "10.200.0.1$number/24" dev eth0
ip route add default via 10.200.0.1
for other in $(seq "$nodes"); do
  [[ $other == "$number" ]] || ip route add "10.201.$other.0/24" via "10.200.0.1$other"
done

mkdir -p /var/cni
cat >/var/cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods",
 "plugins": [{"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.201.$number.0/24"}}]}
END

cat >/var/containerd.toml <<END
version = 2
plugins."io.containerd.internal.v1.opt".path = "/var/opt"

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/sandbox:1"
disable_apparmor = true
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/var/cni"}
END

cat >/var/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.200.0.1]
clusterDomain: cluster.local
resolvConf: ""
# The kubelet must not change the host, or react to its state.
evictionHard: {memory.available: 0%}
failCgroupV1: false
failSwapOn: false
featureGates: {KubeletInUserNamespace: true}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
maxOpenFiles: $(ulimit -Hn)
oomScoreAdj: 0
protectKernelDefaults: true
volumePluginDir: /var/flex
END

containerd --config /var/containerd.toml &
until [[ -S /run/containerd/containerd.sock ]]; do sleep 0.5; done
for image in images/*.tar; do ctr --namespace k8s.io images import "$image"; done
kubelet --config /var/kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.200.0.1$number" --housekeeping-interval 60s &
wait
