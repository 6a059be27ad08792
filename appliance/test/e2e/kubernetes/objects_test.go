package kubernetes

import (
	"crypto/rand"
	"fmt"
	"strings"
)

// apply creates or changes objects, given as YAML, all at once.
func (c *testCluster) apply(objects ...string) {
	c.t.Helper()
	c.must(errorOf(c.tryKubectl("---\n"+strings.Join(objects, "\n---\n"), "apply", "--server-side", "-f", "-")))
}

// claim describes a claim. spec has more of its fields.
func claim(name, class, size string, spec ...string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s}, spec: {storageClassName: %s,
		accessModes: [ReadWriteOnce], resources: {requests: {storage: %s}}, %s}}`,
		name, class, size, strings.Join(spec, ", "))
}

// blockMode is a field of a claim.
const blockMode = "volumeMode: Block"

// A podVolume is what a pod's container sees at /NAME.
type podVolume struct {
	name, source string
	device       bool
}

func mounted(claim string) podVolume {
	return podVolume{name: claim, source: "persistentVolumeClaim: {claimName: " + claim + "}"}
}

func device(claim string) podVolume {
	v := mounted(claim)
	v.device = true
	return v
}

func hostPath(name, path string) podVolume {
	return podVolume{name: name, source: "hostPath: {type: DirectoryOrCreate, path: " + path + "}"}
}

// idle is the script of a pod that waits for commands.
const idle = "sleep inf"

// pod describes a pod on the node, which runs a script once.
func (n *testNode) pod(name, script string, volumes ...podVolume) string {
	var sources, mounts, devices string
	for _, v := range volumes {
		sources += fmt.Sprintf("{name: %s, %s},", v.name, v.source)
		if v.device {
			devices += fmt.Sprintf("{name: %s, devicePath: /%[1]s},", v.name)
		} else {
			mounts += fmt.Sprintf("{name: %s, mountPath: /%[1]s},", v.name)
		}
	}
	return fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: %s}, spec: {
		nodeSelector: {kubernetes.io/hostname: %s}, hostNetwork: true, dnsPolicy: Default,
		automountServiceAccountToken: false, restartPolicy: Never, terminationGracePeriodSeconds: 1,
		volumes: [%s], containers: [{
			name: main, image: "docker.io/library/busybox:1.36", command: [sh, -ec, %q],
			volumeMounts: [%s], volumeDevices: [%s]}]}}`, name, n.name, sources, script, mounts, devices)
}

// startPod starts a pod that waits for commands.
func (n *testNode) startPod(name string, volumes ...podVolume) {
	n.c.t.Helper()
	n.c.apply(n.pod(name, idle, volumes...))
	n.c.awaitReady(name)
}

func (c *testCluster) awaitReady(pod string) {
	c.t.Helper()
	c.kubectl("wait", "--for=condition=Ready", "pod", pod, waitFlag)
}

func (c *testCluster) deletePod(name string) {
	c.t.Helper()
	c.kubectl("delete", "pod", name, "--grace-period=1", waitFlag)
}

// exec runs a script in a pod, up to its first failure.
func (c *testCluster) exec(pod, script string) string {
	c.t.Helper()
	return c.kubectl("exec", pod, "--", "sh", "-ec", script)
}

// awaitNone waits until Kubernetes has no object that the arguments of `kubectl get` select.
func (c *testCluster) awaitNone(selection ...string) {
	c.t.Helper()
	c.await("the end of objects", func() error {
		out, err := c.tryKubectl("", append([]string{"get", "--no-headers"}, selection...)...)
		if err == nil && out != "" {
			err = fmt.Errorf("there are still\n%s", out)
		}
		return err
	})
}

// grow raises a claim's request, and waits until the node has followed.
func (c *testCluster) grow(claim, size string) {
	c.t.Helper()
	c.kubectl("patch", "pvc", claim, "-p", fmt.Sprintf(`{"spec": {"resources": {"requests": {"storage": %q}}}}`, size))
	c.await("the growth of "+claim, func() error {
		c.kubectl("annotate", "pods", "--all", "--overwrite", nudge())
		grown := "--for=jsonpath={.status.capacity.storage}=" + size
		return errorOf(c.tryKubectl("", "wait", "pvc", claim, grown, "--timeout=5s"))
	})
}

// nudge returns a new annotation. It makes kubelet look at a pod's volumes, which it otherwise does once a minute.
func nudge() string { return "nudge=" + rand.Text() }

// content is a script that prints about a MiB, which differs for each name and at each place.
func content(name string) string { return "{ echo " + name + "; seq 150000; }" }

// write and verify return scripts that store a name's content in a file, and that compare the file with it.
func write(name, file string) string { return content(name) + " >" + file + "; " }

func verify(name, file string) string { return content(name) + " | cmp - " + file + "; " }
