// Package backupserver starts real servers for backup destinations: NFS-Ganesha, Samba and MinIO. They run in user
// space, and end with the test. Only a guest kernel may mount their shares.
package backupserver

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// Server is a running server with one writable share.
type Server struct {
	Dir string // holds the files of the share

	t          testing.TB
	home       string
	host, port string
	spec       api.DestinationSpec
	process    *lab.Process
}

func newServer(t testing.TB, address, program string) *Server {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%v: run `make suite NAME=install`, which installs it", err)
	}
	host, port, err := net.SplitHostPort(address)
	labtest.Check(t, err)
	s := &Server{t: t, home: t.TempDir(), host: host, port: port}
	s.Dir = s.folder("data/backups")
	return s
}

func (s *Server) folder(name string) string {
	path := filepath.Join(s.home, name)
	labtest.Check(s.t, os.MkdirAll(path, 0o755))
	return path
}

func (s *Server) write(name, text string) {
	labtest.Check(s.t, os.WriteFile(filepath.Join(s.home, name), []byte(text), 0o600))
}

// start runs a script in the server's folder. Its /run is private, so it reaches none of the machine's services.
func (s *Server) start(script string, args ...string) {
	s.t.Helper()
	l, err := lab.Open(s.home, "")
	labtest.Check(s.t, err)
	argv := []string{
		"unshare", "--mount-proc", "--pid", "--kill-child", "sh", "-ec", "mount -t tmpfs run /run\n" + script, "sh",
	}
	s.process, err = l.Start(append(argv, args...)...)
	labtest.Check(s.t, err)
	s.t.Cleanup(func() {
		_ = syscall.Kill(-s.process.PID(), syscall.SIGKILL)
		<-s.process.Exited()
		if log := s.process.Log(); s.t.Failed() {
			s.t.Logf("%s server:\n%s", s.spec.Type, log[max(0, len(log)-4096):])
		}
	})
	eventually.NoError(s.t, "the server's port", func() error {
		if !s.process.Signal(0) {
			s.t.Fatal("the server has exited")
		}
		conn, err := net.Dial("tcp", net.JoinHostPort(s.host, s.port))
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// Spec returns the request that adds the share as "backups", for a node that reaches the server at host.
func (s *Server) Spec(host string) api.DestinationSpec {
	spec := s.spec
	spec.Name = "backups"
	spec.Unencrypted = true
	spec.Server += net.JoinHostPort(host, s.port)
	return spec
}

// Hang stops the server's processes. Its connections stay open, and new connections are accepted.
func (s *Server) Hang() { labtest.Check(s.t, syscall.Kill(-s.process.PID(), syscall.SIGSTOP)) }

// Resume ends Hang.
func (s *Server) Resume() { labtest.Check(s.t, syscall.Kill(-s.process.PID(), syscall.SIGCONT)) }
