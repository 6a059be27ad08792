package maintenance

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/fileslots"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

const first = fileslots.FirstVersion

func TestUpdateUnderIO(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{})
	s.must(s.Serve(s.ctx, 16<<20))
	h := s.startHost()
	s.awaitSpare()
	bundle := s.publisher.Bundle(t, "2.0")
	h.noLogin[1].Store(true)
	s.ctl("update", "start", bundle)
	_, err := s.Nodes[2].Ctl(s.ctx, "update", "start", bundle)
	limittest.Refused(t, err, "still in progress")
	s.refused("rolling update to 2.0 is running", "node", "reboot", "n3")

	s.awaitReason(hostName + " to " + lab.ClusterTarget + " has not reconnected to node n2")
	t.Log(s.ctl("update", "status"))
	s.ctl("update", "cancel")
	s.refused("canceled", "update", "status", "--wait")
	s.expect(1, "2.0", 1)
	s.expect(2, first, 0)

	h.noLogin[1].Store(false)
	t.Log(s.ctl("update", "resume", "--wait")) // through n1, which reboots last
	h.stop()
	for i := range s.Nodes {
		s.expect(i, "2.0", 1)
	}
	s.awaitNoBundles()
	s.refused("already run version 2.0", "update", "start", bundle)
}

func (s *site) awaitNoBundles() {
	for _, m := range s.machines {
		eventually.True(s.t, "the bundle is deleted", func() bool {
			files, _ := os.ReadDir(m.Root + "/var/lib/lunar/update")
			return len(files) == 0
		})
	}
}

func TestUpdateFromURL(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{})
	s.awaitSpare()
	dir, name := filepath.Split(s.publisher.Bundle(t, "2.0"))
	server := httptest.NewServer(http.FileServer(http.Dir(dir)))
	t.Cleanup(server.Close)
	s.refused("404 Not Found", "update", "start", server.URL+"/missing.lunar")
	s.expectUntouched(0, 1, 2)

	s.ctl("update", "start", server.URL+"/"+name, "--wait")
	for i := range s.Nodes {
		s.expect(i, "2.0", 1)
	}
	s.awaitNoBundles()
}

func TestUpdateThatLosesTheSAN(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{})
	s.must(s.Serve(s.ctx, 16<<20))
	s.startHost()
	s.awaitSpare()
	const reason = "node n2 rolled back to 1.0: the node no longer reaches or serves Volume1"
	s.refused(reason, "update", "start", s.publisher.Bundle(t, withoutSAN), "--wait")
	s.awaitSpare()
	s.expect(1, first, slot.Tries+1)
	s.expectUntouched(0, 2)
	status, err := s.Nodes[2].API.Status(s.ctx)
	if !bytes.Contains(fmt.Append(nil, status.Problems), []byte(reason)) {
		t.Errorf("the status lacks the reason: %v %v", status.Problems, err)
	}
}

func (s *site) expectUntouched(nodes ...int) {
	s.t.Helper()
	for _, i := range nodes {
		s.expect(i, first, 0)
		data, err := os.ReadFile(s.machines[i].Root + slot.DefaultDir + "/b")
		if err != nil || len(bytes.Trim(data, "\x00")) > 0 {
			s.t.Fatalf("slot b of %s was written: %v", s.Nodes[i].Name, err)
		}
	}
}

func TestUpdateRefusals(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{Extra: "[api]\naddress = \"0.0.0.0:9443\"\n"})
	s.awaitSpare()
	good, stranger := s.publisher.Bundle(t, "2.0"), fileslots.NewPublisher(t)
	unsigned := fileslots.Publisher{}.Bundle(t, "2.0")
	s.refused("signed with another key", "update", "start", stranger.Bundle(t, "2.0"))
	s.refused("it is not signed", "update", "start", unsigned, "--allow-unsigned")
	s.refused("older than", "update", "start", s.publisher.Bundle(t, "0.9"), "--force")
	s.refused("not a tar archive", "update", "start", s.Nodes[0].ConfigPath)
	cut := s.publisher.Bundle(t, "2.0")
	s.must(os.Truncate(cut, 3<<20))
	s.refused("root.img.zst", "update", "start", cut)

	s.must(s.machines[2].Write(slot.DefaultKey, stranger.PublicKey)) // it replaces the image's key
	s.refused("node n3: not a valid update: its signature", "update", "start", good)
	s.must(os.Remove(s.machines[2].Root + slot.DefaultKey))

	s.ctl("node", "drain", "n3")
	s.refused("node n3 is drained", "update", "start", good)
	s.refused("cannot be stopped without an outage", "node", "reboot", "n2")
	s.ctl("node", "resume", "n3")
	s.awaitSpare()

	for _, m := range s.machines {
		s.must(os.Remove(m.Root + slot.ImageKey))
	}
	token, err := s.Nodes[0].API.CreateAPIToken(s.ctx, api.CreateAPIToken{Name: "ops", Role: api.TokenAdmin})
	s.must(err)
	s.must(s.machines[0].Write("/token", []byte(token.Secret)))
	remote := []string{s.Nodes[0].Bin + "/lunarctl", "--server", "https://" + s.Nodes[0].Address + ":9443",
		"--fingerprint", token.Fingerprint, "--token-file", s.machines[0].Root + "/token", "update", "start", unsigned}
	_, err = lab.Run(s.ctx, remote...)
	limittest.Refused(t, err, "no trusted key")
	_, err = lab.Run(s.ctx, append(remote, "--allow-unsigned")...)
	limittest.Refused(t, err, "only install signed bundles")
	s.expectUntouched(0, 1, 2)
	s.awaitNoBundles()

	// Root may. A cancellation withdraws the image from a node that has not rebooted.
	s.must(s.machines[1].Script("systemctl", "echo inhibited; exit 1"))
	s.ctl("update", "start", unsigned, "--allow-unsigned")
	s.awaitReason("inhibited")
	s.ctl("update", "cancel")
	eventually.True(t, "n2 has withdrawn the image", func() bool {
		u, err := s.Nodes[0].API.ClusterUpdate(s.ctx)
		return err == nil && u.Nodes[0].Step == "pending"
	})
	s.expect(1, first, 0)
	s.awaitSpare()
}

func TestRebootAndUpdateWithWitness(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{BeforeInit: func(_ context.Context, c *lab.Cluster) error {
		path := c.Nodes[2].ConfigPath
		text, err := os.ReadFile(path)
		labtest.Check(t, err)
		return os.WriteFile(path,
			bytes.Replace(text, []byte("[cluster]\n"), []byte("[cluster]\nrole = \"witness\"\n"), 1), 0o600)
	}})
	s.awaitSpare()
	s.ctl("node", "reboot", "n2")
	s.refused("cannot be stopped without an outage", "node", "reboot", "n1")
	s.awaitSpare()
	if m := s.expect(1, first, 1); m.Heartbeats == "" || m.Memory == 0 || m.Kernel == "" {
		t.Errorf("incomplete: %+v", m)
	}
	s.ctl("update", "start", s.publisher.Bundle(t, "2.0"), "--wait")
	s.expect(2, "2.0", 1)
	t.Log(s.ctl("node", "machine", "n3"))
}

func TestPackageNodeIsRefused(t *testing.T) {
	ctx, l := openLab(t)
	n, err := l.Lunard(ctx, lab.Config{Name: "n1"})
	labtest.Check(t, err)
	fileslots.Start(ctx, t, l, n, "n1", fileslots.Options{Package: true})
	bundle := fileslots.NewPublisher(t).Bundle(t, "2.0")
	for _, line := range []string{"update start " + bundle, "node reboot n1", "node reboot n1 --force"} {
		limittest.Refused(t, n.Script(ctx, line), "lunarctl node drain")
	}
	labtest.Check(t, n.Script(ctx, "node machine n1"))
}
