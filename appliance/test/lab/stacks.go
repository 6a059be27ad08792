package lab

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// quitLimit bounds the wait for a daemon's stacks. A frozen daemon never prints them.
const quitLimit = 10 * time.Second

func (l *Lab) addDaemon(p *Process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.daemons = append(l.daemons, p)
}

// QuitDaemons ends every running lunard with SIGQUIT, and returns the goroutine stacks that they write to their logs.
func (l *Lab) QuitDaemons() string {
	l.mu.Lock()
	daemons := slices.Clone(l.daemons)
	l.mu.Unlock()
	stacks := make([]string, len(daemons))
	var all sync.WaitGroup
	for i, p := range daemons {
		all.Go(func() { stacks[i] = p.quit() })
	}
	all.Wait()
	return strings.Join(stacks, "")
}

// quit returns what a Go program prints after SIGQUIT, or "" if it has ended already.
func (p *Process) quit() string {
	if !p.Signal(syscall.SIGQUIT) {
		return ""
	}
	select {
	case <-p.exited:
	case <-time.After(quitLimit):
	}
	_, stacks, _ := strings.Cut(p.Log(), "SIGQUIT: quit\n")
	return fmt.Sprintf("stacks in %s:\n%s\n", filepath.Base(p.LogPath), stacks)
}
