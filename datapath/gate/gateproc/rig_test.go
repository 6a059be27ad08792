package gateproc

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/gate"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

const (
	volumeID  = "v"
	term      = 7
	block     = 4096
	mib       = 1 << 20
	arraySize = 320 * mib // enough for XFS
	diskSize  = 352 * mib

	envController = "LUNAR_GATES_TEST_CONTROLLER"
)

func TestMain(m *testing.M) {
	Main()
	faultdisk.Main()
	if os.Getenv(envController) != "" {
		control()
	}
	os.Exit(m.Run())
}

// control starts a gate process, prints its ID, and exits when its input ends.
func control() {
	p, err := Start(context.Background(), Options{Node: "a", Confirm: confirm})
	if err != nil {
		panic(err)
	}
	fmt.Println(p.cmd.Process.Pid)
	os.Stdin.Read(make([]byte, 1))
	os.Exit(0)
}

// confirm stands for a database in which node a coordinates the term.
func confirm(_ context.Context, h link.Hello, caller string) error {
	switch {
	case h.Term != term:
		return link.Refuse(link.StaleTerm, "term %d is over", h.Term)
	case caller != "a":
		return link.Refuse(link.WrongCaller, "%s is not the coordinator", caller)
	}
	return nil
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func receive[T any](t testing.TB, what string, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(eventually.Limit):
		t.Fatal("still waiting for", what)
	}
	return v
}

// authority issues certificates like those of package pki.
type authority struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

func (a *authority) sign(t testing.TB, template *x509.Certificate) (der []byte, key *ecdsa.PrivateKey) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template.NotAfter = time.Now().Add(time.Hour)
	if a.key == nil {
		*a = authority{template, key}
	}
	der, err = x509.CreateCertificate(rand.Reader, template, a.certificate, key.Public(), a.key)
	must(t, err)
	return der, key
}

func newAuthority(t testing.TB) *authority {
	a := new(authority)
	der, _ := a.sign(t, &x509.Certificate{
		Subject: pkix.Name{CommonName: "cluster"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign,
	})
	var err error
	a.certificate, err = x509.ParseCertificate(der)
	must(t, err)
	return a
}

func (a *authority) issue(t testing.TB, node string) Credentials {
	return a.issueFor(t, node, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
}

func (a *authority) issueFor(t testing.TB, node string, uses ...x509.ExtKeyUsage) Credentials {
	der, key := a.sign(t, &x509.Certificate{Subject: pkix.Name{CommonName: node}, ExtKeyUsage: uses})
	private, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	return Credentials{
		Certificate: encode("CERTIFICATE", der), Key: encode("PRIVATE KEY", private),
		CA: encode("CERTIFICATE", a.certificate.Raw),
	}
}

// node is a real gate process.
type node struct {
	*Process
	t           *testing.T
	name        string
	address     netip.AddrPort
	credentials Credentials
	copy        *Copy
}

func listen(t testing.TB) (net.Listener, netip.AddrPort) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	return l, netip.MustParseAddrPort(l.Addr().String())
}

func startNode(t *testing.T, ca *authority, name string) *node {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must(t, err)
	defer log.Close()
	p, err := Start(t.Context(), Options{Node: name, Confirm: confirm, Stderr: log})
	must(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), eventually.Limit)
		defer cancel()
		must(t, p.Close(ctx))
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("%s: %s", name, text[max(len(text)-2000, 0):])
		}
	})
	l, address := listen(t)
	l.Close()
	n := &node{Process: p, t: t, name: name, address: address}
	n.present(ca.issue(t, name))
	return n
}

func (n *node) present(c Credentials) {
	n.t.Helper()
	n.credentials = c
	eventually.NoError(n.t, "a free port", func() error { // a process that is being started may still have it
		return n.Serve(n.t.Context(), Network{Addresses: []netip.AddrPort{n.address}, Credentials: c})
	})
}

func (n *node) revoke(other *node) {
	pair, err := tls.X509KeyPair(other.credentials.Certificate, other.credentials.Key)
	must(n.t, err)
	n.credentials.Revoked = append(n.credentials.Revoked, pair.Leaf.SerialNumber.Text(16))
	n.present(n.credentials)
}

func (n *node) serveDisk(path string) {
	var err error
	n.copy, err = n.OpenCopy(n.t.Context(), volumeID, "copy-"+n.name, path)
	must(n.t, err)
}

func (n *node) serveFile() (path string) {
	path = filepath.Join(n.t.TempDir(), "disk")
	must(n.t, os.WriteFile(path, nil, 0o600))
	must(n.t, os.Truncate(path, diskSize))
	n.serveDisk(path)
	return path
}

func (n *node) target() Target {
	return Target{Name: n.name, Node: n.name, Copy: "copy-" + n.name, Address: n.address}
}

func stop(t testing.TB, pid int) {
	must(t, unix.Kill(pid, unix.SIGSTOP))
	eventually.True(t, "the stop", func() bool {
		return !slices.ContainsFunc(threadsOf(t, pid), func(stat []string) bool { return stat[0] != "T" })
	})
}

// threadsOf returns the fields of each thread's stat, from its state on.
func threadsOf(t testing.TB, pid int) (all [][]string) {
	paths, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	must(t, err)
	for _, path := range paths {
		if text, err := os.ReadFile(path); err == nil {
			all = append(all, strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:])))
		}
	}
	return all
}

// mirror is an array with a record in memory.
type mirror struct {
	*Array
	t *testing.T

	mu      sync.Mutex
	current []string
	marked  bool
}

func newMirror(n *node, term uint64) *mirror {
	m := &mirror{t: n.t}
	var err error
	m.Array, err = n.NewArray(n.t.Context(), ArrayOptions{VolumeID: volumeID, Term: term, Drop: m.drop, Mark: m.mark})
	must(n.t, err)
	return m
}

func (m *mirror) drop(_ context.Context, node string, _ machine.Cause) machine.Outcome {
	m.mu.Lock()
	defer m.mu.Unlock()
	if slices.Equal(m.current, []string{node}) {
		return machine.LastCopy
	}
	m.current = slices.DeleteFunc(m.current, func(c string) bool { return c == node })
	return machine.Recorded
}

func (m *mirror) mark(context.Context) machine.Outcome {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.marked = true
	return machine.Recorded
}

func (m *mirror) wantRecord(marked bool, current ...string) {
	m.t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.marked != marked || !slices.Equal(m.current, current) {
		m.t.Errorf("the record has %q, marked: %v", m.current, m.marked)
	}
}

// format opens a copy, gives it new metadata, and makes it current.
func (m *mirror) format(to Target, slot int) {
	m.t.Helper()
	_, err := m.Open(m.t.Context(), to)
	must(m.t, err)
	must(m.t, md.Format(m.Disk(m.t.Context(), to.Node), md.Copy{
		VolumeID: volumeID, DiskID: uint64(slot + 1), DiskSize: diskSize, Size: arraySize, Slot: slot,
	}))
	m.mu.Lock()
	defer m.mu.Unlock()
	m.current = append(m.current, to.Node)
}

// try opens a session and closes it again.
func (m *mirror) try(to Target) error {
	if _, err := m.Open(m.t.Context(), to); err != nil {
		return err
	}
	return m.Remove(m.t.Context(), to.Node)
}

func (m *mirror) awaitGate(node string, state machine.State) gate.Status {
	m.t.Helper()
	var found gate.Status
	eventually.True(m.t, "the gate of "+node+" reaches its state", func() bool {
		gates, err := m.Status(m.t.Context())
		must(m.t, err)
		i := slices.IndexFunc(gates, func(s gate.Status) bool { return s.Copy == node && s.State == state })
		if i >= 0 {
			found = gates[i]
		}
		return i >= 0
	})
	return found
}
