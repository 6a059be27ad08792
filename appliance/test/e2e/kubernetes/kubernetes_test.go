package kubernetes

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// TestKubernetes shares one cluster. Each part must leave Kubernetes, Lunar and both nodes empty.
func TestKubernetes(t *testing.T) {
	c := newCluster(t)
	for _, part := range []struct {
		name string
		run  func()
	}{
		{"life", c.testLife}, {"chap", c.testCHAP}, {"agent", c.testAgent}, {"block", c.testBlockGrowth},
		{"restart", c.testSlowRestart}, {"shut-out", c.testShutOut}, {"token", c.testExpiredToken},
		{"many", c.testMany},
	} {
		passed := t.Run(part.name, func(t *testing.T) {
			c.t = t
			part.run()
			c.clear()
		})
		if c.t = t; !passed {
			t.Fatal(c.report())
		}
	}
}

// testLife runs the manual's examples, and then clones and grows a claim of each file system.
func (c *testCluster) testLife() {
	c.kubectl("apply", "-f", driverTree+"/examples/pod.yaml")
	c.awaitReady("writer")
	c.exec("writer", write("early", "/data/file")+"sync")
	c.kubectl("apply", "-f", driverTree+"/examples/snapshot.yaml")
	c.kubectl("wait", "volumesnapshot/monday", "--for=jsonpath={.status.readyToUse}=true", waitFlag)
	c.exec("writer", write("late", "/data/file")+"sync")
	c.apply(claim("cloned", "lunar", "10Gi", "dataSource: {kind: PersistentVolumeClaim, name: data}"),
		claim("xfs", "xfs", "1Gi"))
	c.second.startPod("reader", mounted("restored"), mounted("cloned"), mounted("xfs"))
	c.exec("reader", verify("early", "/restored/file")+verify("late", "/cloned/file")+
		write("other", "/cloned/file")+write("xfs", "/xfs/file")+"sync")
	c.checkGiB("reader", "/restored", 20)

	c.grow("data", "30Gi")
	c.checkGiB("writer", "/data", 30)
	c.grow("xfs", "3Gi")
	c.checkGiB("reader", "/xfs", 3)

	// What follows reads from Lunar, and not from a node's cache.
	c.kubectl("delete", "pods", "--all", "--grace-period=1", waitFlag)
	c.awaitNone("volumeattachments")
	c.first.startPod("last", mounted("data"), mounted("cloned"), mounted("xfs"))
	c.exec("last", verify("late", "/data/file")+verify("other", "/cloned/file")+verify("xfs", "/xfs/file"))
}

// checkGiB fails unless a pod's file system has about that size.
func (c *testCluster) checkGiB(pod, folder string, gib int) {
	c.t.Helper()
	size, err := strconv.Atoi(c.exec(pod, "echo $(($(stat -f -c '%b * %S' "+folder+")))"))
	if want := gib << 30; err != nil || size > want || size < want/10*9 {
		c.t.Errorf("%s of %s has %d bytes, want about %d: %v", folder, pod, size, want, err)
	}
}

// testCHAP logs in under the node's name, but without its secret.
func (c *testCluster) testCHAP() {
	c.apply(claim("secret", "lunar", "16Mi", blockMode))
	c.second.startPod("user", device("secret"))
	c.second.await(countPaths, portalCount)
	attachments, err := c.api.Attachments(c.ctx, pool)
	c.must(err)
	a := attachments[0]
	_, err = lab.Run(c.ctx, "qemu-io", "-c", "read 0 4k", "--image-opts", fmt.Sprintf(
		"driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,initiator-name=%s",
		c.portals[0], a.Target, a.LUN, a.Hosts[0].Initiator))
	if err == nil || !strings.Contains(err.Error(), "Authentication failure") {
		c.t.Errorf("a login without the secret: %v", err)
	}
}

// testAgent ends a pod beside one that has a private copy of all of kubelet's mounts, as log collectors do.
func (c *testCluster) testAgent() {
	c.apply(claim("watched", "lunar", "64Mi"))
	c.second.startPod("user", mounted("watched"))
	c.exec("user", write("watched", "/watched/file"))
	c.second.startPod("agent", hostPath("kubelet", "/var/lib/kubelet"))
	c.exec("agent", "grep globalmount /proc/mounts")
	c.deletePod("user")
	c.first.startPod("next", mounted("watched"))
	c.exec("next", verify("watched", "/watched/file"))
}

// testBlockGrowth grows a device after the last pod for which kubelet has mapped it is gone.
func (c *testCluster) testBlockGrowth() {
	c.apply(claim("disk", "lunar", "16Mi", blockMode))
	c.second.startPod("stays", device("disk"))
	c.second.startPod("goes", device("disk"))
	c.exec("goes", write("disk", "/disk")+"sync /disk")
	c.deletePod("goes")
	c.grow("disk", "32Mi")
	c.exec("stays", write("disk", "/want")+`test $(blockdev --getsize64 /disk) = $((32 << 20))
		dd if=/disk of=/disk bs=1M count=1 seek=31 iflag=direct oflag=direct conv=notrunc
		dd if=/disk bs=1M skip=31 iflag=direct | head -c $(wc -c </want) | cmp - /want`)
}

// testExpiredToken lets the token expire under a pod, and replaces it without a restart of the driver.
func (c *testCluster) testExpiredToken() {
	c.apply(claim("old", "lunar", "64Mi"))
	c.second.startPod("user", mounted("old"))
	c.replaceToken(time.Second)
	time.Sleep(time.Second)
	c.apply(claim("new", "lunar", "64Mi"))
	c.await("an event that names the cause", func() error {
		c.kubectl("-n", release, "annotate", "pods", "--all", "--overwrite", nudge())
		if events := c.kubectl("events", "--for=pvc/new"); !strings.Contains(events, "expired") {
			return fmt.Errorf("there are only\n%s", events)
		}
		return nil
	})
	c.exec("user", write("old", "/old/file")+"sync /old/file")
	c.deletePod("user")
	c.replaceToken(0)
	c.kubectl("-n", release, "annotate", "pods", "--all", "--overwrite", nudge())
	c.first.startPod("next", mounted("old"), mounted("new"))
	c.exec("next", verify("old", "/old/file"))
}

// testMany starts pods on one node at once, and replaces them at once with readers on the other.
func (c *testCluster) testMany() {
	const pods = 20
	var writers, readers []string
	for i := range pods {
		name := fmt.Sprint("v", i)
		file := "/" + name + "/file"
		writers = append(writers, claim(name, "lunar", "32Mi"),
			c.second.pod("writer-"+name, write(name, file)+"touch "+file+".done; "+idle, mounted(name)))
		readers = append(readers, c.first.pod("reader-"+name, verify(name, file), mounted(name)))
	}
	c.apply(writers...)
	c.second.await(`set -- /var/lib/kubelet/pods/*/volumes/*/*/mount/file.done; echo $#`, pods)
	c.second.await(countPaths, pods*portalCount)
	c.kubectl("delete", "pods", "--all", "--wait=false")
	c.apply(readers...)
	c.awaitNone("pods", "--field-selector=status.phase!=Succeeded,status.phase!=Failed")
	phases := c.kubectl("get", "pods", "--no-headers")
	if len(regexp.MustCompile(`(?m)^reader-.* Completed `).FindAllString(phases, -1)) != pods {
		c.t.Errorf("not all readers found their data:\n%s", phases)
	}
	// Kubernetes would hide by its retries that the calls break each other.
	logs := c.kubectl("-n", release, "logs", "-l", "app.kubernetes.io/component=node", "-c", "driver", "--tail=-1")
	if strings.Contains(logs, "database failure") {
		c.t.Errorf("iscsiadm has failed:\n%s", logs)
	}
}
