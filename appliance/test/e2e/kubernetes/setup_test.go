package kubernetes

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	programsEnv = "LUNAR_KUBERNETES" // the folder that programs.sh has filled
	driverTree  = "../../../../integrations/csi"
	driverImage = "localhost/lunar-csi:test"
	release     = "lunar-csi" // also the name of its namespace and its Secret
	pool        = lab.ClusterVolume
	portalCount = 2

	waitLimit = 20 * time.Minute // ends a hang
	waitFlag  = "--timeout=20m"
	waitPause = 2 * time.Second // between two looks, which start programs
)

// testCluster is Kubernetes with two nodes, and Lunar with one.
type testCluster struct {
	t        *testing.T
	ctx      context.Context
	lab      *lab.Lab
	programs string
	network  *lab.Network

	lunard  *lab.Lunard
	portals []string
	api     *api.Client // on the socket

	// The driver's controller runs on first, so that second can be cut off.
	first, second *testNode
}

func newCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, programs: os.Getenv(programsEnv)}
	if c.programs == "" {
		t.Skip("needs Kubernetes: make suite NAME=kubernetes")
	}
	// The servers take fixed ports, and kubelet admits everybody.
	if routes, err := lab.Run(t.Context(), "ip", "route"); err != nil || routes != "" {
		t.Fatal("needs a network namespace of its own: run it under appliance/test/sandbox.sh")
	}
	c.ctx, c.lab = labtest.Open(t, 110*time.Minute, "qemu-io", "mkfs.xfs", "openssl")
	var err error
	c.network, err = c.lab.Network(c.ctx)
	c.must(err)
	server := c.startLunar()
	c.startControlPlane("first", "second")
	c.startNodes()
	c.installDriver(server)
	return c
}

// startLunar starts a lunard with a volume, and returns the address of its remote API.
func (c *testCluster) startLunar() string {
	address := c.network.Address(254).String()
	disk, err := c.lab.Loop("disk", 4<<30)
	c.must(err)
	n, err := c.lab.Lunard(c.ctx, lab.Config{Address: address, Portals: portalCount, Extra: fmt.Sprintf(
		"[api]\naddress = \"%s:9443\"\n[engine]\nrings = 1\nbuffer_pool_mib = 64\n", address)})
	c.must(err)
	c.lunard, c.api = n, api.NewClient(n.Socket)
	for _, port := range n.Ports {
		c.portals = append(c.portals, fmt.Sprint(address, ":", port))
	}
	c.must(errorOf(c.api.AddVolume(c.ctx, api.AddVolume{Device: disk.Path, Name: pool, Format: "xfs"})))
	return "https://" + address + ":9443"
}

// installDriver follows the manual, and adds a storage class for XFS.
func (c *testCluster) installDriver(server string) {
	c.kubectl("create", "namespace", release)
	c.kubectl("label", "namespace", release, "pod-security.kubernetes.io/enforce=privileged")
	c.kubectl("-n", release, "create", "secret", "generic", "chap", "--from-literal=keys="+rand.Text()+rand.Text())
	values := fmt.Sprintf(`
image: %s
fingerprint: %q
servers: [%q]
chapSecret: chap
controller: {nodeSelector: {kubernetes.io/hostname: %s}}
storageClasses: [{name: lunar, fsType: ext4, mountOptions: [discard]}, {name: xfs, fsType: xfs}]
`, driverImage, c.replaceToken(0), server, c.first.name)
	c.must(errorOf(c.tryClient("helm", values, "install", release, driverTree+"/chart", "-n", release, "-f", "-")))
	c.kubectl("-n", release, "rollout", "status", "deployment,daemonset", waitFlag)
	c.kubectl("wait", "csinodes", "--all", "--for=jsonpath={.spec.drivers[0].name}=csi.lunar", waitFlag)
}

// replaceToken puts a new token into the driver's Secret, and returns Lunar's fingerprint. A lifetime of 0 has no end.
func (c *testCluster) replaceToken(lifetime time.Duration) string {
	token, err := c.api.CreateAPIToken(c.ctx, api.CreateAPIToken{
		Name: "kubernetes", Role: api.TokenOperator, Volumes: []string{pool}, Replace: true,
		Seconds: int64(lifetime.Seconds()),
	})
	c.must(err)
	c.apply(fmt.Sprintf(`{apiVersion: v1, kind: Secret, metadata: {name: %s, namespace: %[1]s},
		stringData: {token: %q}}`, release, token.Secret))
	return token.Fingerprint
}

func errorOf(_ any, err error) error { return err }

func (c *testCluster) must(err error) { c.t.Helper(); labtest.Check(c.t, err) }

func (c *testCluster) run(argv ...string) { c.t.Helper(); c.must(errorOf(lab.Run(c.ctx, argv...))) }

// await returns when check returns nil. Kubernetes needs longer than package eventually waits.
func (c *testCluster) await(what string, check func() error) {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(waitPause) {
		err := check()
		if err == nil {
			return
		}
		if time.Since(began) > waitLimit || c.ctx.Err() != nil {
			c.t.Fatalf("waited %v for %s: %v", time.Since(began).Round(time.Second), what, err)
		}
	}
}

// clear deletes all pods, snapshots and claims, and fails if anything of them stays in Kubernetes, on Lunar or on
// a node.
func (c *testCluster) clear() {
	c.t.Helper()
	c.kubectl("delete", "pods,volumesnapshots,pvc", "--all", "--grace-period=1", waitFlag)
	c.awaitNone("pv,volumeattachments,volumesnapshotcontents")
	images, err := c.api.Images(c.ctx, pool)
	c.must(err)
	snapshots, err := c.api.Snapshots(c.ctx, pool)
	c.must(err)
	attachments, err := c.api.Attachments(c.ctx, pool)
	c.must(err)
	targets, err := c.api.Targets(c.ctx)
	c.must(err)
	if len(images)+len(snapshots)+len(attachments)+len(targets) > 0 {
		c.t.Errorf("left on Lunar: %v %v %v %v", images, snapshots, attachments, targets)
	}
	for _, n := range []*testNode{c.first, c.second} {
		c.must(n.checkClean())
	}
}

// report returns what helps to understand a failure, beside the logs in the lab's folder.
func (c *testCluster) report() string {
	state, _ := c.tryKubectl("", "get", "-A", "nodes,pods,pvc,pv,volumeattachments,volumesnapshots")
	events, _ := c.tryKubectl("", "events", "-A", "--types=Warning")
	logs, _ := c.tryKubectl("", "-n", release, "logs", "-l", "app.kubernetes.io/name=lunar-csi", "--all-containers",
		"--prefix", "--ignore-errors", "--tail=20")
	return strings.Join([]string{state, events, logs}, "\n")
}
