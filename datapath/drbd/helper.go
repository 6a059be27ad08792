package drbd

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"lunar/datapath/drbd/fencepeer"
)

// The limits of the helper's questions.
const (
	maxRequest   = 256
	maxRequests  = 256 // at a time
	requestLimit = 10 * time.Second
)

// readLine returns a line with its line break, or "" if it is incomplete or too long.
func readLine(r io.Reader) string {
	line, err := bufio.NewReader(io.LimitReader(r, maxRequest)).ReadString('\n')
	if err != nil {
		return ""
	}
	return line
}

// ListenHelper installs the helper in dir, which only its owner may enter, and answers its questions
// until stop is called. Pass helperPath to Prepare.
//
// DRBD calls fencePeer once or twice when a primary loses its peer, and up to four times during a promotion
// without a peer. True lets the node go on alone. False, or no answer within five minutes, fails the
// promotion or leaves I/O frozen until ResumeIO is called. Calls are concurrent.
// Each needs its own answer, because DRBD ignores an answer that arrives while it is disconnecting.
// fencePeer may call State, but no method that changes the resource: a promotion holds its locks.
//
// stop refuses the open questions, and does not wait for their calls of fencePeer.
func ListenHelper(dir string, fencePeer func(minor int) (outdated bool)) (helperPath string, stop func(), err error) {
	helperPath = filepath.Join(dir, fencepeer.Name)
	if err := checkHelperPath(helperPath); err != nil {
		return "", nil, err
	}
	if err := installHelper(helperPath); err != nil {
		return "", nil, fmt.Errorf("install the helper of DRBD: %w", err)
	}
	listener, err := net.Listen("unix", filepath.Join(dir, fencepeer.SocketName))
	if err != nil {
		return "", nil, fmt.Errorf("listen for the helper of DRBD: %w", err)
	}
	s := &helperServer{listener: listener, fencePeer: fencePeer, open: map[net.Conn]bool{}}
	go s.serve()
	return helperPath, s.stop, nil
}

// installHelper creates the folder and the link, and removes the socket of an earlier process.
func installHelper(path string) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	// The kernel runs whatever lies here as root.
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || !info.IsDir() || int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("%s is not a folder of this user", dir)
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	next := path + ".new"
	for _, old := range []string{next, filepath.Join(dir, fencepeer.SocketName)} {
		if err := os.Remove(old); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := os.Symlink(self, next); err != nil {
		return err
	}
	return os.Rename(next, path)
}

// helperServer answers the helper's questions.
type helperServer struct {
	listener  net.Listener
	fencePeer func(minor int) bool

	mu   sync.Mutex
	open map[net.Conn]bool // nil after stop
}

func (s *helperServer) serve() {
	for {
		conn, err := s.listener.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // out of descriptors or memory
			time.Sleep(pollInterval)
		case s.admit(conn):
			go s.answer(conn)
		default:
			_ = conn.Close()
		}
	}
}

func (s *helperServer) admit(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil || len(s.open) >= maxRequests {
		return false
	}
	s.open[conn] = true
	return true
}

func (s *helperServer) answer(conn net.Conn) {
	defer func() {
		_ = conn.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.open, conn)
	}()
	_ = conn.SetReadDeadline(time.Now().Add(requestLimit))
	name := strings.TrimSuffix(readLine(conn), "\n")
	if !strings.HasPrefix(name, namePrefix) {
		return
	}
	if minor, found := minorOf(name); found && s.fencePeer(minor) {
		_, _ = io.WriteString(conn, fencepeer.AnswerOutdated) // a helper that is gone has refused
	}
}

func (s *helperServer) stop() {
	_ = s.listener.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.open {
		_ = conn.Close()
	}
	s.open = nil
}
