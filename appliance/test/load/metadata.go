package load

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
)

// APIEndpoint is the control API of one node.
type APIEndpoint struct {
	Name   string
	Client *api.Client
	// FaultCount is incremented when a fault of the node begins and when it ends. Requests may fail
	// while it is odd.
	FaultCount *atomic.Int64
}

// MetadataLoad creates, clones, resizes and deletes images through all nodes, and tracks which must
// exist.
type MetadataLoad struct {
	// FenceWait extends each request's limit by the time for which fencing by lease holds up a takeover.
	FenceWait time.Duration

	Done, Unknown int
	Pace          time.Duration // added to the pause between requests; set before Run

	record *LatencyLog
	volume string
	nodes  []APIEndpoint
	random *rand.Rand
	sizes  map[string]int64 // images that must exist
	gone   map[string]bool  // images that must not exist
	next   int
}

// Limits of a MetadataLoad.
const (
	maxImages    = 20
	sizeStep     = 1 << 20
	requestLimit = 15 * time.Second
	requestPause = 10 * time.Millisecond
)

// NewMetadataLoad returns a load that owns the images VOLUME/clerk/….
func NewMetadataLoad(r *LatencyLog, volume string, seed uint64, nodes ...APIEndpoint) *MetadataLoad {
	return &MetadataLoad{record: r, volume: volume, nodes: nodes, random: rand.New(rand.NewPCG(seed, 2)),
		sizes: map[string]int64{}, gone: map[string]bool{}}
}

// Run sends requests until stop is closed. It fails if a healthy node refuses one.
func (c *MetadataLoad) Run(ctx context.Context, stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		case <-time.After(requestPause + c.Pace):
		}
		if err := c.step(ctx); err != nil {
			return err
		}
	}
}

func (c *MetadataLoad) step(ctx context.Context) error {
	name, ok := c.anyImage()
	n := c.random.IntN(10)
	switch {
	case !ok || len(c.sizes) < maxImages && n < 4:
		return c.create(ctx)
	case n < 6 && len(c.sizes) < maxImages:
		return c.clone(ctx, name)
	case n < 8:
		return c.resize(ctx, name)
	}
	return c.remove(ctx, name)
}

// anyImage returns the name of an existing image.
func (c *MetadataLoad) anyImage() (string, bool) {
	for name := range c.sizes {
		return name, true
	}
	return "", false
}

func (c *MetadataLoad) newName() string {
	c.next++
	return fmt.Sprintf("%s/clerk/%d", c.volume, c.next)
}

func (c *MetadataLoad) create(ctx context.Context) error {
	name, size := c.newName(), sizeStep*int64(1+c.random.IntN(8))
	done, err := c.request(ctx, "create "+name, func(ctx context.Context, o *api.Client) error {
		_, err := o.CreateImage(ctx, api.CreateImage{Image: name, Size: size})
		return err
	})
	if done {
		c.sizes[name] = size
	}
	return err
}

func (c *MetadataLoad) clone(ctx context.Context, from string) error {
	name := c.newName()
	done, err := c.request(ctx, "clone "+name, func(ctx context.Context, o *api.Client) error {
		_, err := o.CreateImage(ctx, api.CreateImage{Image: name, From: from})
		return err
	})
	if done {
		c.sizes[name] = c.sizes[from]
	}
	return err
}

func (c *MetadataLoad) resize(ctx context.Context, name string) error {
	size := sizeStep * int64(1+c.random.IntN(16))
	done, err := c.request(ctx, "resize "+name, func(ctx context.Context, o *api.Client) error {
		_, err := o.ChangeImage(ctx, name, api.ChangeImage{Size: size, Force: true})
		return err
	})
	delete(c.sizes, name)
	if done {
		c.sizes[name] = size
	}
	return err
}

func (c *MetadataLoad) remove(ctx context.Context, name string) error {
	done, err := c.request(ctx, "delete "+name, func(ctx context.Context, o *api.Client) error { return o.DeleteImage(ctx, name, true) })
	delete(c.sizes, name)
	if done {
		c.gone[name] = true
	}
	return err
}

// request calls a random node. If it returns false and no error, the outcome is unknown.
func (c *MetadataLoad) request(ctx context.Context, what string, do func(context.Context, *api.Client) error) (done bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit+c.FenceWait)
	defer cancel()
	o := c.nodes[c.random.IntN(len(c.nodes))]
	faultCounts := o.FaultCount.Load()
	begun := c.record.Begin(Metadata, o.Name)
	err = do(ctx, o.Client)
	if err == nil {
		c.record.End(begun, Metadata, o.Name)
		c.Done++
		return true, nil
	}
	c.record.Drop(begun)
	c.Unknown++
	if faultCounts%2 != 0 || o.FaultCount.Load() != faultCounts || errors.Is(ctx.Err(), context.Canceled) {
		return false, nil
	}
	return false, fmt.Errorf("node %s: %s: after %v: %w", o.Name, what, time.Since(begun.Start).Round(time.Millisecond), err)
}

// Verify compares what a node lists with what was acknowledged.
func (c *MetadataLoad) Verify(ctx context.Context, o *api.Client) error {
	all, err := o.Images(ctx, c.volume)
	if err != nil {
		return err
	}
	there := map[string]int64{}
	for i := range all {
		there[all[i].Name()] = all[i].Size
	}
	var errs []error
	for name, size := range c.sizes {
		if got, ok := there[name]; !ok || got != size {
			errs = append(errs, fmt.Errorf("LOST: image %s of %d bytes: there %v, %d bytes", name, size, ok, got))
		}
	}
	for name := range c.gone {
		if _, ok := there[name]; ok {
			errs = append(errs, fmt.Errorf("image %s was deleted and is there", name))
		}
	}
	return errors.Join(errs...)
}
