package systemd

// checkBackup checks which destinations the sandbox permits, including one that is mounted after
// the start of lunard.
func checkBackup(m *nspawnMachine) {
	m.sh("mkdir /mnt/backup && mount -t tmpfs backup /mnt/backup")
	m.sh("lunarctl backup run Volume1 --image Volume1/vm.img --to /mnt/backup && ls /mnt/backup/*/*.qcow2")
	m.sh("lunarctl backup restore Volume1/vm.img --from /mnt/backup --as Volume1/back.img")
	m.sh("cmp /ClusterStorage/Volume1/vm.img /ClusterStorage/Volume1/back.img")
	m.sh("umount /mnt/backup && lunarctl backup run Volume1 --to /mnt/backup 2>&1 | grep 'is empty'")
	m.sh("lunarctl backup run Volume1 --to /opt 2>&1 | grep ReadWritePaths")
	m.sh("lunarctl backup run Volume1 --to /tmp 2>&1 | grep 'deleted when lunard stops'")
}
