# Makes a host of the lab a node. $1 is the driver, $2 its log.
mkdir /run/kubelet /run/deadly
mount --make-shared -t tmpfs kubelet /run/kubelet
cp "$1" /run/lunar-csi

# A link to this in /run/deadly runs the real tool. The first time for each command line, it then kills the driver.
cat >/run/kill-after <<'END'
#!/bin/sh
PATH=${PATH#*:}
"${0##*/}" "$@"
status=$?
grep -qxF "$0 $*" /run/deaths || { echo "$0 $*" >>/run/deaths && kill -9 $PPID; }
exit $status
END
chmod +x /run/kill-after
touch /run/deaths /run/flags

# As in its pod, the driver has its own mounts, sees the machine's root in a folder and is restarted.
unshare --mount --propagation unchanged bash -c 'mount --rbind --make-rslave / /mnt && PATH=/run/deadly:$PATH && while :; do
	/run/lunar-csi --endpoint /run/csi.sock --node guest --host-root /mnt --state-dir /var/tmp/records $(</run/flags) &
	echo $! >/run/driver.pid
	wait
done' >>"$2" 2>&1 &
