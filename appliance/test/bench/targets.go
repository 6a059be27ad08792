package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
)

const (
	deviceSize = 3 << 30
	// sparseDeviceSize leaves room for the snapshots of many rounds.
	sparseDeviceSize = 24 << 30
	imageSize        = 1 << 30
	iqn              = "iqn.2026-01.lunar.test:bench"
)

// The names of targets. lunardName is compared with all others.
const (
	lunardName = "lunard"
	noCache    = "no cache" // lunard without its read cache, in a section with readCache
	tgtdAIO    = "tgtd-aio"
	tgtdRdwr   = "tgtd-rdwr"
	spdk       = "spdk" // stands for the better of the next two
	spdkAIO    = "spdk-aio"
	spdkUring  = "spdk-uring"

	coordinatorNode = "coordinator"
	otherNode       = "other node"
)

// Target is one of the iSCSI targets that are compared.
type Target struct {
	Name   string
	Export *lab.Export
	File   string // what it serves
	// Polls is set for one that needs a CPU even when it has nothing to do: it is stopped while
	// others run.
	Polls bool

	device     string           // its disk, or "" if this kernel has no counters for that
	node       *lab.Lunard      // nil for a peer
	member     *lab.ClusterNode // nil outside a cluster
	sharedFile string           // the image below lunard's /ClusterStorage
	checked    []Workload       // the shapes that have passed the data check
	snapshots  int              // how many lunard has taken
	nextCold   int64            // the offset of the next run of pastCache
}

// measure runs a load on the target.
func (t *Target) measure(ctx context.Context, client string, l Workload, seconds float64) (s Sample, err error) {
	err = t.awake(func() error {
		s, err = measure(ctx, client, t.Export, l, seconds)
		return err
	})
	return s, err
}

// awake calls fn while the target runs.
func (t *Target) awake(fn func() error) error {
	if err := t.resume(); err != nil {
		return err
	}
	return errors.Join(fn(), t.pause())
}

// countRequests adds the requests at the target's disk to the sample of a run.
func (t *Target) countRequests(run func() (Sample, error)) (s Sample, err error) {
	if t.device == "" {
		return run()
	}
	counts, err := lab.CountRequests(func() error {
		s, err = run()
		return err
	}, t.device)
	commands := max(s.Completed, 1)
	s.Reads = float64(counts.Reads) / commands
	s.Writes = float64(counts.Writes) / commands
	s.Flushes = float64(counts.Flushes) / commands
	return s, err
}

// lun returns the target with its i-th LUN in place of its first.
func (t *Target) lun(i int) *Target {
	target, number := path.Split(t.Export.URLs[0])
	first, _ := strconv.Atoi(number) // the lab has formatted it
	other := *t
	other.Export = &lab.Export{URLs: []string{target + strconv.Itoa(first+i)}, Target: t.Export.Target}
	return &other
}

// targetShape says what the targets of a section serve.
type targetShape struct {
	luns           int   // 0 is 1; only lunard and tgtd can have more
	size           int64 // of each LUN; 0 is imageSize
	empty          bool  // the LUNs are not filled
	slow           bool  // the disks are those of newSlowDisk
	clusterStorage bool  // lunard shows its volume as files
	readCache      bool  // lunard has its default read cache
	startedByRows  bool  // a target is only a name, and each run starts what it needs
	// cluster, if not nil, makes the targets the two nodes of a cluster: coordinatorNode and otherNode.
	cluster *lab.ClusterConfig
}

func (s targetShape) diskName() string {
	if s.slow {
		return slowLatency.String()
	}
	return "local"
}

// targetSet starts and owns the targets of a section.
type targetSet struct {
	benchPrograms
	targetShape
	lab     *lab.Lab
	targets []*Target
	labs    []*lab.Lab // of lunards
	broken  error      // of the target that has failed to start
}

func openTargetSet(o benchOptions, programs benchPrograms, shape targetShape) (*targetSet, error) {
	dir, err := os.MkdirTemp(o.dir, "lunar-bench")
	if err != nil {
		return nil, err
	}
	l, err := openLab(dir, o.bin)
	shape.luns = max(shape.luns, 1)
	shape.size = cmp.Or(shape.size, imageSize)
	return &targetSet{benchPrograms: programs, targetShape: shape, lab: l}, err
}

// find returns nil if the target has not been started.
func (f *targetSet) find(name string) *Target {
	if i := slices.IndexFunc(f.targets, func(t *Target) bool { return t.Name == name }); i >= 0 {
		return f.targets[i]
	}
	return nil
}

// start starts a target and fills its LUNs.
func (f *targetSet) start(ctx context.Context, name string) (*Target, error) {
	if f.startedByRows {
		return &Target{Name: name}, nil
	}
	if f.cluster != nil {
		err := f.startCluster(ctx)
		return f.find(name), err
	}
	t := &Target{Name: name, Polls: peerFamily(name) == spdk}
	if err := f.startTarget(ctx, t); err != nil {
		return nil, err
	}
	f.targets = append(f.targets, t)
	for i := 0; i < f.luns && !f.empty; i++ {
		if err := fill(ctx, f.batch, t.lun(i)); err != nil {
			return nil, err
		}
	}
	if err := t.pause(); err != nil {
		return nil, err
	}
	return t, nil
}

func (f *targetSet) startTarget(ctx context.Context, t *Target) (err error) {
	if isLunard(t.Name) {
		return f.startLunard(ctx, t)
	}
	if mode, ok := strings.CutPrefix(t.Name, floorPrefix); ok {
		return f.startFloor(ctx, t, mode)
	}
	device, err := f.newDisk(f.lab, t.Name+".disk", sparseDeviceSize)
	if err != nil {
		return err
	}
	mount, err := f.lab.MountXFS(ctx, device, t.Name)
	if err != nil {
		return err
	}
	t.device, t.File = device.Path, filepath.Join(mount.Path, "disk.img")
	if err := newSparse(t.File, f.size); err != nil {
		return err
	}
	t.Export, err = f.startPeer(ctx, t.Name, t.File)
	return err
}

func (f *targetSet) newDisk(l *lab.Lab, name string, size int64) (*lab.Loop, error) {
	if f.slow {
		return newSlowDisk(l, name, size)
	}
	return l.Loop(name, size)
}

func (f *targetSet) startPeer(ctx context.Context, name, file string) (*lab.Export, error) {
	switch name {
	case tgtdAIO:
		return f.startTgtd(ctx, lab.TgtdAIO, file)
	case tgtdRdwr:
		return f.startTgtd(ctx, lab.TgtdRdwr, file)
	case "gotgt":
		return f.lab.Gotgt(filepath.Join(f.lab.Bin, "gotgt"), file)
	case spdkAIO, spdkUring:
		return f.startSPDK(ctx, name, file)
	}
	return nil, errors.New("unknown target: -help lists them")
}

// tgtdKeys replace tgtd's defaults, which are segments of 8 KiB and no digests.
var tgtdKeys = []string{
	"MaxRecvDataSegmentLength=262144", "MaxXmitDataSegmentLength=262144", "FirstBurstLength=262144",
	"MaxBurstLength=16776192", "HeaderDigest=CRC32C,None", "DataDigest=CRC32C,None",
}

func (f *targetSet) startTgtd(ctx context.Context, store lab.TgtdStore, file string) (*lab.Export, error) {
	export, err := f.lab.Tgtd(ctx, store, file, f.preload)
	if err != nil {
		return nil, err
	}
	for _, pair := range tgtdKeys {
		key, value, _ := strings.Cut(pair, "=")
		err := export.Tgtadm(ctx, "--op", "update", "--mode", "target", "--tid", "1", "-n", key, "-v", value)
		if err != nil {
			return nil, err
		}
	}
	for i := 1; i < f.luns; i++ {
		next := file + strconv.Itoa(i)
		if err := newSparse(next, f.size); err != nil {
			return nil, err
		}
		add := []string{"--op", "new", "--mode", "logicalunit", "--tid", "1", "--lun", strconv.Itoa(1 + i), "-b", next}
		if err := export.Tgtadm(ctx, append(add, store...)...); err != nil {
			return nil, err
		}
	}
	return export, nil
}

// lunImageName names the image of one of lunard's LUNs after the first.
func lunImageName(lun int) string { return fmt.Sprintf("%s/disk%d.img", lab.ClusterVolume, lun) }

// openLunardLab gives each lunard a lab of its own, because there may be several builds.
func (f *targetSet) openLunardLab(target string) (*lab.Lab, error) {
	_, bin, _ := strings.Cut(target, "=")
	own, err := lab.Open(f.lab.Path(fmt.Sprint("l", len(f.labs))), cmp.Or(bin, f.lab.Bin))
	if err != nil {
		return nil, err
	}
	own.NoReadCache = !f.readCache || target == noCache
	return own, nil
}

func (f *targetSet) startLunard(ctx context.Context, t *Target) error {
	own, err := f.openLunardLab(t.Name)
	if err != nil {
		return err
	}
	f.labs = append(f.labs, own)
	device, err := f.newDisk(own, "disk", sparseDeviceSize)
	if err != nil {
		return err
	}
	config := fmt.Sprintf("[engine]\nrings = 1\n[cluster]\nlease = %q\n", lab.DefaultLease) // SPDK has one reactor
	if f.clusterStorage {
		config += fmt.Sprintf("[namespace]\nmount = %q\n", own.Path("files"))
		t.sharedFile = own.Path("files/" + lab.ClusterImage)
	}
	if t.node, err = own.Lunard(ctx, lab.Config{Extra: config}); err != nil {
		return err
	}
	if t.Export, err = t.node.ServeImage(ctx, device.Path, fmt.Sprint(f.size), iqn); err != nil {
		return err
	}
	for i := 1; i < f.luns; i++ {
		err := t.node.Script(ctx, fmt.Sprintf("image create %s --size %d", lunImageName(i), f.size),
			fmt.Sprintf("target map %s %s --lun %d", iqn, lunImageName(i), i))
		if err != nil {
			return err
		}
	}
	// A second mount of the same device is a view of the same file system.
	mount, err := own.Mount(device.Path, "volume", "xfs", unix.MS_NOATIME)
	if err != nil {
		return err
	}
	t.device, t.File = device.Path, filepath.Join(mount.Path, "disk.img")
	return nil
}

// startCluster starts both nodes, and fills their image through the coordinator.
func (f *targetSet) startCluster(ctx context.Context) error {
	config := *f.cluster
	config.Nodes, config.Size = 2, f.size+1<<30
	config.Lease, config.Profile = "30s", "default" // the load saturates the machine
	c, err := f.lab.Cluster(ctx, config)
	if err != nil {
		return err
	}
	if err := c.Serve(ctx, f.size); err != nil {
		return err
	}
	coordinator, err := c.Coordinator(ctx)
	if err != nil {
		return err
	}
	nodes := map[string]*lab.ClusterNode{coordinatorNode: coordinator, otherNode: c.Others(coordinator)[0]}
	for name, n := range nodes {
		t := &Target{Name: name, Export: n.Export(lab.ClusterTarget, 0), node: n.Lunard, member: n}
		if config.OwnKernels {
			t.Export.Target = nil // it is no process of this kernel
		}
		f.targets = append(f.targets, t)
	}
	return fill(ctx, f.client, f.find(coordinatorNode))
}

// close stops everything, and removes the disks.
func (f *targetSet) close() (err error) {
	for _, t := range f.targets {
		if t.Polls {
			err = errors.Join(err, t.resume(), t.Export.Target.Stop())
		}
	}
	for _, l := range f.labs {
		err = errors.Join(err, l.Close())
	}
	return errors.Join(err, f.lab.Close(), os.RemoveAll(f.lab.Dir))
}

// wholeLUN fills a LUN once when it is run with a duration of 0.
var wholeLUN = Workload{Write: true, Block: 1 << 20, Depth: 8, Connections: 1}

// fill writes a LUN once, so that reads reach the disk and writes find their blocks allocated.
func fill(ctx context.Context, client string, t *Target) error {
	load := wholeLUN
	if strings.HasPrefix(t.Name, floorPrefix) {
		load.Block, load.Depth = 256<<10, 1
	}
	if _, err := t.measure(ctx, client, load, 0); err != nil {
		return fmt.Errorf("fill %s: %w", t.Name, err)
	}
	return nil
}

// newSparse makes a file without blocks.
func newSparse(file string, size int64) error {
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		return err
	}
	return os.Truncate(file, size)
}
