// Package labtest connects package lab to Go tests. It builds lunard and lunarctl once per package,
// gives each test a lab that is cleaned up afterwards, and holds the helpers that the end-to-end
// packages share.
//
// A package's TestMain calls Main. Register anything that must end before the lab with t.Cleanup
// after Open.
//
// A test of several nodes passes its lab to StartCluster. The Cluster that it gets has waits, lunarctl, the
// coordinator, restarts and a checked load, and collects the evidence of a failure. A suite embeds it in a type that
// adds only what is specific to the suite:
//
//	ctx, l := labtest.Open(t, 5*time.Minute, "ip", "mkfs.xfs", "xfs_repair", "qemu-io")
//	c := labtest.StartCluster(ctx, t, l, lab.ClusterConfig{})
//	c.Check(c.Serve(ctx, 256<<20))
//	c.StartLoad(50 * time.Millisecond)
//	c.Ctl("snapshot create %s --wait", lab.ClusterImage)
//	c.AwaitProgress(100)
//	c.FinishLoad()
//	c.EjectStopAndCheck()
//
// A wait fails at once when a daemon has crashed or the load has failed. It also fails when a daemon has ended
// unexpectedly, so a test adds a node to Cluster.Harmed before it causes a fault that may end the node's daemon.
package labtest

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/apicheck"
)

// binEnv names the folder of lunard and lunarctl; see lab.Programs.
const binEnv = "LUNAR_BIN"

// Main runs a package's tests with lunard and lunarctl built, unless no test would use them, and
// ends the process.
func Main(m *testing.M) {
	flag.Parse()
	os.Exit(run(m))
}

func run(m *testing.M) int {
	if skipReason() != "" {
		return m.Run()
	}
	dir, done, err := lab.Programs(context.Background())
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer done()
	if err := os.Setenv(binEnv, dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// skipReason returns why tests cannot have a lab, or "" if they can.
func skipReason() string {
	switch {
	case testing.Short():
		return "end-to-end tests are left out with -short"
	case os.Geteuid() != 0:
		return "end-to-end tests need root: network namespaces, loop devices, mounts"
	}
	return ""
}

// Open returns a lab and a context that ends after limit. It skips the test without root, with
// -short, or if one of the tools is missing. Cleanup cancels the context, closes the lab, checks
// its calls of the API and, if the test failed, prints the end of each log. A test that reaches
// the limit fails, and prints the stacks of its own process and of every lunard.
func Open(t *testing.T, limit time.Duration, tools ...string) (context.Context, *lab.Lab) {
	t.Helper()
	if text := skipReason(); text != "" {
		t.Skip(text)
	}
	for _, tool := range tools {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("%v: run appliance/test/packages.sh client", err)
		}
	}
	dir, err := os.MkdirTemp("", "e2e") // t.TempDir's path is too long for a unix socket
	if err != nil {
		t.Fatal(err)
	}
	l, err := lab.Open(dir, os.Getenv(binEnv))
	if err != nil {
		t.Fatal(err)
	}
	l.Recording = l.Path("api.jsonl")
	ctx, cancel := withLimit(t, l, limit)
	t.Cleanup(func() {
		cancel()
		if err := l.Close(); err != nil {
			t.Errorf("clean up: %v", err)
		}
		CheckRecording(t, l)
		showLogs(t, dir)
		_ = os.RemoveAll(dir)
	})
	return ctx, l
}

// withLimit returns a context that is canceled after limit. The stacks are taken first, because the cancellation
// unwinds the calls that hang. stop cancels the context, and waits for a dump that has begun.
func withLimit(t *testing.T, l *lab.Lab, limit time.Duration) (ctx context.Context, stop func()) {
	t.Helper()
	const dumpTime = time.Minute
	if end, ok := t.Deadline(); ok { // the panic at go test's timeout would show nothing of the daemons
		limit = min(limit, time.Until(end)*19/20)
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit+dumpTime)
	dumped := make(chan struct{})
	timer := time.AfterFunc(limit, func() {
		defer close(dumped)
		defer cancel()
		var own strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&own, 2) // 2 selects the format of a panic
		t.Errorf("the test has reached its limit of %v; its stacks:\n%s", limit, own.String())
		t.Log(l.QuitDaemons())
	})
	return ctx, func() {
		if !timer.Stop() {
			<-dumped
		}
		cancel()
	}
}

// CheckRecording fails the test if a call of the API in the lab differs from the description.
func CheckRecording(t *testing.T, l *lab.Lab) {
	t.Helper()
	if _, err := apicheck.File(l.Recording); err != nil {
		t.Errorf("the API differs from its description, which `make openapi` refreshes:\n%v", err)
	}
}
