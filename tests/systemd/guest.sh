#!/bin/bash
# The first process of the virtual machine. It runs the scripts that machine.py sends over the second serial port.
# Host N is a container with a systemd of its own, at 10.0.0.N on a bridge that leads nowhere else.
[ $$ = 1 ] || { echo 'only the virtual machine of "make systemd" runs this' >&2; exit 1; }
export PATH=/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 HOME=/root
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir /dev/pts
mount -t devpts pts /dev/pts
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t tmpfs run /run
mount -t tmpfs tmp /tmp
mount -o noinit_itable /dev/nvme0n2 /hosts
systemd-machine-id-setup
ip link add lan up type bridge

create() {
    local host=h$1 place=/hosts/h$1
    mkdir -p "$place"/{upper,work,root}
    mount -t overlay -o "lowerdir=/,upperdir=$place/upper,workdir=$place/work" overlay "$place/root"
    echo "$host" > "$place/root/etc/hostname"
    ip netns add "$host"
    ip link add "$host" up master lan type veth peer name eth0 netns "$host"
    printf 'link set lo up\naddress add 10.0.0.%s/24 dev eth0\nlink set eth0 up\n' "$1" | ip -n "$host" -batch -
}

first_process() {
    local pid
    read -r pid < "/run/h$1.pid"
    grep -so '^[0-9]*' "/proc/$pid/task/$pid/children"
}

enter() { nsenter --all --target "$(first_process "$1")" "${@:2}"; }

boot() {
    (
        echo 0 > "$(mktemp -d "/sys/fs/cgroup/h$1.XXXX")/cgroup.procs"
        exec systemd-nspawn --boot --keep-unit --register=no --console=read-only --link-journal=no --resolv-conf=off \
            --machine="h$1" --directory="/hosts/h$1/root" --network-namespace-path="/run/netns/h$1"
    ) &> /dev/console &
    echo $! > "/run/h$1.pid"
    until [ -S "/proc/$(first_process "$1")/root/run/systemd/private" ]; do kill -0 $!; sleep 0.2; done
}

halt() { # HOST SIGNAL
    kill -s "$2" "$(first_process "$1")"
    while grep -qsv ') Z ' "/proc/$(< "/run/h$1.pid")/stat"; do sleep 0.2; done
}

export -f create first_process enter boot halt
exec <> /dev/ttyS1 >&0
stty raw -echo
echo '0 '
while read -r script; do
    base64 -d <<< "$script" > /run/script
    timeout 180 bash -e /run/script < /dev/null &> /run/output
    echo "$? $(base64 -w0 /run/output)"
done
