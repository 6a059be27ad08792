package elections

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.uber.org/zap"

	"lunar/appliance/cluster/etcdtest"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

// In the environment, childEnv makes TestClusterNode a node of a cluster, in a process that can be
// killed.
const childEnv = "LUNAR_TEST_CLUSTER_NODE" // dir|name|peer URL|client URL|members

// childTTL returns the shortest TTL for a measurement, and otherwise one that a busy machine keeps.
func childTTL() time.Duration {
	if bars.Enforced() {
		return MinTTL
	}
	return 4 * time.Second
}

// TestClusterNode is not a test by itself: it is one node, until it is killed.
func TestClusterNode(t *testing.T) {
	args := strings.Split(os.Getenv(childEnv), "|")
	if len(args) != 5 {
		t.Skip("a part of TestKillCoordinator")
	}
	if err := runNode(args); err != nil {
		fmt.Println("error", err)
	}
	os.Exit(1)
}

func runNode(args []string) error {
	ctx := context.Background()
	dir, name, peer, at, members := args[0], args[1], args[2], args[3], args[4]
	server, err := etcdtest.StartMember(dir, name, peer, members, at)
	if err != nil {
		return err
	}
	<-server.Server.ReadyNotify()
	db := clientOf(name, v3client.New(server.Server))
	s, err := db.StartSession(ctx, SessionOptions{Address: name, TTL: childTTL(), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	c := db.Coordinators(s)
	go runCommands(ctx, c, s)
	fmt.Println("ready")
	return c.Run(ctx, Callbacks{
		Won: func(t *Term) {
			fmt.Println("won", t.Volume, t.Epoch, Boottime())
			go func() {
				for _, step := range []func(context.Context) error{t.Fenced, t.Mounted, t.Open} {
					if err := step(ctx); err != nil {
						return
					}
				}
				fmt.Println("open", t.Volume, t.Epoch, Boottime())
			}()
		},
		Leave:   func(*Term, string, string) {},
		Over:    func(*Term, string) {},
		Changed: func(*View) {},
	})
}

// runCommands executes the parent's commands: "path VOLUME" and "suspect NODE INCARNATION".
func runCommands(ctx context.Context, c *Coordinators, s *Session) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		switch words[0] {
		case "path":
			s.SetPath(words[1], true)
		case "suspect":
			n, _ := strconv.ParseUint(words[2], 10, 64)
			_, err := c.Suspect(ctx, words[1], n, "its connections were reset")
			fmt.Println("suspected", err)
		}
	}
	os.Exit(0) // the parent is gone
}

type nodeProcess struct {
	name, dir, peer, at string
	cmd                 *exec.Cmd
	in                  io.WriteCloser
	out                 chan string
}

type processCluster struct {
	t       *testing.T
	members string
	all     []*nodeProcess
	client  *clientv3.Client
}

func startProcesses(t *testing.T) *processCluster {
	urls, members := etcdtest.FreePeers(t, 3)
	clients, _ := etcdtest.FreePeers(t, 3)
	p := &processCluster{t: t, members: members}
	for i := range urls {
		p.all = append(p.all, &nodeProcess{name: fmt.Sprintf("n%d", i+1), dir: t.TempDir(), peer: urls[i], at: clients[i]})
		p.start(p.all[i])
	}
	for _, n := range p.all {
		p.await(n, "ready")
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: clients, DialTimeout: time.Second, DialKeepAliveTime: time.Second, DialKeepAliveTimeout: time.Second, Logger: zap.NewNop()})
	must(t, err)
	p.client = client
	t.Cleanup(func() {
		_ = client.Close()
		for _, n := range p.all {
			p.kill(n)
		}
	})
	return p
}

func (p *processCluster) start(n *nodeProcess) {
	cmd := exec.Command(os.Args[0], "-test.run=^TestClusterNode$")
	cmd.Env = append(os.Environ(), childEnv+"="+strings.Join([]string{n.dir, n.name, n.peer, n.at, p.members}, "|"))
	in, err := cmd.StdinPipe()
	must(p.t, err)
	out, err := cmd.StdoutPipe()
	must(p.t, err)
	must(p.t, cmd.Start())
	n.cmd, n.in, n.out = cmd, in, make(chan string, 1000)
	go func(lines chan string) {
		defer close(lines)
		for s := bufio.NewScanner(out); s.Scan(); {
			lines <- s.Text()
		}
	}(n.out)
}

func (p *processCluster) kill(n *nodeProcess) {
	if n.cmd == nil {
		return
	}
	_ = n.cmd.Process.Kill()
	for range n.out { // drain the output
	}
	_ = n.cmd.Wait()
	n.cmd = nil
}

func (p *processCluster) send(n *nodeProcess, format string, args ...any) {
	_, err := fmt.Fprintf(n.in, format+"\n", args...)
	must(p.t, err)
}

// await returns the rest of the first line that begins with word.
func (p *processCluster) await(n *nodeProcess, word string) string {
	p.t.Helper()
	for limit := time.After(etcdtest.WaitLimit); ; {
		select {
		case line, ok := <-n.out:
			if !ok {
				p.t.Fatalf("%s ended before it said %q", n.name, word)
			}
			if rest, found := strings.CutPrefix(line, word); found {
				return rest
			}
		case <-limit:
			p.t.Fatalf("%s did not say %q", n.name, word)
		}
	}
}

func (p *processCluster) named(name string) *nodeProcess {
	return p.all[slices.IndexFunc(p.all, func(n *nodeProcess) bool { return n.name == name })]
}

// prepare returns the volume's assignment once its coordinator is, or is not, etcd's leader. It
// starts over if the coordinator changes in between.
func (p *processCluster) prepare(c *Coordinators, volume string, leader bool) (a Assignment) {
	p.t.Helper()
	eventually.True(p.t, "the coordinator stays", func() bool {
		a = await(p.t, c, volume, 0)
		p.setLeader(p.named(a.Coordinator.Node), leader)
		return await(p.t, c, volume, 0).Epoch == a.Epoch
	})
	return a
}

// incarnations returns those of the present nodes other than except.
func (p *processCluster) incarnations(c *Coordinators, except *nodeProcess) map[string]uint64 {
	p.t.Helper()
	var view *View
	eventually.NoError(p.t, "a view of the cluster", func() (err error) {
		view, err = c.View(p.t.Context())
		return err
	})
	all := map[string]uint64{}
	for name, n := range view.Nodes {
		if name != except.name {
			all[name] = n.Incarnation
		}
	}
	return all
}

// setLeader moves etcd's leadership to n, or away from n if want is false.
func (p *processCluster) setLeader(n *nodeProcess, want bool) {
	p.t.Helper()
	eventually.True(p.t, "the leader is where it is wanted", func() bool {
		ctx, cancel := context.WithTimeout(p.t.Context(), 2*time.Second)
		defer cancel()
		status, err := p.client.Status(ctx, n.at)
		if err != nil || status.Leader == 0 {
			return false
		}
		id := status.Header.MemberId
		if (status.Leader == id) == want {
			return true
		}
		return p.moveLeader(ctx, status.Leader, id, want)
	})
}

func (p *processCluster) moveLeader(ctx context.Context, leader, n uint64, want bool) bool {
	for _, other := range p.all {
		status, err := p.client.Status(ctx, other.at)
		if err != nil || (status.Header.MemberId == leader) == want && want {
			continue
		}
		id := status.Header.MemberId
		if want {
			id = n
		} else if id == n {
			continue
		}
		from := p.endpointOf(ctx, leader)
		only, err := clientv3.New(clientv3.Config{Endpoints: []string{from}, Logger: zap.NewNop()})
		if err != nil {
			continue
		}
		_, _ = only.MoveLeader(ctx, id)
		_ = only.Close()
		return false // the caller checks the result
	}
	return false
}

func (p *processCluster) endpointOf(ctx context.Context, member uint64) string {
	for _, n := range p.all {
		if status, err := p.client.Status(ctx, n.at); err == nil && status.Header.MemberId == member {
			return n.at
		}
	}
	return p.all[0].at
}

// TestKillCoordinator kills the coordinator's process, as etcd's follower and as its leader. The
// others wait for the lease or suspect it at once. If bars are enforced, the median time from the
// kill to the next win must meet its bound, and no epoch may be skipped. Five times the bound fails
// in every tier. LUNAR_RUNS sets the number of rounds.
func TestKillCoordinator(t *testing.T) {
	rounds := 3
	if !bars.Enforced() {
		t.Parallel()
		rounds = 1
	}
	if n, err := strconv.Atoi(os.Getenv("LUNAR_RUNS")); err == nil && n > 0 {
		rounds = n
	}
	p := startProcesses(t)
	observer := clientOf("observer", p.client)
	volume := addVolumes(t, observer, 1)[0]
	c := &Coordinators{db: observer, log: discardLog}
	for _, n := range p.all {
		p.send(n, "path %s", volume)
	}
	for _, tt := range []struct {
		name            string
		leader, suspect bool
		bound           time.Duration
	}{
		{"holder, by its lease", false, false, 4 * time.Second},
		{"holder and leader, by the lease", true, false, 8 * time.Second},
		{"holder, suspected", false, true, 2 * time.Second},
		{"holder and leader, suspected", true, true, 6 * time.Second},
	} {
		var took []time.Duration
		for range rounds {
			assigned := p.prepare(c, volume, tt.leader)
			holder := p.named(assigned.Coordinator.Node)
			survivors := p.incarnations(c, holder)
			started := Boottime()
			p.kill(holder)
			if tt.suspect {
				for _, n := range p.all {
					if n != holder {
						p.send(n, "suspect %s %d", holder.name, assigned.Coordinator.Incarnation)
					}
				}
			}
			next := await(t, c, volume, assigned.Epoch)
			winner := p.named(next.Coordinator.Node)
			won := p.await(winner, fmt.Sprintf("won %s %d ", volume, next.Epoch))
			at, err := strconv.ParseInt(won, 10, 64)
			must(t, err)
			// On a busy machine the first winner may lose its session, above all while a leader is elected.
			mayLapse := !bars.Enforced() && (tt.leader || !maps.Equal(survivors, p.incarnations(c, holder)))
			if winner == holder || next.Epoch != assigned.Epoch+1 && !mayLapse {
				t.Fatalf("%+v follows %+v", next.Coordinator, assigned.Coordinator)
			}
			took = append(took, time.Duration(at-started))
			p.start(holder)
			p.await(holder, "ready")
			p.send(holder, "path %s", volume)
		}
		slices.Sort(took)
		t.Logf("%s: median %v, from %v to %v, %d rounds", tt.name, took[len(took)/2].Round(time.Millisecond), took[0].Round(time.Millisecond), took[len(took)-1].Round(time.Millisecond), len(took))
		bars.PromiseWithMargin(t, tt.name, took[len(took)/2], tt.bound, 4*tt.bound)
	}
}
