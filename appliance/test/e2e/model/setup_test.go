package model

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const (
	volumeSize = 384 * mib
	// freeSpace is what a ballast leaves of the volume. With so little, it is quick to fill, and a
	// block that was freed soon belongs to another image.
	freeSpace = 128 * mib

	// patientLease is long enough for a busy machine, and short enough for many takeovers.
	patientLease = 15 * time.Second

	namespace = "ClusterStorage" // in the lab's folder
)

const (
	thinImage    = "thin.img"
	hintedImage  = "qemu-img.img"
	reflinkImage = "reflink.img"
)

// imageOrigin is a way in which an image begins.
type imageOrigin struct {
	name   string
	script string // makes the file $0 of $1 bytes before Lunar has the volume; "": Lunar makes it
	thick  bool
	data   bool // it begins with the content of template
}

// template is a file that others are copies of. It must be the same at the end.
const template = "template.img"

var origins = []imageOrigin{
	{name: thinImage},
	{name: "thick.img", thick: true},
	{name: hintedImage, script: `qemu-img create -q -f raw -o extent_size_hint=1M $0 $1`},
	{name: "fallocate.img", script: `fallocate -l $1 $0`},
	{name: reflinkImage, script: `cp --reflink=always "$(dirname $0)/` + template + `" $0`, data: true},
}

func templateData() []byte { return stamps(template, sectorRange{0, initialSize}, 0) }

// setUp makes a cluster of a node that has the volume already, and maps all images.
func (w *worker) setUp() error {
	if err := os.Mkdir(w.backups, 0o700); err != nil {
		return err
	}
	config := lab.ClusterConfig{
		OwnKernels: true, Size: volumeSize, Extra: fmt.Sprintf("\n[namespace]\nmount = %q\n", w.lab.Path(namespace)),
		Caches: &lab.CacheConfig{Seed: w.seed},
	}
	if err := w.startCluster(config, populate, addBallast); err != nil {
		return err
	}
	return inTurn(w.createImages, w.awaitWhole, w.useCopyBeforeWrite, w.verifyThroughAllNodes, w.proveCacheHits)
}

// volumeFiller makes files in the folder of a volume that Lunar does not have yet.
type volumeFiller func(ctx context.Context, folder string) error

func (r *modelRun) startCluster(c lab.ClusterConfig, fillers ...volumeFiller) (err error) {
	c.Front = true
	r.timings.Apply(&c)
	if r.mirrored {
		c.Mirror = true
		c.Spares = []lab.DiskConfig{{Size: c.Size}}
	} else {
		c.BeforeInit = func(ctx context.Context, c *lab.Cluster) error { return r.addVolume(ctx, c, fillers) }
	}
	if r.cluster, err = r.lab.Cluster(r.ctx, c); err != nil {
		return err
	}
	for _, n := range r.cluster.Nodes {
		r.nodes = append(r.nodes, &node{ClusterNode: n, portal: n.Portal()})
	}
	if r.mirrored {
		return r.addMirror(fillers)
	}
	return nil
}

func (r *modelRun) addVolume(ctx context.Context, c *lab.Cluster, fillers []volumeFiller) error {
	mount, err := r.lab.MountXFS(ctx, c.Device, "before")
	if err != nil {
		return err
	}
	for _, fill := range fillers {
		err = errors.Join(err, fill(ctx, mount.Path))
	}
	if err := errors.Join(err, mount.Close()); err != nil {
		return err
	}
	first := c.Nodes[0]
	add := api.AddVolume{Device: first.Path.Path, Name: lab.ClusterVolume, AllowUnfenced: true}
	_, err = first.API.AddVolume(ctx, add)
	return err
}

// populate makes the files that the volume comes with.
func populate(ctx context.Context, folder string) error {
	if err := os.WriteFile(filepath.Join(folder, template), templateData(), 0o600); err != nil {
		return err
	}
	for _, o := range origins {
		if o.script == "" {
			continue
		}
		size := fmt.Sprint(initialSize * sectorSize)
		if _, err := lab.Run(ctx, "sh", "-ec", o.script, filepath.Join(folder, o.name), size); err != nil {
			return err
		}
	}
	return nil
}

// addBallast leaves freeSpace.
func addBallast(ctx context.Context, folder string) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(folder, &fs); err != nil {
		return err
	}
	ballast := fmt.Sprint(int64(fs.Bavail)*fs.Bsize - freeSpace)
	_, err := lab.Run(ctx, "fallocate", "-l", ballast, filepath.Join(folder, "ballast"))
	return err
}

func (w *worker) createImages() error {
	err := w.demand("create the target", func(ctx context.Context, c *api.Client) error {
		_, err := c.CreateTargetFor(ctx, lab.ClusterTarget, api.AllInitiators)
		return err
	}, api.Exists)
	for i := 0; i < len(w.chain) && err == nil; i++ {
		w.chain[i], err = w.createImage(imageOrigin{name: fmt.Sprintf("chain-%d.img", i)}, chainSize, chainSize)
	}
	for i := 0; i < len(origins) && err == nil; i++ {
		var im *image
		im, err = w.createImage(origins[i], initialSize, capacity)
		w.originals = append(w.originals, im)
	}
	return err
}

func (w *worker) createImage(o imageOrigin, size, capacity int) (*image, error) {
	var data []byte
	if o.data {
		data = templateData()
	}
	im := &image{disk: w.model.newDisk(o.name, capacity, data), size: size, lun: w.luns.take()}
	if o.script == "" {
		create := createOrder(api.CreateImage{Image: fullName(o.name), Size: im.all().bytes(), Thick: o.thick})
		if err := w.demand("create "+o.name, create, api.Exists); err != nil {
			return nil, err
		}
	}
	return im, w.export(im)
}
