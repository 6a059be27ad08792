package rootcmd

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/internal/eventually"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// listen returns a Runner whose connections go to handle.
func listen(t *testing.T, handle func(*net.UnixConn)) Runner {
	t.Helper()
	dir, err := os.MkdirTemp("", "rootcmd") // t.TempDir is too long for a socket
	must(t, err)
	socket := filepath.Join(dir, "s")
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: socket})
	must(t, err)
	var all sync.WaitGroup
	all.Go(func() {
		for conn, err := l.AcceptUnix(); err == nil; conn, err = l.AcceptUnix() {
			all.Go(func() {
				defer conn.Close()
				handle(conn)
			})
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		all.Wait()
		must(t, os.RemoveAll(dir))
	})
	return Runner{Socket: socket}
}

func startService(t *testing.T) Runner {
	return listen(t, func(conn *net.UnixConn) { _ = Serve(t.Context(), conn) })
}

// bothWays runs a test with child processes and with the service.
func bothWays(t *testing.T, test func(*testing.T, Runner)) {
	t.Run("child", func(t *testing.T) { t.Parallel(); test(t, Runner{}) })
	t.Run("service", func(t *testing.T) { t.Parallel(); test(t, startService(t)) })
}

func shell(script string) Command { return Command{Args: []string{"sh", "-c", script}} }

// pidFile receives the process ID of a command's child.
type pidFile string

func newPIDFile(t *testing.T) pidFile { return pidFile(filepath.Join(t.TempDir(), "pid")) }

func (p pidFile) startChild() string { return "sleep 3600 & echo $! >" + string(p) + "; " }

func (p pidFile) await(t *testing.T) (pid string) {
	t.Helper()
	eventually.True(t, "the start of the child", func() bool {
		text, _ := os.ReadFile(string(p))
		pid = strings.TrimSpace(string(text))
		return pid != ""
	})
	return pid
}

func isRunning(pid string) bool {
	state, err := os.ReadFile("/proc/" + pid + "/stat")
	return err == nil && !strings.Contains(string(state), ") Z ")
}

func (p pidFile) awaitEnd(t *testing.T) {
	t.Helper()
	pid := p.await(t)
	eventually.True(t, "the end of the child", func() bool { return !isRunning(pid) })
}

func TestInputAndResult(t *testing.T) {
	bothWays(t, func(t *testing.T, r Runner) {
		c := shell(`cat; echo " $WORD" >&2`)
		c.Stdin = "input"
		c.Env = []string{"WORD=variable"}
		if got, err := r.Run(t.Context(), c); err != nil || got != (Result{Output: "input variable"}) {
			t.Errorf("%+v, %v", got, err)
		}
		got, err := r.Run(t.Context(), shell("head -c 1000000 /dev/zero; echo end; exit 3 # secret"))
		if err == nil || err.Error() != "exit status 3" || got.Status != 3 {
			t.Errorf("status %d, %v", got.Status, err)
		}
		if len(got.Output) > maxOutput || !strings.HasSuffix(got.Output, "end") {
			t.Errorf("%d bytes of output", len(got.Output))
		}
		for _, c := range []Command{shell("kill -9 $$"), {Args: []string{"/nonexistent"}}} {
			if got, err := r.Run(t.Context(), c); err == nil || got.Status != NoStatus {
				t.Errorf("%v: %+v, %v", c.Args, got, err)
			}
		}
	})
}

func TestFindStartsNothing(t *testing.T) {
	bothWays(t, func(t *testing.T, r Runner) {
		must(t, r.Find(t.Context(), "false"))
		if r.Find(t.Context(), "/nonexistent") == nil {
			t.Error("a missing program was found")
		}
	})
}

func TestCancelKillsTheChildren(t *testing.T) {
	bothWays(t, func(t *testing.T, r Runner) {
		child := newPIDFile(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		ended := make(chan error, 1)
		go func() {
			c := shell(child.startChild() + "wait")
			c.AllowBackground = true
			_, err := r.Run(ctx, c)
			ended <- err
		}()
		child.await(t)
		cancel()
		if err := <-ended; err == nil || !strings.Contains(err.Error(), "killed") {
			t.Error(err)
		}
		child.awaitEnd(t)
	})
}

func TestBackgroundProcesses(t *testing.T) {
	t.Parallel()
	bothWays(t, func(t *testing.T, r Runner) {
		child := newPIDFile(t)
		if _, err := r.Run(t.Context(), shell(child.startChild())); err == nil {
			t.Error("a command whose child keeps the output open has succeeded")
		}
		child.awaitEnd(t)

		child = newPIDFile(t)
		c := shell(child.startChild())
		c.AllowBackground = true
		_, err := r.Run(t.Context(), c)
		must(t, err)
		_, err = r.Run(t.Context(), shell("kill "+child.await(t)))
		must(t, err)
	})
}

// send makes a request as a client that does not enforce the timeout.
func send(t *testing.T, r Runner, q request) net.Conn {
	t.Helper()
	conn, err := new(net.Dialer).DialContext(t.Context(), "unixpacket", r.Socket)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	must(t, json.NewEncoder(conn).Encode(q))
	return conn
}

func TestClientDies(t *testing.T) {
	child := newPIDFile(t)
	conn := send(t, startService(t), request{Command: shell(child.startChild() + "wait"), Timeout: maxTimeout})
	child.await(t)
	must(t, conn.Close())
	child.awaitEnd(t)
}

func TestClientFreezes(t *testing.T) {
	conn := send(t, startService(t), request{Command: shell("sleep 3600"), Timeout: 100 * time.Millisecond})
	must(t, conn.SetDeadline(time.Now().Add(eventually.Limit)))
	var r reply
	must(t, json.NewDecoder(conn).Decode(&r))
	if _, err := r.result(); err == nil {
		t.Errorf("%+v", r)
	}
}

func TestAbandonedRequestIsNotStarted(t *testing.T) {
	abandoned, served := make(chan struct{}), make(chan error, 1)
	r := listen(t, func(conn *net.UnixConn) {
		<-abandoned
		served <- Serve(t.Context(), conn)
	})
	must(t, send(t, r, request{Command: shell("true"), Timeout: maxTimeout}).Close())
	close(abandoned)
	if err := <-served; !errors.Is(err, errAbandoned) {
		t.Error(err)
	}
}

var badReplies = []string{
	"", "{}", "null", `{"status":0`, `{"status":null}`, `{"output":"done"}`, `{"status":1}`, `{"status":0,"failure":"x"}`,
}

func TestBrokenServiceIsAFailure(t *testing.T) {
	for _, message := range badReplies {
		r := listen(t, func(conn *net.UnixConn) {
			if _, err := conn.Read(make([]byte, maxMessage)); err == nil && message != "" {
				_, _ = conn.Write([]byte(message))
			}
		})
		if _, err := r.Run(t.Context(), shell("true")); err == nil {
			t.Errorf("the reply %q is a success", message)
		}
	}
	if _, err := (Runner{Socket: "/nonexistent"}).Run(t.Context(), shell("true")); err == nil {
		t.Error("a missing service is a success")
	}
}

func FuzzReply(f *testing.F) {
	for _, message := range append(badReplies, `{"status":0}`) {
		f.Add([]byte(message))
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		r, _ := parseReply(message)
		var stated struct{ Status json.Number }
		_ = json.Unmarshal(message, &stated)
		if _, err := r.result(); err == nil && strings.TrimPrefix(string(stated.Status), "-") != "0" {
			t.Errorf("%q is a success", message)
		}
	})
}

func FuzzRequest(f *testing.F) {
	f.Add([]byte(`{"args":["true"],"timeout":1000}`))
	f.Add([]byte(`{"args":[],"timeout":1000}`))
	f.Add([]byte(`{"args":["true"]}`))
	f.Fuzz(func(t *testing.T, message []byte) {
		if q, err := parseRequest(message); err == nil && (len(q.Args) == 0 || q.Timeout <= 0 || q.Timeout > maxTimeout) {
			t.Errorf("%q is accepted", message)
		}
	})
}
