package e2e

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os/exec"
	"reflect"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestRestartKeepsExports stops the daemon, and kills it: targets, LUNs and data are there again.
func TestRestartKeepsExports(t *testing.T) {
	ctx, s := serve(t, 1024*mib, 256*mib)
	source := upload(ctx, t, s, 256*mib)
	client := api.NewClient(s.node.Socket)
	defer client.Close()
	targets := func() []api.Target {
		all, err := client.Targets(ctx)
		labtest.Check(t, err)
		all[0].Sessions = 0 // that of the last client may still be ending
		return all
	}
	before := targets()
	for _, end := range []struct {
		name string
		do   func() error
	}{
		{"SIGTERM", func() error { return s.node.Stop() }},
		{"SIGKILL", func() error { s.node.Kill(); return nil }},
	} {
		labtest.Check(t, end.do())
		labtest.Check(t, s.node.Start(ctx))
		if after := targets(); !reflect.DeepEqual(before, after) {
			t.Errorf("after %s the targets are\n%+v\nand were\n%+v", end.name, after, before)
		}
		if err := lab.Equal(ctx, source, s.url); err != nil {
			t.Errorf("after %s: %v", end.name, err)
		}
	}
	v, err := client.Volume(ctx, "Volume1")
	labtest.Check(t, err)
	if v.State != api.Direct || v.Epoch != 3 || v.Nodes[0].DirectRead.Bytes == 0 || v.Coordinator != "lab" ||
		v.Size == 0 || v.Free == 0 {
		t.Errorf("volume %+v", v)
	}
}

// TestKillDuringWrites kills the daemon twice while initiators write with FUA, and with a flush
// after each write: each initiator reconnects by itself, and every write that was acknowledged is
// there.
func TestKillDuringWrites(t *testing.T) {
	ctx, s := serve(t, 1024*mib, 512*mib)
	const writers = 3
	done := make(chan error, writers)
	stop := make(chan struct{})
	all := make([]*qemuWriter, writers)
	for i := range all {
		all[i] = startWriter(ctx, t, s.url, int64(i)*128*mib, i%2 == 0)
		go func() { done <- all[i].run(stop) }()
	}
	for range 2 {
		time.Sleep(1500 * time.Millisecond)
		s.node.Kill()
		labtest.Check(t, s.node.Start(ctx))
	}
	var before [writers]int64
	for i, w := range all {
		before[i] = w.acknowledged.Load()
	}
	labtest.Check(t, lab.Poll(time.Minute, func() error {
		for i, w := range all {
			if n := w.acknowledged.Load() - before[i]; n < 20 {
				return fmt.Errorf("writer %d: only %d writes were acknowledged: it did not come back", i, n)
			}
		}
		return nil
	}))
	time.Sleep(time.Second)
	close(stop)
	for range all {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	for i, w := range all {
		t.Logf("writer %d: %d acknowledged writes", i, w.acknowledged.Load())
		verify(ctx, t, s.url, w)
	}
	_, err := lab.QemuIO(ctx, s.url, "read -P 0 500M 64k") // nobody wrote there
	labtest.Check(t, err)
	labtest.Check(t, s.node.Stop())
}

const (
	writeSize  = int64(16 << 10)
	writeSlots = 512 // per writer, used round-robin
)

// qemuWriter drives one qemu-io, a command at a time, and knows what was acknowledged.
type qemuWriter struct {
	cmd          *exec.Cmd
	in           io.WriteCloser
	out          *bufio.Reader
	base         int64
	fua          bool
	acknowledged atomic.Int64
	patterns     [writeSlots]int // by slot; 0 is nothing yet
}

func startWriter(ctx context.Context, t *testing.T, url string, base int64, fua bool) *qemuWriter {
	t.Helper()
	w := &qemuWriter{base: base, fua: fua, cmd: exec.CommandContext(ctx, "qemu-io", "-f", "raw", "-t", "none", url)}
	w.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := w.cmd.StdinPipe()
	labtest.Check(t, err)
	out, err := w.cmd.StdoutPipe()
	labtest.Check(t, err)
	w.in, w.out = in, bufio.NewReader(out)
	w.cmd.Stderr = w.cmd.Stdout
	labtest.Check(t, w.cmd.Start())
	_, err = w.toPrompt()
	labtest.Check(t, err)
	return w
}

// run writes until stop, then ends qemu-io.
func (w *qemuWriter) run(stop <-chan struct{}) error {
	for n := 0; ; n++ {
		select {
		case <-stop:
			return w.end()
		default:
		}
		if err := w.write(n); err != nil {
			_ = w.cmd.Process.Kill()
			_ = w.cmd.Wait()
			return err
		}
	}
}

func (w *qemuWriter) end() error {
	if _, err := io.WriteString(w.in, "quit\n"); err != nil {
		return err
	}
	return w.cmd.Wait()
}

// write stores one block and makes it durable, by FUA or by a flush that must succeed too.
func (w *qemuWriter) write(n int) error {
	slot, pattern := n%writeSlots, 1+n%251
	commands := []string{fmt.Sprintf("write -P %d %d %d", pattern, w.offset(slot), writeSize), "flush"}
	if w.fua {
		commands = []string{fmt.Sprintf("write -f -P %d %d %d", pattern, w.offset(slot), writeSize)}
	}
	var answers strings.Builder
	for _, command := range commands {
		answer, err := w.command(command)
		if err != nil {
			return err
		}
		answers.WriteString(answer)
	}
	done := fmt.Sprintf("wrote %d/%d", writeSize, writeSize)
	if text := answers.String(); !strings.Contains(text, done) || strings.Contains(text, "failed") {
		return fmt.Errorf("write %d at slot %d: %s", n, slot, text)
	}
	w.patterns[slot] = pattern
	w.acknowledged.Add(1)
	return nil
}

const prompt = "qemu-io> "

// command sends one command at the prompt and returns all that is printed up to the next prompt.
// qemu-io reads a line only when its standard input has become readable, so never send two.
func (w *qemuWriter) command(line string) (string, error) {
	if _, err := io.WriteString(w.in, line+"\n"); err != nil {
		return "", err
	}
	return w.toPrompt()
}

func (w *qemuWriter) toPrompt() (string, error) {
	var text []byte
	for !bytes.HasSuffix(text, []byte(prompt)) {
		b, err := w.out.ReadByte()
		if err != nil {
			return "", fmt.Errorf("qemu-io ended: %w: %s", err, text)
		}
		text = append(text, b)
	}
	return string(text), nil
}

func (w *qemuWriter) offset(slot int) int64 { return w.base + int64(slot)*3*writeSize }

// verify reads every acknowledged block by a new initiator.
func verify(ctx context.Context, t *testing.T, url string, w *qemuWriter) {
	t.Helper()
	var commands []string
	for slot, pattern := range &w.patterns {
		if pattern != 0 {
			commands = append(commands, fmt.Sprintf("read -P %d %d %d", pattern, w.offset(slot), writeSize))
		}
	}
	out, err := lab.QemuIO(ctx, url, commands...)
	if n := strings.Count(out, "Pattern verification failed"); n > 0 {
		t.Fatalf("%d acknowledged writes are lost", n)
	}
	labtest.Check(t, err)
}
