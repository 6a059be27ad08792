package kubernetes

import (
	"net"
	"time"
)

// restartTime is how long lunard stays away after a pod's end. It outlasts the driver's waits for a login.
const restartTime = 90 * time.Second

// testSlowRestart ends a pod while the portals take connections and nobody serves them, as under systemd's
// socket unit. What the pod has not synced must arrive afterwards.
func (c *testCluster) testSlowRestart() {
	c.apply(claim("ext4", "lunar", "64Mi"), claim("xfs", "xfs", "300Mi"))
	c.second.startPod("writer", mounted("ext4"), mounted("xfs"))
	c.exec("writer", "touch /ext4/file /xfs/file; sync")
	c.must(c.lunard.Stop())
	var sockets []net.Listener
	for _, portal := range c.portals {
		socket, err := net.Listen("tcp", portal)
		c.must(err)
		defer socket.Close()
		sockets = append(sockets, socket)
	}
	c.second.await(countPaths, 0)
	c.exec("writer", content("ext4")+" >>/ext4/file; "+content("xfs")+" >>/xfs/file")
	c.kubectl("delete", "pod", "writer", "--wait=false")
	c.second.await(countPublished, 0)
	time.Sleep(restartTime)
	for _, socket := range sockets {
		c.must(socket.Close())
	}
	c.must(c.lunard.Start(c.ctx))
	c.first.startPod("reader", mounted("ext4"), mounted("xfs"))
	c.exec("reader", verify("ext4", "/ext4/file")+verify("xfs", "/xfs/file"))
}

// formerScript writes to a device and a file system without end, and notes on its node what has been confirmed.
const formerScript = `
while :; do echo former | dd of=/disk bs=4k iflag=fullblock oflag=direct conv=sync,notrunc 2>/dev/null; sleep 1; done &
i=0
while :; do i=$((i + 1)); echo $i >>/files/log; sync /files/log /files; echo $i >>/notes/confirmed; sleep 1; done`

// testShutOut cuts a node off under a writer, and gives its volumes to the other as the manual says. Then the
// node comes back with its writes still queued.
func (c *testCluster) testShutOut() {
	const taint, notes = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute", "/run/notes"
	volumes := []podVolume{mounted("files"), device("disk")}
	c.apply(claim("files", "lunar", "64Mi"), claim("disk", "lunar", "16Mi", blockMode),
		c.second.pod("former", formerScript, append(volumes, hostPath("notes", notes))...))
	c.second.await("grep -sx 3 "+notes+"/confirmed || true", 3)
	c.must(c.second.host.Cut(c.ctx, c.network))
	c.second.await(countPaths, 0)
	confirmed := c.second.sh("tail -n 1 " + notes + "/confirmed")
	c.kubectl("wait", "node", c.second.name, "--for=condition=Ready=Unknown", waitFlag)
	c.kubectl("taint", "node", c.second.name, taint)
	c.first.startPod("heir", volumes...)
	const firstLine = "dd if=/disk bs=4k count=1 iflag=direct | head -n 1"
	c.exec("heir", "seq "+confirmed+" >/want; head -n "+confirmed+" /files/log | cmp - /want; "+
		"test $("+firstLine+") = former; echo heir >/disk; "+write("heir", "/files/log")+"sync /disk /files/log")
	c.second.await("ps -eo stat=,comm= | grep -cE '^D.* (sh|dd|sync)$' || true", 2) // both writers still wait

	c.must(c.second.host.Restore(c.ctx, c.network))
	c.await("the node to let go", c.second.checkClean)
	c.must(c.second.expect("tail -n 1 "+notes+"/confirmed", confirmed))
	c.kubectl("taint", "node", c.second.name, taint+"-")
	c.deletePod("heir")
	c.second.startPod("back", volumes...)
	c.exec("back", verify("heir", "/files/log")+"test $("+firstLine+") = heir")
}
