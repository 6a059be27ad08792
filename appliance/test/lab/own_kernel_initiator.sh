# Starts the daemons of an initiator in a host's own kernel.
logs=$1 name=$2 iscsid_settings=$3 multipath_settings=$4 with_multipath=$5
grep -q 'User Mode Linux' /proc/cpuinfo || { echo 'this is no kernel of the lab' >&2 && exit 1; }
echo >/sys/kernel/uevent_helper
modprobe -a sd_mod sg iscsi_tcp dm_multipath dm_round_robin dm_service_time dm_queue_length

# The kernel sees the files of the machine around it, but must not use that one's name, targets or maps.
rm -rf /etc/iscsi/{nodes,send_targets,ifaces} /var/lib/iscsi/* /etc/multipath /etc/multipath.conf
mkdir -p /run/lock/iscsi /etc/multipath/conf.d /run/udev/rules.d
echo "InitiatorName=$name" >/etc/iscsi/initiatorname.iscsi
echo "$iscsid_settings" >>/etc/iscsi/iscsid.conf
echo "$multipath_settings" >/etc/multipath/conf.d/lunar.conf
printf 'defaults {\n\tuxsock_timeout 60000\n}\n' >/etc/multipath.conf # the machine may be busy

# udevd leaves the network alone.
for rules in 70-iscsi-network-interface 75-net-description 80-ifupdown 80-net-setup-link; do
	ln -s /dev/null "/run/udev/rules.d/$rules.rules"
done
# The kernel has one processor, and starts processes slowly. A burst of udev's helpers, or multipathd at its real-time
# priority, would take it from lunard for seconds, which neither does on a server.
nice -n 19 /lib/systemd/systemd-udevd --children-max=2 --daemon --resolve-names=never >>"$logs-udevd.log" 2>&1
udevadm trigger --action=add --subsystem-match=block --sysname-match='vd*' --settle

await() { timeout 120 sh -c "until $1; do sleep 0.1; done"; }
setsid -f iscsid -f >>"$logs-iscsid.log" 2>&1
await 'grep -q @ISCSIADM_ABSTRACT_NAMESPACE /proc/net/unix'
if $with_multipath; then
	setsid -f setpriv --bounding-set=-sys_nice multipathd -d >>"$logs-multipathd.log" 2>&1
	await 'multipathd show daemon 2>&1 | grep -qE "idle|running"'
fi
