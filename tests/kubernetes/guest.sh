#!/bin/bash
# The first process of the virtual machine. It joins the control plane as the node "guest".
[ $$ = 1 ] || { echo 'only the virtual machine of "make kubernetes" runs this' >&2; exit 1; }
set -e
export PATH=/usr/local/bin:/usr/sbin:/usr/bin
mount -o remount,rw /
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir /dev/pts /dev/shm
mount -t devpts pts /dev/pts
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t tmpfs run /run
mount --make-rshared /
modprobe -a virtio_pci virtio_net overlay bridge veth

hostname guest
echo '127.0.0.1 localhost guest' > /etc/hosts
echo 'nameserver 10.244.0.1' > /etc/resolv.conf
tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
ip link set lo up
ip link set eth0 up
ip address add 10.244.0.2/32 dev eth0
ip route add default via 10.244.0.1 dev eth0 onlink

mkdir -p /etc/cni/net.d /volumes/v{0..499}
cat > /etc/cni/net.d/pods.conflist << END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
    {"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.245.0.0/24"}}]}
END
cat > /etc/containerd/config.toml << END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
END
# Only the processes of the test can reach this kubelet.
cat > /kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.244.0.1]
clusterDomain: cluster.local
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
runtimeRequestTimeout: 10m
END

containerd --log-level warn &
until [ -S /run/containerd/containerd.sock ]; do sleep 1; done
for image in /images/*; do ctr --namespace k8s.io images import "$image"; done
kubelet --config /kubelet.yaml --kubeconfig /kubeconfig --node-ip 10.244.0.2 --node-labels topology.kubernetes.io/zone=a
