package members

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
)

var must, wantErr = etcdtest.Must, etcdtest.WantErr

// These environment variables give a child process of the tests its job.
const (
	crashDir = "LUNAR_TEST_CRASH_DIR" // write to this database until killed
	openDir  = "LUNAR_TEST_OPEN_DIR"  // only open this database: on damage etcd leaks goroutines
	childEnv = "LUNAR_TEST_CHILD"     // run one test; the value is checkLeaks or allowLeaks
)

const (
	checkLeaks = "check-leaks"
	allowLeaks = "allow-leaks" // a member that dies of a disk fault leaves goroutines behind
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(crashDir); dir != "" {
		writeForEver(dir)
	}
	if dir := os.Getenv(openDir); dir != "" {
		openOnly(dir)
	}
	if os.Getenv(childEnv) == allowLeaks {
		os.Exit(m.Run())
	}
	os.Exit(etcdtest.Run(m))
}

// inOwnProcess runs the test in a child process, and returns true only there. Tests with several
// voters need that: a member without a leader closes stalled peer connections of the whole process,
// including those of other tests.
func inOwnProcess(t *testing.T, leaks string) bool {
	t.Helper()
	if os.Getenv(childEnv) != "" {
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=8m", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), childEnv+"="+leaks)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return false
}

func open(t *testing.T, dir string) *Manager {
	t.Helper()
	return openNode(t, options(dir))
}

func electionsOf(db *Manager) *elections.Client { return elections.NewClient(db.KV, db.Engine) }

func startSession(t *testing.T, db *Manager) *elections.Session {
	t.Helper()
	s, err := electionsOf(db).StartSession(t.Context(), elections.SessionOptions{TTL: 4 * time.Second, Log: db.log})
	must(t, err)
	t.Cleanup(s.Close)
	return s
}

// raiseEpoch changes a volume's record as the start of a term does.
func raiseEpoch(v *records.Volume) error { v.Epoch++; return nil }
