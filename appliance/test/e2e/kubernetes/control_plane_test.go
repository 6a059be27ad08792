package kubernetes

import (
	"crypto/rand"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"lunar/appliance/test/lab"
)

// The API server has the first address of the services' range, so pods reach it without kube-proxy.
const (
	firstService = 240
	serviceBits  = 28
	adminUser    = "admin"
)

// program returns the path of a program from conda-forge.
func (c *testCluster) program(name string) string {
	return filepath.Join(c.programs, "servers/bin", name)
}

// kubeconfig returns the path of a user's credentials.
func (c *testCluster) kubeconfig(user string) string { return c.lab.Path(user + ".kubeconfig") }

// startServer runs a program until the test ends. None has a state to save, and some take long to stop.
func (c *testCluster) startServer(argv ...string) {
	p, err := c.lab.Start(argv...)
	c.must(err)
	c.t.Cleanup(p.Kill)
}

// startControlPlane starts etcd, the API server and the controllers, and makes credentials for the nodes.
func (c *testCluster) startControlPlane(nodes ...string) {
	services := netip.PrefixFrom(c.network.Address(firstService), serviceBits)
	address, key, authority := services.Addr().Next().String(), c.lab.Path("accounts.key"), c.lab.Path("apiserver.crt")
	c.run("ip", "address", "add", address, "dev", c.network.Bridge)
	c.run("openssl", "genrsa", "-out", key, "2048")
	users := c.addUser(address, adminUser, adminUser, "system:masters")
	for _, name := range nodes {
		users += c.addUser(address, name, "system:node:"+name, "system:nodes")
	}
	c.must(os.WriteFile(c.lab.Path("users"), []byte(users), 0o600))

	c.startServer(c.program("etcd"), "--data-dir=etcd", "--unsafe-no-fsync")
	c.startServer(c.program("kube-apiserver"), "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=.",
		"--bind-address="+address, "--advertise-address="+address, "--secure-port=443",
		"--service-cluster-ip-range="+services.String(), "--token-auth-file=users", "--authorization-mode=Node,RBAC",
		"--enable-admission-plugins=NodeRestriction", "--allow-privileged",
		"--kubelet-preferred-address-types=InternalIP",
		"--feature-gates=WatchList=false,SizeBasedListCostEstimate=false", // they need a newer etcd
		"--service-account-issuer=test", "--service-account-key-file="+key, "--service-account-signing-key-file="+key)
	c.await("the API server", func() error { return errorOf(c.tryKubectl("", "get", "--raw=/readyz")) })

	admin := "--kubeconfig=" + c.kubeconfig(adminUser)
	c.startServer(c.program("kube-controller-manager"), admin, "--leader-elect=false", "--secure-port=0",
		"--service-account-private-key-file="+key, "--root-ca-file="+authority, "--flex-volume-plugin-dir=flex")
	c.startServer(c.program("kube-scheduler"), admin, "--leader-elect=false", "--secure-port=0")
	c.kubectl("create", "-k", filepath.Join(c.programs, "sidecars/crd"))
	c.kubectl("wait", "--for=condition=established", "crd", "--all", waitFlag)
	c.startServer(filepath.Join(c.programs, "sidecars/snapshot-controller"), admin)
	c.kubectl("wait", "--for=create", "serviceaccount/default", waitFlag)
}

// addUser writes a kubeconfig, and returns its line for the API server's list of tokens.
func (c *testCluster) addUser(server, file, name, group string) string {
	token := rand.Text()
	c.must(os.WriteFile(c.kubeconfig(file), fmt.Appendf(nil, `
clusters: [{name: lab, cluster: {server: "https://%s", certificate-authority: apiserver.crt}}]
users: [{name: lab, user: {token: %s}}]
contexts: [{name: lab, context: {cluster: lab, user: lab}}]
current-context: lab
`, server, token), 0o600))
	return strings.Join([]string{token, name, name, group}, ",") + "\n"
}

// tryClient runs kubectl or helm as the administrator, with the lab's folder as its home.
func (c *testCluster) tryClient(name, input string, args ...string) (string, error) {
	argv := []string{"env", "HOME=" + c.lab.Dir, c.program(name), "--kubeconfig=" + c.kubeconfig(adminUser)}
	out, err := lab.RunInput(c.ctx, input, append(argv, args...)...)
	if err != nil {
		err = fmt.Errorf("%s %q: %w\n%s", name, args, err, out)
	}
	return strings.TrimSpace(out), err
}

func (c *testCluster) tryKubectl(input string, args ...string) (string, error) {
	return c.tryClient("kubectl", input, args...)
}

func (c *testCluster) kubectl(args ...string) string {
	c.t.Helper()
	out, err := c.tryKubectl("", args...)
	c.must(err)
	return out
}
