// Command mirror measures a mirrored volume through its coordinator, beside two peers on the same node: a volume on a
// bare DRBD device with the same options, and an unmirrored volume. Each node has a user-mode kernel, and disks in
// memory. The client is qemu-img bench, on images that are fully written.
//
// The three volumes take turns in each round, in a rotating order. A ratio is the median of the ratios within each
// round. It exits 1 if a ratio misses its goal.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const (
	diskSize  = 512 << 20
	imageSize = 64 << 20
	waitLimit = 3 * time.Minute
	bareGoal  = 0.9

	rebalanceWait = 30 * time.Second // twice the default of cluster.rebalance_after
)

// The volumes, in the order of a node's disks.
const (
	mirrored = iota
	bare
	plain
)

var volumeNames = []string{lab.ClusterVolume, "Bare", "Plain"}

func targetOf(volume int) string { return fmt.Sprint(lab.ClusterTarget, "-", volume) }

// workload is one row of the table. plainGoal is 0 if it has no goal beside the unmirrored volume.
type workload struct {
	name      string
	args      []string
	plainGoal float64
}

var workloads = []workload{
	{"4 KiB reads, depth 32", []string{"-s", "4k", "-S", "68k", "-d", "32", "-c", "6000"}, 0.8},
	{"1 MiB reads, depth 4", []string{"-s", "1M", "-d", "4", "-c", "128"}, 0.8},
	{"4 KiB writes, depth 1", []string{"-w", "-s", "4k", "-S", "68k", "-d", "1", "-c", "1000"}, 0.5},
	{"4 KiB writes, depth 32", []string{"-w", "-s", "4k", "-S", "68k", "-d", "32", "-c", "4000"}, 0.5},
	{"1 MiB writes, depth 4", []string{"-w", "-s", "1M", "-d", "4", "-c", "64"}, 0},
}

func main() {
	bin := flag.String("bin", "build/bin", "`folder` of lunard and lunarctl")
	dir := flag.String("dir", "build/bench-mirror", "`folder` for the nodes' state and logs; emptied first")
	rounds := flag.Int("rounds", 15, "rounds of each workload")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *bin, *dir, max(*rounds, 1))
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-mirror:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, bin, dir string, rounds int) (err error) {
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	l, err := lab.Open(dir, bin)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	l.PinKernels = true
	spare := lab.DiskConfig{Size: diskSize}
	c, err := l.Cluster(ctx, lab.ClusterConfig{
		Nodes: 2, Witness: true, Mirror: true, Size: diskSize, Spares: []lab.DiskConfig{spare, spare},
		Devices: "/dev/*",
		Lease:   "15s", // the load saturates the machine
	})
	if err == nil {
		err = addVolumes(ctx, c)
	}
	if err != nil {
		return err
	}
	fmt.Printf("%-24s %8s %22s %22s\n", "", "IOPS", "÷ bare DRBD", "÷ unmirrored")
	var missed error
	for _, w := range workloads {
		seconds, err := measure(ctx, c.Nodes[0], w, rounds)
		if err != nil {
			return err
		}
		if now, err := c.Coordinator(ctx); err != nil || now != c.Nodes[0] {
			return errors.Join(errors.New("the mirror's coordinator has changed during the measurement"), err)
		}
		missed = errors.Join(missed, report(w, seconds))
	}
	// A mirror that had lost a copy would have been measured without its second write. The nodes stop together, because a
	// last node would wait for the database at each of its volumes.
	return errors.Join(missed, c.CheckCurrent(ctx), awaitBare(ctx, c.Nodes[0]), c.Stop())
}

// bareSetUp makes /dev/drbd9 of the disk $1, between the addresses $2 and $3. The options are those of package drbd
// that affect I/O.
const bareSetUp = `drbdmeta --force --al-stripes=1 --al-stripe-size-kB=512 9 v08 "$1" internal create-md
drbdsetup new-resource bare
drbdsetup new-minor bare 9 0
drbdsetup attach 9 "$1" "$1" internal --al-extents=16381
drbdsetup connect bare "$2" "$3" --protocol=C --connect-int=1 --ping-timeout=150 --socket-check-timeout=2 \
	--max-buffers=8000 --max-epoch-size=8000
`

func addBareDevice(ctx context.Context, c *lab.Cluster) error {
	for i, n := range c.Nodes {
		_, err := n.Host.Shell(ctx, bareSetUp, n.Disks[bare].Path, n.Address+":7700", c.Nodes[1-i].Address+":7700")
		if err != nil {
			return err
		}
	}
	first := c.Nodes[0]
	if err := awaitKernel(ctx, first, ` 9: cs:Connected`); err != nil {
		return err
	}
	_, err := first.Host.Shell(ctx, "drbdsetup new-current-uuid 9 --clear-bitmap\ndrbdsetup primary 9")
	return errors.Join(err, awaitBare(ctx, first))
}

func awaitBare(ctx context.Context, n *lab.ClusterNode) error {
	return awaitKernel(ctx, n, ` 9: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate`)
}

func awaitKernel(ctx context.Context, n *lab.ClusterNode, state string) error {
	return lab.Poll(waitLimit, func() error {
		_, err := n.Run(ctx, "grep", "-q", state, "/proc/drbd")
		return err
	})
}

// addVolumes gives the first node the three volumes, each with one image.
func addVolumes(ctx context.Context, c *lab.Cluster) error {
	first := c.Nodes[0]
	add := c.AddVolumeRequest()
	add.Format = "xfs"
	if _, err := first.API.AddVolume(ctx, add); err != nil {
		return err
	}
	if err := errors.Join(c.AwaitCurrent(ctx, waitLimit), c.Move(ctx, first), addBareDevice(ctx, c)); err != nil {
		return err
	}
	// The second node has just become a candidate, and would take the mirror from a node with three volumes.
	time.Sleep(rebalanceWait)
	for volume, device := range map[int]string{bare: "/dev/drbd9", plain: first.Disks[plain].Path} {
		add := api.AddVolume{Name: volumeNames[volume], Device: device, Format: "xfs", AllowUnfenced: true}
		if _, err := first.API.AddVolume(ctx, add); err != nil {
			return err
		}
	}
	for volume, name := range volumeNames {
		image, target := name+"/bench.img", targetOf(volume)
		_, createErr := first.API.CreateImage(ctx, api.CreateImage{Image: image, Size: imageSize})
		_, targetErr := lab.CreateOpenTarget(ctx, first.API, target)
		_, mapErr := first.API.Map(ctx, target, api.Map{Image: image})
		if err := errors.Join(createErr, targetErr, mapErr); err != nil {
			return err
		}
		fill := []string{"-w", "-s", "1M", "-d", "4", "-c", strconv.Itoa(imageSize >> 20)}
		if _, err := runClient(ctx, first, volume, fill); err != nil {
			return err
		}
	}
	return nil
}

var completed = regexp.MustCompile(`Run completed in ([0-9.]+) seconds`)

// runClient returns the seconds that the I/O has taken, without the login.
func runClient(ctx context.Context, n *lab.ClusterNode, volume int, args []string) (float64, error) {
	argv := slices.Concat([]string{"qemu-img", "bench", "-f", "raw", "--pattern", "1"}, args)
	out, err := lab.Run(ctx, append(argv, n.URL(targetOf(volume)))...)
	if err != nil {
		return 0, err
	}
	found := completed.FindStringSubmatch(out)
	if found == nil {
		return 0, fmt.Errorf("qemu-img has printed no time: %s", out)
	}
	return strconv.ParseFloat(found[1], 64)
}

// measure returns the times of each volume, by round.
func measure(ctx context.Context, n *lab.ClusterNode, w workload, rounds int) ([][]float64, error) {
	seconds := make([][]float64, len(volumeNames))
	for round := range rounds {
		for turn := range volumeNames {
			volume := (round + turn) % len(volumeNames)
			took, err := runClient(ctx, n, volume, w.args)
			if err != nil {
				return nil, err
			}
			seconds[volume] = append(seconds[volume], took)
		}
	}
	return seconds, nil
}

// report prints a workload's row, and returns an error for each missed goal.
func report(w workload, seconds [][]float64) (missed error) {
	count, _ := strconv.ParseFloat(w.args[len(w.args)-1], 64)
	own := slices.Sorted(slices.Values(seconds[mirrored]))
	fmt.Printf("%-24s %8.0f", w.name, count/own[len(own)/2])
	goals := map[int]float64{bare: bareGoal, plain: w.plainGoal}
	for _, peer := range []int{bare, plain} {
		var ratios []float64
		for round, took := range seconds[peer] {
			ratios = append(ratios, took/seconds[mirrored][round])
		}
		slices.Sort(ratios)
		median := ratios[len(ratios)/2]
		fmt.Printf(" %10.2f (%.2f–%.2f)", median, ratios[0], ratios[len(ratios)-1])
		if median < goals[peer] {
			missed = errors.Join(missed, fmt.Errorf("%s: %.2f of volume %s, goal %.1f",
				w.name, median, volumeNames[peer], goals[peer]))
		}
	}
	fmt.Println()
	return missed
}
