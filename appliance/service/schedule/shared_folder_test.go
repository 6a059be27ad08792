package schedule

import (
	"context"
	"os"
	"strings"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/destination"
)

// tryFolders tries a destination on nodes a, b and so on, where its path leads to those folders.
// It returns the names of the nodes that fail.
func tryFolders(t *testing.T, kind string, folders ...string) (failed, warnings string) {
	svc := &Service{deps: Deps{Backups: emptyDestination{}, StateDir: t.TempDir()}}
	var results []peers.Result[trialResult]
	for i, folder := range folders {
		r := peers.Result[trialResult]{Peer: records.Member{Name: string(rune('a' + i))}}
		r.Value = svc.tryHere(t.Context(), destinationTrial{To: kind + folder})
		results = append(results, r)
	}
	probe := func(ctx context.Context, node records.Member, p folderProbe) (bool, error) {
		p.To = kind + folders[node.Name[0]-'a']
		return probeHere(ctx, p)
	}
	warnings = strings.Join(checkSharedFolder(t.Context(), kind+"/mnt/backup", results, probe), "\n")
	for i, r := range results {
		if r.Value.Failure != "" {
			failed += r.Peer.Name
		}
		if left, _ := os.ReadDir(folders[i]); len(left) > 0 {
			t.Errorf("%v is left", left)
		}
	}
	return failed, warnings
}

func TestTrialComparesFolders(t *testing.T) {
	share, local := t.TempDir(), t.TempDir()
	for _, kind := range []string{"", "restic:", "restic:local:", "rclone:"} {
		if failed, warnings := tryFolders(t, kind, share, share, share); failed != "" || warnings != "" {
			t.Errorf("%q, one share: %q fail, %q", kind, failed, warnings)
		}
		if failed, _ := tryFolders(t, kind, share, local, share); failed != "b" {
			t.Errorf("%q, a local folder on b: %q fail", kind, failed)
		}
	}
	if failed, warnings := tryFolders(t, "rclone:remote:", share, local); failed != "" || warnings != "" {
		t.Errorf("a remote: %q fail, %q", failed, warnings)
	}
}

func TestTrialWarnsOfTheStateDisk(t *testing.T) {
	for folder, want := range map[string]bool{t.TempDir(): true, "/sys/block": false} {
		svc := &Service{deps: Deps{Backups: emptyDestination{}, StateDir: t.TempDir()}}
		results := []peers.Result[trialResult]{{Value: svc.tryHere(t.Context(), destinationTrial{To: folder})}}
		warnings := checkSharedFolder(t.Context(), folder, results, nil)
		if strings.Contains(strings.Join(warnings, ""), "state disk") != want {
			t.Errorf("%s: %q", folder, warnings)
		}
	}
}

func TestProbeRefusesMalformedID(t *testing.T) {
	p := folderProbe{To: t.TempDir(), ID: "0123456789abcdef..", Step: destination.CreateProbe}
	if _, err := probeHere(t.Context(), p); err == nil {
		t.Error("the ID was accepted")
	}
}
