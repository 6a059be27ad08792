package driver

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/integrations/csi/host"
)

// releasedRecord was written by release 5f3984c.
const releasedRecord = `{"id":"V/k/a.img","lun":{"initiator":"iqn.2026-01.lunar.csi:a:b",` +
	`"target":"iqn.2026-01.test:t","number":0,"naa":"3000000000000001","portals":["127.0.0.1:1"],"multipath":true},` +
	`"staging":"STAGING","block":BLOCK,"fsType":"","targets":null}`

// stagedByRelease returns a node without sessions that has releasedRecord. It has no tools.
func stagedByRelease(t *testing.T, block string) (n *Node, staging string) {
	dir := t.TempDir()
	staging = filepath.Join(dir, "staging")
	n, err := NewNode(NodeOptions{StateDir: dir, HostRoot: dir})
	record := strings.NewReplacer("STAGING", staging, "BLOCK", block).Replace(releasedRecord)
	err = errors.Join(err, os.Mkdir(staging, 0o700), os.WriteFile(n.records.file("V/k/a.img"), []byte(record), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return n, staging
}

// Only the folder's removal drops the mount in all containers, but kubelet needs that of a block volume.
func TestUnstageRemovesTheMountPoint(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to unmount")
	}
	for block, stays := range map[string]bool{"false": false, "true": true} {
		n, staging := stagedByRelease(t, block)
		r := &csi.NodeUnstageVolumeRequest{VolumeId: "V/k/a.img", StagingTargetPath: staging}
		if _, err := n.NodeUnstageVolume(t.Context(), r); !errors.Is(err, exec.ErrNotFound) {
			t.Errorf("it should get as far as the logout: %v", err)
		}
		if _, err := os.Stat(staging); (err == nil) != stays {
			t.Errorf("block %s: %v", block, err)
		}
	}
}

func TestLearnPortals(t *testing.T) {
	offered := []string{"a:1", "b:1", "-o:1", "b:1"}
	n, _ := stagedByRelease(t, "true")
	r, err := n.records.load("V/k/a.img")
	if err != nil || learnPortals(&r.LUN, offered) {
		t.Errorf("a record that may have the administrator's portals: %+v, %v", r, err)
	}
	l := host.LUN{Multipath: true, Discover: true, Portals: []string{"c:1", "a:1"}}
	if !learnPortals(&l, offered) || learnPortals(&l, offered) ||
		!slices.Equal(l.Portals, []string{"c:1", "a:1", "b:1"}) {
		t.Errorf("learned %q", l.Portals)
	}
}

func TestCallWaitsForBackgroundWork(t *testing.T) {
	var l objectLocks
	result := make(chan error)
	l.ifFree("a", func() error {
		go func() {
			result <- l.with("a", func() error { return l.ifFree("a", func() error { return os.ErrExist }) })
		}()
		runtime.Gosched()
		return nil
	})
	if err := <-result; status.Code(err) != codes.OK {
		t.Error(err)
	}
}

func TestDerivedCHAPNeverChanges(t *testing.T) {
	want := host.MutualCHAP{
		User: "csi-1a64b8d69cff45cae15a4304932e027d", Secret: "2fd34db57d4c7a25bf211e04f01152de",
		TargetUser: "lunar", TargetSecret: "7b7a360e7ee010ab1ef0cef98e714421",
	}
	if got := deriveCHAP("key", "iqn.t"); got != want {
		t.Errorf("%+v", got)
	}
}

func FuzzCHAPKeys(f *testing.F) {
	f.Add("\ufeff" + strings.Repeat("k", minKeyLength) + "\r\nshort\n")
	f.Fuzz(func(t *testing.T, text string) {
		keys, err := parseKeys(text)
		if (err == nil) == (len(keys) == 0) ||
			slices.ContainsFunc(keys, func(k string) bool { return len(k) < minKeyLength }) {
			t.Errorf("%q, %v", keys, err)
		}
	})
}
