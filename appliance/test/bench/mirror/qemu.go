package main

import (
	"bufio"
	"context"
	_ "embed" // server.sh
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

//go:embed server.sh
var serverScript string

// Emulated servers are slow, and four of them share the processors.
const clusterSection = "\n[cluster]\naddress = %q\nprofile = \"relaxed\"\nlease = \"60s\"\n"

// The periodic work of four emulated servers would take both processors, so their clocks run at a quarter of real time.
// The client measures real time.
const (
	slowClockLibrary = "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1"
	slowClockRate    = "FAKETIME=+0 x0.25"
	// clockFiles are deleted by libfaketime only at a normal exit.
	clockFiles = "/dev/shm/*faketime_*"
)

const serverConfig = `state_dir = "/var/tmp/lunar"
socket = "/run/lunard.sock"
[node]
name = %q
[metrics]
listen = ""
[namespace]
mount = ""
[storage]
devices = ["/dev/loop0"]
[engine]
rings = 1
buffer_pool_mib = 32
[network]
bpf = "off"
period = "5s"
[trace]
bpf = "off"
`

func startQEMU(ctx context.Context, l *lab.Lab, o options) (*cluster, error) {
	network, err := l.Network(ctx)
	if err != nil {
		return nil, err
	}
	witness, err := startWitness(ctx, l, network)
	if err != nil {
		return nil, err
	}
	c := &cluster{}
	others, _ := filepath.Glob(clockFiles)
	machines := []*lab.Process{witness.Process}
	c.powerOff = func() {
		for _, m := range machines {
			m.Kill()
		}
		left, _ := filepath.Glob(clockFiles)
		for _, path := range left {
			if !slices.Contains(others, path) {
				_ = os.Remove(path) // the other cluster may have removed it
			}
		}
	}
	for i := range c.servers {
		started, err := c.servers[i].boot(ctx, l, o, network, byte(i+1))
		if err != nil {
			return nil, err
		}
		machines = append(machines, started...)
	}
	for _, s := range c.servers {
		err := await(ctx, func() error {
			_, err := s.api.Cluster(ctx)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("server %s, whose log is in %s: %w", s.name, l.Dir, err)
		}
	}
	return c, join(ctx, network.Address(1).String(), c.servers[0].api, c.servers[1].api, api.NewClient(witness.Socket))
}

func startWitness(ctx context.Context, l *lab.Lab, network *lab.Network) (*lab.Lunard, error) {
	host, err := l.Host(ctx, "witness")
	if err != nil {
		return nil, err
	}
	host.ClearAtEnd() //nolint:contextcheck // at the lab's end
	address, err := host.Join(ctx, network, 3)
	if err != nil {
		return nil, err
	}
	return l.Lunard(ctx, lab.Config{
		Name: "witness", Host: host, Address: address.String(),
		Extra: fmt.Sprintf(clusterSection, address) + "role = \"witness\"\n[network]\nperiod = \"5s\"\n" +
			"[storage]\ndevices = [\"/dev/lunar-none\"]\nshared_kernel = true\n",
	})
}

// boot starts the i-th server of a network and the relay to its API, without waiting for them.
func (s *server) boot(
	ctx context.Context, l *lab.Lab, o options, network *lab.Network, i byte,
) ([]*lab.Process, error) {
	name, address := fmt.Sprint("n", i), network.Address(i).String()
	socket, config := l.Path(name+"-sock"), l.Path(name+".toml")
	*s = server{
		name: name, disk: "/dev/loop0", api: api.NewClient(socket),
		portal: address + ":3260", counter: address + ":7003",
	}
	text, err := lab.WithoutReadCache(ctx, l.Bin, fmt.Sprintf(serverConfig+clusterSection, name, address))
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		return nil, err
	}
	relay, err := l.Start("socat", "UNIX-LISTEN:"+socket+",fork", "TCP:"+address+":7002")
	if err != nil {
		return nil, err
	}
	tap := fmt.Sprint(network.Bridge, "-", name)
	machine, err := l.Start("env", slowClockLibrary, slowClockRate,
		o.beneath, "-kernel", o.kernel, "-cpus", "1", "-mib", "1536", "-limit", "2h", "-tap", tap,
		"sh", "-ec", serverScript, "server.sh",
		filepath.Join(l.Bin, "lunard"), config, address, strconv.Itoa(diskSize>>20))
	if err != nil {
		return nil, err
	}
	return []*lab.Process{machine, relay}, await(ctx, func() error { // beneath may have to fetch the kernel first
		_, err := lab.Run(ctx, "ip", "link", "set", tap, "master", network.Bridge, "up")
		return err
	})
}

// join forms a cluster, and waits until all its members vote.
func join(ctx context.Context, address string, first *api.Client, others ...*api.Client) error {
	if _, err := first.InitCluster(ctx); err != nil {
		return err
	}
	for _, other := range others {
		token, err := first.NewToken(ctx, api.NewToken{})
		if err != nil {
			return err
		}
		if _, err := other.JoinCluster(ctx, api.Join{Address: address, Token: token.Token}); err != nil {
			return err
		}
	}
	return await(ctx, func() error {
		status, err := first.Cluster(ctx)
		if err == nil && min(status.Voters, status.Living) <= len(others) {
			err = fmt.Errorf("only %d voters live", status.Living)
		}
		return err
	})
}

// countCalls runs the workload once more, and describes the system calls of each server's gate process. Counting slows
// the servers down, so it is not part of a round.
func (c *cluster) countCalls(ctx context.Context, w workload) (string, error) {
	if c.servers[0].counter == "" {
		return "-", nil
	}
	var counters []*bufio.ReadWriter
	for _, s := range c.servers {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.counter)
		if err != nil {
			return "", err
		}
		defer conn.Close() //nolint:errcheck,gocritic // all servers count at once, and have answered by then
		counter := bufio.NewReadWriter(bufio.NewReader(conn), bufio.NewWriter(conn))
		if greeting, err := counter.ReadString('\n'); greeting != "\n" {
			return "", fmt.Errorf("count system calls on %s: %q, %w", s.name, greeting, err)
		}
		counters = append(counters, counter)
	}
	if _, err := c.runClient(ctx, w); err != nil {
		return "", err
	}
	var counts []string
	for _, counter := range counters {
		_ = counter.WriteByte('\n') // Flush reports the error
		if err := counter.Flush(); err != nil {
			return "", err
		}
		var calls float64
		if _, err := fmt.Fscanf(counter, "%f,", &calls); err != nil {
			return "", fmt.Errorf("count system calls: %w", err)
		}
		counts = append(counts, fmt.Sprintf("%.1f", calls/float64(w.many)))
	}
	return strings.Join(counts, " + "), nil
}
