package proxmox

import "testing"

// testSlowUdev activates a disk whose paths reuse the names of paths that multipathd still knows.
func testSlowUdev(t *testing.T, a, _ pveNode) {
	const resumeUdevLater = `{
		until test -e /sys/block/sdb; do sleep 0.5; done
		sleep 15 # the plugin forces paths after 10 s
		shopt -s nullglob
		echo /sys/block/dm-* >/run/early-maps
		udevadm control --start-exec-queue
	} &>/dev/null &`
	first, second := a.alloc(100), a.alloc(100)
	a.call("activate_volumes", []string{first})
	for _, next := range []string{first, second} {
		a.await(pathsAre(2))
		a.sh("rm -f /run/early-maps; udevadm settle; udevadm control --stop-exec-queue")
		a.call("deactivate_volumes", []string{first})
		a.sh(resumeUdevLater)
		device := a.call("map_volume", next)
		a.await("test -s /run/early-maps")
		equal(t, "maps made from stale paths", a.sh("cat /run/early-maps"), "")
		a.sh("qemu-io -f raw -c 'write -P 5 0 4k' " + device)
		a.wantBlock(a.content(next), 0, 5)
	}
	a.call("deactivate_volumes", []string{second})
	a.freeAll()
}
